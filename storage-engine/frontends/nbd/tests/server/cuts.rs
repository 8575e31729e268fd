//! Long writes that the driver takes in pieces.

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, CUT_BYTES, FrontendSession, Want};
use cairn_nbd::wire::{Dialect, Request, command, command_flag};

use crate::common::client::Pair;
use crate::common::device::MemoryDevice;

const OFFSET: u64 = 12_345;
const LENGTH: u64 = 3 * CUT_BYTES;

/// A connection that has sent the header of a long write, and that write's payload.
fn begin(dialect: Dialect) -> (Pair, Request, Vec<u8>) {
    let mut pair = Pair::in_transmission(dialect, MemoryDevice::new("disk", 4 * CUT_BYTES));
    let request = Request {
        flags: if dialect == Dialect::Extended {
            command_flag::PAYLOAD_LEN
        } else {
            0
        },
        command: command::WRITE,
        cookie: 7,
        offset: OFFSET,
        length: LENGTH,
    };
    let header = pair.request_bytes(request, &[]);
    pair.send(&header);
    let data = (0..LENGTH).map(|at| u8::try_from(at % 251).unwrap()).collect();
    (pair, request, data)
}

/// Cuts the payload, sends the piece, and returns what is left.
fn send_piece<'a>(pair: &mut Pair, data: &'a [u8]) -> &'a [u8] {
    pair.session.cut_payload();
    let Want::Payload { length, then } = pair.session.want() else {
        panic!("no payload is wanted");
    };
    assert_eq!(then == 0, length < data.len(), "a header follows only the last piece");
    assert!(pair.inbox.is_empty(), "the write is answered before it has arrived");
    pair.session.received_payload(Bytes::copy_from_slice(&data[..length]));
    pair.turn();
    &data[length..]
}

#[test]
fn a_cut_write_is_written_in_aligned_pieces_and_answered_once() {
    // Under TLS, and behind a batch of headers, some of the payload arrives before the driver can cut it.
    for (dialect, early) in [
        (Dialect::Simple, 0),
        (Dialect::Structured, 5000),
        (Dialect::Extended, 0),
    ] {
        let (mut pair, request, data) = begin(dialect);
        pair.session.received(&data[..early]);
        let mut rest = &data[early..];
        while !rest.is_empty() {
            rest = send_piece(&mut pair, rest);
        }
        assert_eq!(pair.reply(&request).error, 0);
        assert!(pair.inbox.is_empty());
        let offset_of = |op: &BlockOp| match op {
            BlockOp::Write { offset, .. } => *offset,
            other => panic!("{other:?}"),
        };
        let offsets: Vec<u64> = pair.device.seen.iter().map(offset_of).collect();
        assert_eq!(offsets, [OFFSET, CUT_BYTES, 2 * CUT_BYTES, 3 * CUT_BYTES]);
        assert!(pair.request(0, command::READ, OFFSET, LENGTH, &[]).data() == data);
    }
}

#[test]
fn a_piece_that_fails_fails_the_write_and_prevents_a_handover() {
    let (mut pair, request, data) = begin(Dialect::Simple);
    pair.device.failure = Some(BlockError::NoSpace);
    let mut rest = send_piece(&mut pair, &data);
    pair.device.failure = None;
    assert_eq!(pair.session.unfinished_request(), None);
    while !rest.is_empty() {
        rest = send_piece(&mut pair, rest);
    }
    assert_eq!(pair.reply(&request).error, 28);
    assert!(pair.inbox.is_empty());
}

#[test]
fn a_handover_between_pieces_passes_on_the_rest_of_the_write() {
    let (mut pair, request, data) = begin(Dialect::Structured);
    let length = send_piece(&mut pair, &data).len() as u64;
    pair.session.cut_payload();
    let rest = Request {
        offset: CUT_BYTES,
        length,
        ..request
    };
    assert_eq!(pair.session.unfinished_request(), Some(pair.request_bytes(rest, &[])));
}

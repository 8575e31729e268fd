//! What holds for any bytes, and for any way to split a transfer.

use cairn_api::block::{BlockOp, FrontendSession as _};
use cairn_iscsi::wire::{FINAL, Header, NO_TAG, Pdu, at, opcode};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::initiator::{Disk, Initiator, READS, WRITES, unit};

const DIGESTS: &str = "HeaderDigest=CRC32C DataDigest=CRC32C";

/// Sends one sequence of Data-Out PDUs.
fn send_sequence(
    initiator: &mut Initiator,
    transfer_tag: u32,
    data: &[u8],
    range: std::ops::Range<usize>,
    piece: usize,
) {
    for (number, start) in (0..).zip(range.clone().step_by(piece)) {
        let end: usize = range.end.min(start + piece);
        let header: Header = Header::new(opcode::DATA_OUT, if end == range.end { FINAL } else { 0 }, 1);
        let header: Header = header
            .with(at::TRANSFER_TAG, transfer_tag)
            .with(at::DATA_SN, number)
            .with(at::BUFFER_OFFSET, start as u32);
        initiator.send(header, &data[start..end]);
    }
}

proptest! {
    #[test]
    fn no_traffic_panics_or_leaves_the_disk(chunks in vec((any::<u8>(), vec(prop_oneof![12 => Just(0), 2 => 0..9_u8, 1 => any::<u8>()], 41)), 0..100)) {
        crate::arbitrary::run(&Vec::from_iter(chunks.into_iter().flat_map(|(opcode, rest)| [vec![opcode], rest].concat())));
    }

    #[test]
    fn data_returns_however_it_is_split(
        sectors in 1..=255_u8,
        [immediate, unsolicited] in [0..3000_usize, 0..3000],
        [piece, segment, burst] in [512..9000_usize, 512..9000, 512..20_000],
        digests in prop_oneof![Just(""), Just(DIGESTS)],
    ) {
        let keys: String = format!("MaxRecvDataSegmentLength={segment} MaxBurstLength={burst} {digests}");
        let (mut initiator, mut disk) = (Initiator::new(&unit(), "a", &keys).unwrap(), Disk::new());
        let data: Vec<u8> = (0..usize::from(sectors) * 512).map(|index| (index % 251 * (index / 4096 % 2)) as u8).collect();
        let [first, second]: [usize; 2] = [immediate, immediate + unsolicited].map(|end| end.min(data.len()));
        let flags: u8 = if first == second { WRITES } else { WRITES & !FINAL };
        initiator.command(1, flags, &[0x0a, 0, 0, 3, sectors], data.len() as u32, &data[..first]);
        send_sequence(&mut initiator, NO_TAG, &data, first..second, piece);
        let mut reply: Header = initiator.settle(&mut disk)[0].header;
        while reply.opcode() == opcode::R2T {
            let [start, length]: [usize; 2] = [at::BUFFER_OFFSET, at::DESIRED_LENGTH].map(|field| reply.get(field) as usize);
            prop_assert!(length <= burst);
            send_sequence(&mut initiator, reply.get(at::TRANSFER_TAG), &data, start..start + length, piece);
            reply = initiator.settle(&mut disk)[0].header;
        }
        prop_assert_eq!(reply.bytes(0), [opcode::RESPONSE, FINAL, 0, 0]);
        prop_assert!(disk.0[3 * 512..].starts_with(&data));
        initiator.command(1, READS, &[0x08, 0, 0, 3, sectors], data.len() as u32, &[]);
        let pdus: Vec<Pdu> = initiator.settle(&mut disk);
        prop_assert!(pdus.iter().all(|pdu| pdu.data.len() <= segment));
        prop_assert!(pdus.iter().flat_map(|pdu| &pdu.data).eq(&data));
    }

    #[test]
    fn a_flipped_bit_never_reaches_the_disk(bit in 0..(48 + 4 + 512 + 4) * 8_usize) {
        let mut initiator: Initiator = Initiator::new(&unit(), "a", DIGESTS).unwrap();
        let header: Header = Header::new(opcode::COMMAND, WRITES, 1).with(at::EXPECTED_LENGTH, 512);
        let mut bytes: Vec<u8> = initiator.encode(header.with_bytes(32, &[0x0a, 0, 0, 0, 1]), &[1; 512]);
        bytes[bit / 8] ^= 1 << (bit % 8);
        initiator.feed(&bytes);
        prop_assert!(initiator.session.is_finished());
        prop_assert_eq!(initiator.requests, Vec::<(_, BlockOp)>::new());
    }
}

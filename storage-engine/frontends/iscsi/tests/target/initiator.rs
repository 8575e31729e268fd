//! An initiator that builds each PDU by hand, and the disk behind its session.

use std::sync::Arc;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, FrontendSession as _, ReadPiece, Tag, Want};
use cairn_api::iscsi::Export;
use cairn_iscsi::wire::{Digests, FINAL, Header, Pdu, Reader, Writer, at, opcode};
use cairn_iscsi::{Access, Login, Next, Session, Unit};

pub(crate) const DISK_BYTES: usize = 1 << 20;
pub(crate) const READS: u8 = FINAL | 0x40;
pub(crate) const WRITES: u8 = FINAL | 0x20;

/// The disk's bytes, and its table of reservations.
pub(crate) struct Disk(pub(crate) Vec<u8>, pub(crate) Vec<u8>);

impl Disk {
    pub(crate) fn new() -> Self {
        Self(vec![0; DISK_BYTES], Vec::new())
    }

    /// Panics at a request beyond the end, or of a part of a sector.
    pub(crate) fn apply(&mut self, op: &BlockOp) -> BlockReply {
        let range = |offset: u64, length: u64| {
            assert!((offset | length).is_multiple_of(512));
            offset as usize..(offset + length) as usize
        };
        let piece = |bytes: &[u8]| match bytes.iter().all(|byte| *byte == 0) {
            true => ReadPiece::Zeros(bytes.len() as u64),
            false => ReadPiece::Data(Bytes::copy_from_slice(bytes)),
        };
        match op {
            BlockOp::Read { offset, .. } => {
                return BlockReply::Read(
                    self.0[range(*offset, op.payload_bytes())]
                        .chunks(4096)
                        .map(piece)
                        .collect(),
                );
            }
            BlockOp::Reservations { replace: None } => return BlockReply::Read(vec![piece(&self.1)]),
            BlockOp::Reservations { replace: Some(table) } => self.1.clone_from(table),
            BlockOp::Write { offset, data } => self.0[range(*offset, op.payload_bytes())].copy_from_slice(data),
            BlockOp::WriteZeroes { offset, length, .. } => self.0[range(*offset, *length)].fill(0),
            _ => {}
        }
        BlockReply::Done
    }
}

pub(crate) fn unit() -> Arc<Unit> {
    Unit::new(Export::default(), 1, || {})
}

/// A login request with these flags; spaces separate its keys.
pub(crate) fn login_request(flags: u8, keys: &str) -> Pdu {
    Pdu {
        header: Header::new(opcode::LOGIN_REQUEST, flags, 0).with(at::CMD_SN, u32::MAX - 1),
        data: keys.replace(' ', "\0").into(),
    }
}

/// Splits the target's output, which must be whole PDUs.
pub(crate) fn parse(output: &[Bytes], digests: Digests) -> Vec<Pdu> {
    let (mut rest, mut reader, mut pdus): (Bytes, Reader, Vec<Pdu>) =
        (output.concat().into(), Reader::new(digests, u32::MAX), Vec::new());
    while !rest.is_empty() {
        let read = match reader.want() {
            Want::Payload { length, .. } => reader.received_payload(rest.split_to(length)),
            _ => reader.received(&rest.split_to(1)),
        };
        pdus.extend(read.unwrap());
    }
    pdus
}

pub(crate) struct Initiator {
    pub(crate) session: Session,
    digests: Digests,
    /// It wraps at the second command.
    cmd_sn: u32,
    /// What the session has asked of the disk.
    pub(crate) requests: Vec<(Tag, BlockOp)>,
}

impl Initiator {
    /// Logs in with further keys, and clears the first unit attention. `None` if the unit is full or retired.
    pub(crate) fn new(unit: &Arc<Unit>, name: &str, keys: &str) -> Option<Self> {
        let mut login: Login = Login::new([0; 17]);
        login.receive(&login_request(
            0x87,
            &format!("InitiatorName={name} TargetName=t {keys}"),
        ));
        assert_eq!(login.grant(Access::default()), Next::Admit);
        let mut initiator: Self = Self {
            session: Session::new(unit, login.established(), DISK_BYTES as u64)?,
            digests: login.established().digests,
            cmd_sn: u32::MAX - 1,
            requests: Vec::new(),
        };
        initiator.command(0, FINAL, &[0], 0, &[]);
        assert_eq!(initiator.output()[0].data[14], 0x29);
        Some(initiator)
    }

    pub(crate) fn encode(&mut self, header: Header, data: &[u8]) -> Vec<u8> {
        let (mut writer, mut output): (Writer, Vec<Bytes>) = (Writer::new(self.digests, 0, 0), Vec::new());
        writer.encode(header.with(at::CMD_SN, self.cmd_sn), &[Bytes::copy_from_slice(data)]);
        writer.take(&mut output);
        self.cmd_sn = self
            .cmd_sn
            .wrapping_add((header.opcode() != opcode::DATA_OUT && !header.is_immediate()).into());
        output.concat()
    }

    /// Passes bytes on, at most seven at a time, for as long as the session takes them.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        let mut rest: Bytes = Bytes::copy_from_slice(bytes);
        while !rest.is_empty() {
            match self.session.want() {
                Want::Bytes(count) => self.session.received(&rest.split_to(count.min(7).min(rest.len()))),
                Want::Payload { length, .. } if length <= rest.len() => {
                    self.session.received_payload(rest.split_to(length));
                }
                _ => return,
            }
            self.session.take_requests(&mut self.requests);
        }
    }

    pub(crate) fn send(&mut self, header: Header, data: &[u8]) {
        let bytes: Vec<u8> = self.encode(header, data);
        self.feed(&bytes);
    }

    pub(crate) fn command(&mut self, tag: u32, flags: u8, cdb: &[u8], expected: u32, data: &[u8]) {
        self.send(
            Header::new(opcode::COMMAND, flags, tag)
                .with(at::EXPECTED_LENGTH, expected)
                .with_bytes(32, cdb),
            data,
        );
    }

    /// What the target has sent, without any request being completed.
    pub(crate) fn output(&mut self) -> Vec<Pdu> {
        let mut output: Vec<Bytes> = Vec::new();
        self.session.take_requests(&mut self.requests);
        self.session.take_output(&mut output);
        parse(&output, self.digests)
    }

    /// Completes all requests, and returns what the target has sent.
    pub(crate) fn settle(&mut self, disk: &mut Disk) -> Vec<Pdu> {
        let mut pdus: Vec<Pdu> = self.output();
        while !self.requests.is_empty() {
            let (tag, op) = self.requests.remove(0);
            self.session.complete(tag, Ok(disk.apply(&op)));
            pdus.extend(self.output());
        }
        pdus
    }
}

//! Numbers and encodes the target's PDUs. Consecutive headers share a buffer, and data is passed on without a copy.

use bytes::{BufMut, Bytes, BytesMut};
use crc32c::{crc32c, crc32c_append};

use super::{Digests, FINAL, Header, NO_TAG, at, opcode};
use crate::limits::COMMANDS_MAX;

/// Numbers and encodes the PDUs that the target sends on one connection.
#[derive(Debug, Default)]
pub struct Writer {
    digests: Digests,
    stat_sn: u32,
    exp_cmd_sn: u32,
    /// How many more commands the initiator may send.
    window: u32,
    small: BytesMut,
    output: Vec<Bytes>,
    /// The total length of the data segments in `output`.
    unsent_bytes: usize,
}

impl Writer {
    /// Creates a writer that starts at this StatSN, and expects this CmdSN next.
    pub fn new(digests: Digests, stat_sn: u32, exp_cmd_sn: u32) -> Self {
        Self {
            digests,
            stat_sn,
            exp_cmd_sn,
            window: COMMANDS_MAX,
            ..Self::default()
        }
    }

    pub(crate) const fn stat_sn(&self) -> u32 {
        self.stat_sn
    }

    pub(crate) const fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Advances the command window for a request. False if the request is outside the window, and must be ignored.
    pub(crate) fn admit(&mut self, request: &Header) -> bool {
        let ahead: u32 = request.get(at::CMD_SN).wrapping_sub(self.exp_cmd_sn);
        if request.is_immediate() || ahead >= self.window {
            return request.is_immediate();
        }
        self.exp_cmd_sn = self.exp_cmd_sn.wrapping_add(ahead + 1);
        self.window -= ahead + 1;
        true
    }

    /// Reopens the command window as far as the number of unfinished commands allows. MaxCmdSN never moves back.
    pub(crate) fn open_window(&mut self, unfinished: usize) {
        let free: u32 = COMMANDS_MAX.saturating_sub(u32::try_from(unfinished).unwrap_or(u32::MAX));
        self.window = self.window.max(free);
    }

    /// Sends a PDU that carries a status.
    pub(crate) fn respond(&mut self, header: Header, data: Bytes) {
        self.send(header, [data], true);
    }

    /// Rejects a PDU as "command not supported".
    pub(crate) fn reject(&mut self, request: &Header) {
        let header = Header::new(opcode::REJECT, FINAL, NO_TAG).with_bytes(2, &[0x05]);
        self.respond(header, Bytes::copy_from_slice(&request.0));
    }

    pub(crate) fn send(&mut self, header: Header, data: impl AsRef<[Bytes]>, has_status: bool) {
        let numbered: Header = header
            .with(at::STAT_SN, self.stat_sn)
            .with(at::EXP_CMD_SN, self.exp_cmd_sn)
            .with(
                at::MAX_CMD_SN,
                self.exp_cmd_sn.wrapping_add(self.window).wrapping_sub(1),
            );
        self.stat_sn = self.stat_sn.wrapping_add(has_status.into());
        self.encode(numbered, data.as_ref());
    }

    /// Appends a PDU with its length, padding and digests, and leaves its sequence numbers as they are.
    pub fn encode(&mut self, header: Header, data: &[Bytes]) {
        let length: usize = data.iter().map(Bytes::len).sum();
        let header: Header = header.with_bytes(5, &(length as u64).to_be_bytes()[5..]);
        self.small.put_slice(&header.0);
        if self.digests.header {
            self.small.put_u32_le(crc32c(&header.0));
        }
        if length == 0 {
            return;
        }
        self.output.push(self.small.split().freeze());
        self.output.extend_from_slice(data);
        self.unsent_bytes += length;
        self.small.put_bytes(0, length.wrapping_neg() % 4);
        if self.digests.data {
            let digest: u32 = data.iter().fold(0, |digest, piece| crc32c_append(digest, piece));
            self.small.put_u32_le(crc32c_append(digest, &self.small));
        }
    }

    /// Moves the bytes to send into `output`.
    pub fn take(&mut self, output: &mut Vec<Bytes>) {
        output.append(&mut self.output);
        self.unsent_bytes = 0;
        if !self.small.is_empty() {
            output.push(self.small.split().freeze());
        }
    }
}

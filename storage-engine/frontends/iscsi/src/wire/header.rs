//! The basic header segment, with which every PDU begins.

/// The length of the basic header segment.
pub const HEADER_BYTES: usize = 48;
/// The task tag that names no task.
pub const NO_TAG: u32 = u32::MAX;
/// The flag of the last PDU of a sequence.
pub const FINAL: u8 = 0x80;

/// The kinds of PDUs.
#[allow(missing_docs, reason = "named as in RFC 7143, section 11.2.1.2")]
pub mod opcode {
    pub const NOP_OUT: u8 = 0x00;
    pub const COMMAND: u8 = 0x01;
    pub const TASK_REQUEST: u8 = 0x02;
    pub const LOGIN_REQUEST: u8 = 0x03;
    pub const TEXT_REQUEST: u8 = 0x04;
    pub const DATA_OUT: u8 = 0x05;
    pub const LOGOUT_REQUEST: u8 = 0x06;
    pub const NOP_IN: u8 = 0x20;
    pub const RESPONSE: u8 = 0x21;
    pub const TASK_RESPONSE: u8 = 0x22;
    pub const LOGIN_RESPONSE: u8 = 0x23;
    pub const TEXT_RESPONSE: u8 = 0x24;
    pub const DATA_IN: u8 = 0x25;
    pub const LOGOUT_RESPONSE: u8 = 0x26;
    pub const R2T: u8 = 0x31;
    pub const REJECT: u8 = 0x3f;
}

/// The offsets of the header's 32-bit fields. Which of them a PDU has depends on its opcode.
#[allow(missing_docs, reason = "named as in RFC 7143, section 11")]
pub mod at {
    pub const TASK_TAG: usize = 16;
    pub const TRANSFER_TAG: usize = 20;
    pub const EXPECTED_LENGTH: usize = 20;
    pub const REFERENCED_TAG: usize = 20;
    pub const CMD_SN: usize = 24;
    pub const STAT_SN: usize = 24;
    pub const EXP_STAT_SN: usize = 28;
    pub const EXP_CMD_SN: usize = 28;
    pub const MAX_CMD_SN: usize = 32;
    pub const DATA_SN: usize = 36;
    pub const LOGIN_STATUS: usize = 36;
    pub const BUFFER_OFFSET: usize = 40;
    pub const RESIDUAL: usize = 44;
    pub const DESIRED_LENGTH: usize = 44;
}

/// The 48-byte basic header segment (BHS) of a PDU.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header(pub [u8; HEADER_BYTES]);

impl Header {
    /// A header for the task with this tag. All other fields are zero.
    pub fn new(opcode: u8, flags: u8, tag: u32) -> Self {
        Self([0; HEADER_BYTES])
            .with_bytes(0, &[opcode, flags])
            .with(at::TASK_TAG, tag)
    }

    /// The PDU's opcode: one of the constants in [`opcode`].
    pub const fn opcode(&self) -> u8 {
        self.0[0] & 0x3f
    }

    /// Whether the request bypasses the command window.
    pub const fn is_immediate(&self) -> bool {
        self.0[0] & 0x40 != 0
    }

    /// The opcode-specific flags, which are the header's second byte.
    pub const fn flags(&self) -> u8 {
        self.0[1]
    }

    /// The length of the data segment, without padding.
    pub fn data_bytes(&self) -> u32 {
        self.get(4) & 0xff_ffff
    }

    /// The initiator's task tag.
    pub fn tag(&self) -> u32 {
        self.get(at::TASK_TAG)
    }

    /// Whether the PDU addresses LUN 0, the only one, in peripheral or flat addressing.
    pub fn is_lun_0(&self) -> bool {
        matches!(self.bytes(8), [0 | 0x40, 0, 0, 0, 0, 0, 0, 0])
    }

    /// Reads the big-endian 32-bit field at an offset from [`at`].
    pub fn get(&self, offset: usize) -> u32 {
        u32::from_be_bytes(self.bytes(offset))
    }

    /// Reads `N` bytes of the header, starting at `offset`.
    pub fn bytes<const N: usize>(&self, offset: usize) -> [u8; N] {
        std::array::from_fn(|index| self.0[offset + index])
    }

    /// Sets the big-endian 32-bit field at an offset from [`at`].
    #[must_use]
    pub fn with(self, offset: usize, value: u32) -> Self {
        self.with_bytes(offset, &value.to_be_bytes())
    }

    /// Overwrites the header's bytes, starting at `offset`.
    #[must_use]
    pub fn with_bytes(mut self, offset: usize, bytes: &[u8]) -> Self {
        self.0[offset..offset + bytes.len()].copy_from_slice(bytes);
        self
    }
}

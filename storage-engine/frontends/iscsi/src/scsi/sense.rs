//! Sense data (SPC-4, section 4.5), in fixed format.

/// Why a command ended with CHECK CONDITION.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sense {
    key: u8,
    /// The additional sense code and its qualifier.
    code: u16,
    information: Option<u32>,
    /// The byte of the CDB that is wrong.
    field: Option<u8>,
}

impl Sense {
    pub(crate) const NONE: Self = Self::new(0x0, 0x0000);
    pub(crate) const READ_ERROR: Self = Self::new(0x3, 0x1100);
    pub(crate) const WRITE_ERROR: Self = Self::new(0x3, 0x0c00);
    pub(crate) const INTERNAL_FAILURE: Self = Self::new(0x4, 0x4400);
    pub(crate) const PARAMETER_LENGTH: Self = Self::new(0x5, 0x1a00);
    pub(crate) const INVALID_OPCODE: Self = Self::new(0x5, 0x2000);
    pub(crate) const OUT_OF_RANGE: Self = Self::new(0x5, 0x2100);
    pub(crate) const INVALID_FIELD: Self = Self::new(0x5, 0x2400);
    pub(crate) const NO_SUCH_LUN: Self = Self::new(0x5, 0x2500);
    pub(crate) const INVALID_PARAMETER: Self = Self::new(0x5, 0x2600);
    pub(crate) const INVALID_RELEASE: Self = Self::new(0x5, 0x2604);
    pub(crate) const CANNOT_SAVE: Self = Self::new(0x5, 0x3900);
    pub(crate) const TOO_MANY_REGISTRATIONS: Self = Self::new(0x5, 0x5504);
    pub(crate) const POWER_ON: Self = Self::new(0x6, 0x2900);
    pub(crate) const RESET: Self = Self::new(0x6, 0x2903);
    pub(crate) const RESERVATIONS_PREEMPTED: Self = Self::new(0x6, 0x2a03);
    pub(crate) const RESERVATIONS_RELEASED: Self = Self::new(0x6, 0x2a04);
    pub(crate) const REGISTRATIONS_PREEMPTED: Self = Self::new(0x6, 0x2a05);
    pub(crate) const CAPACITY_CHANGED: Self = Self::new(0x6, 0x2a09);
    pub(crate) const NO_SPACE: Self = Self::new(0x7, 0x2707);
    pub(crate) const DATA_LOST: Self = Self::new(0xb, 0x4705);

    const fn new(key: u8, code: u16) -> Self {
        Self {
            key,
            code,
            information: None,
            field: None,
        }
    }

    /// INVALID FIELD IN CDB with a field pointer, so that the initiator can tell a wrong option from an unsupported
    /// service action.
    pub(super) const fn invalid_field_at(byte: u8) -> Self {
        Self {
            field: Some(byte),
            ..Self::INVALID_FIELD
        }
    }

    /// The byte at this offset of the initiator's data differs from the medium.
    pub(crate) fn miscompare(offset: usize) -> Self {
        Self {
            information: offset.try_into().ok(),
            ..Self::new(0xe, 0x1d00)
        }
    }

    pub(crate) fn encode(self) -> [u8; 18] {
        let mut bytes: [u8; 18] = [0; 18];
        (bytes[0], bytes[2], bytes[7]) = (if self.information.is_some() { 0xf0 } else { 0x70 }, self.key, 10);
        bytes[3..7].copy_from_slice(&self.information.unwrap_or(0).to_be_bytes());
        bytes[12..14].copy_from_slice(&self.code.to_be_bytes());
        bytes[15..].copy_from_slice(&self.field.map_or([0; 3], |byte| [0xc0, 0, byte]));
        bytes
    }
}

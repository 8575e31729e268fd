//! Why bytes could not be decoded: which structure, which field, what was found and what was expected.

use crate::checksum::BlockMismatch;

/// A decoding error. None of them says anything about the medium the bytes came from: the caller knows that.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The bytes end inside a field.
    #[error("{structure}: {field} needs {needed} bytes, {available} are left")]
    Truncated {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The name of the offending field.
        field: &'static str,
        /// Bytes the field needs.
        needed: usize,
        /// Bytes that were left.
        available: usize,
    },
    /// Something follows where the structure should have ended.
    #[error("{structure}: {excess} bytes follow its end")]
    Excess {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The number of trailing bytes.
        excess: usize,
    },
    /// The bytes do not start with the structure's magic number.
    #[error("{structure}: the magic number is {found:#018x}, expected {expected:#018x}")]
    Magic {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The magic number that was found.
        found: u64,
        /// The structure's magic number.
        expected: u64,
    },
    /// The structure is of a version that this build does not know.
    #[error("{structure}: version {found}, but this build reads version {supported}: use a build that knows it")]
    Version {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The version found.
        found: u16,
        /// The version this build reads.
        supported: u16,
    },
    /// The bytes were changed after they were written.
    #[error("{structure}: the checksum of {part} is {found:#010x}, its bytes give {computed:#010x}")]
    Checksum {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The part of the structure that the checksum covers.
        part: &'static str,
        /// The checksum that was stored.
        found: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// A number outside its bounds.
    #[error("{structure}: {field} is {found}, expected {expected}")]
    OutOfRange {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The name of the offending field.
        field: &'static str,
        /// The value found.
        found: u64,
        /// The bounds, in words.
        expected: &'static str,
    },
    /// A code or flag that this build does not know.
    #[error("{structure}: {field} {found} is unknown, known are {known}")]
    Unknown {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The name of the offending field.
        field: &'static str,
        /// The code found.
        found: u64,
        /// The codes this build knows, in words.
        known: &'static str,
    },
    /// Two fields that contradict each other.
    #[error("{structure}: {field} is {found}, but {other} makes it {expected}")]
    Contradiction {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The name of the offending field.
        field: &'static str,
        /// The offending field's value.
        found: u64,
        /// The field that it contradicts.
        other: &'static str,
        /// The value that the other field implies.
        expected: u64,
    },
    /// A text that is not UTF-8.
    #[error("{structure}: {field} is not UTF-8 text")]
    Text {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The name of the offending field.
        field: &'static str,
    },
    /// A payload that does not match its checksums.
    #[error("{structure}: payload {mismatch}")]
    Payload {
        /// The structure that was being decoded.
        structure: &'static str,
        /// The block that failed, and its checksums.
        mismatch: BlockMismatch,
    },
}

impl FormatError {
    /// Whether the bytes are intact but of a newer format than this build knows. They were written on purpose, and must
    /// never be mistaken for a torn write.
    pub const fn is_newer(&self) -> bool {
        matches!(self, Self::Version { .. } | Self::Unknown { .. })
    }

    /// Fails unless the stored checksum of a structure's part equals the one computed from its bytes.
    #[inline]
    pub(crate) const fn compare_crc(
        structure: &'static str,
        part: &'static str,
        found: u32,
        computed: u32,
    ) -> Result<(), Self> {
        if found == computed {
            return Ok(());
        }
        Err(Self::Checksum {
            structure,
            part,
            found,
            computed,
        })
    }
}

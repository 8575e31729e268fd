//! Derives a volume's size from the requested capacity range.

use cairn_api::units::{BLOCK_BYTES, ByteSize};
use tonic::Status;

use crate::protocol::csi::CapacityRange;

/// The size in bytes of a volume whose request specifies none.
const DEFAULT: u64 = 1 << 30;

/// A validated CSI capacity range, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    least: u64,
    /// The upper limit, if there is one.
    most: Option<u64>,
}

impl Range {
    /// Validates a request's capacity range. A malformed one gives `INVALID_ARGUMENT`, and one that contains no
    /// possible volume size `OUT_OF_RANGE`.
    pub(crate) fn read(range: Option<&CapacityRange>) -> Result<Self, Status> {
        let range = range.copied().unwrap_or_default();
        let bytes = |value: i64| {
            u64::try_from(value).map_err(|_| Status::invalid_argument(format!("invalid capacity: {value} bytes")))
        };
        let (least, most) = (bytes(range.required_bytes)?, bytes(range.limit_bytes)?);
        let range = Self {
            least,
            most: (most > 0).then_some(most),
        };
        if range.most.is_some_and(|most| most < least) {
            return Err(Status::invalid_argument(
                "the capacity's limit is below what is required",
            ));
        }
        range.smallest().map(|_| range)
    }

    /// Raises the range's lower bound to `bytes`, a filesystem's minimum. Fails with `OUT_OF_RANGE` above the upper
    /// limit.
    pub(crate) fn at_least(self, bytes: u64) -> Result<Self, Status> {
        if self.most.is_some_and(|most| most < bytes) {
            let (needed, most) = (ByteSize(bytes), ByteSize(self.most.unwrap_or_default()));
            return Err(Status::out_of_range(format!(
                "the filesystem needs {needed}, and the volume is to have at most {most}"
            )));
        }
        let least = match self.least {
            0 => 0,
            least => least.max(bytes),
        };
        Ok(Self { least, ..self })
    }

    /// The size of a new volume: the smallest multiple of the block size in the range, or the default if there is no
    /// lower bound.
    pub(crate) fn smallest(&self) -> Result<u64, Status> {
        let wanted = match (self.least, self.most) {
            (0, Some(most)) => most.min(DEFAULT) / BLOCK_BYTES * BLOCK_BYTES,
            (0, None) => DEFAULT,
            (least, _) => least.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(0),
        };
        if wanted == 0 || !self.has(wanted) {
            return Err(Status::out_of_range(format!(
                "a volume's size must be a multiple of {BLOCK_BYTES} bytes, and there is none between {} and {}",
                ByteSize(self.least),
                ByteSize(self.most.unwrap_or(u64::MAX))
            )));
        }
        Ok(wanted)
    }

    /// Whether a volume of this size is within the range.
    pub(crate) fn has(&self, bytes: u64) -> bool {
        bytes >= self.least && self.most.is_none_or(|most| bytes <= most)
    }
}

/// Converts to the signed integers that CSI uses, saturating.
pub(crate) fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn smallest(required_bytes: i64, limit_bytes: i64) -> Result<u64, Code> {
        let range = CapacityRange {
            required_bytes,
            limit_bytes,
        };
        let range = Range::read(Some(&range)).map_err(|status| status.code())?;
        range.smallest().map_err(|status| status.code())
    }

    #[test]
    fn a_volume_is_as_large_as_it_has_to_be() {
        assert_eq!(smallest(0, 0), Ok(1 << 30));
        assert_eq!(smallest(1, 0), Ok(4096));
        assert_eq!(smallest(5000, 8192), Ok(8192));
        assert_eq!(smallest(0, 10_000), Ok(8192));
        assert_eq!(smallest(5000, 6000), Err(Code::OutOfRange));
        assert_eq!(smallest(i64::MAX, 0), Ok(1 << 63));
        assert_eq!(smallest(2, 1), Err(Code::InvalidArgument));
        assert_eq!(smallest(-1, 0), Err(Code::InvalidArgument));
    }

    #[test]
    fn a_filesystem_gets_the_space_that_it_needs() {
        let range = |required_bytes, limit_bytes| {
            let range = CapacityRange {
                required_bytes,
                limit_bytes,
            };
            let range = Range::read(Some(&range)).unwrap().at_least(300 << 20);
            range.and_then(|range| range.smallest()).map_err(|status| status.code())
        };
        assert_eq!(range(1 << 20, 0), Ok(300 << 20));
        assert_eq!(range(0, 0), Ok(DEFAULT));
        assert_eq!(range(1 << 20, 2 << 20), Err(Code::OutOfRange));
    }
}

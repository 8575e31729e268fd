//! An adaptive limit on the bytes that a session has in flight at the volume, for reads and writes separately.
//!
//! An initiator's ping waits until a command has ended if its window is full, and behind all data that it is sent. A long pipeline makes
//! both slow: under a QoS limit, every host's commands wait behind all other pipelines, and on a slow link, reads pile up as output. So
//! the limit starts low, doubles with each quick round trip, and halves whenever something has been slow.

use crate::limits::SEGMENT_BYTES_MAX;

/// The limit for reads and writes together. With one more operation, it stays below the 16 MiB at which a disk's thread
/// stops reading a connection. That matters because an initiator disconnects from a target that does not answer its
/// pings.
pub(super) const PENDING_BYTES_MAX: u64 = 7 << 20;
const LIMIT_MIN: u64 = SEGMENT_BYTES_MAX as u64;
const LIMIT_AT_START: u64 = 1 << 20;
/// An operation that takes this many ticks, which is at least a second, counts as slow.
pub(super) const SLOW_TICKS: u64 = 3;

pub(super) struct Pipeline {
    pub(super) bytes: u64,
    limit: u64,
}

impl Pipeline {
    pub(super) const NEW: Self = Self {
        bytes: 0,
        limit: LIMIT_AT_START,
    };

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= self.limit
    }

    /// Raises the limit after an operation of `bytes` has completed quickly, unless less than half of the limit is in
    /// use.
    pub(super) fn widen(&mut self, bytes: u64) {
        if 2 * self.bytes >= self.limit {
            self.limit = (self.limit + bytes).min(PENDING_BYTES_MAX);
        }
    }

    pub(super) fn narrow(&mut self) {
        self.limit = (self.limit / 2).max(LIMIT_MIN);
    }
}

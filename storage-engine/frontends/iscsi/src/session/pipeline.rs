//! How much data a session has at the volume in one direction: as much as is answered quickly.
//!
//! An initiator's ping waits until a command has ended if its window is full, and behind all data that it is sent. A long pipeline makes
//! both slow: under a QoS limit, every host's commands wait behind all other pipelines, and on a slow link, reads pile up as output. So
//! the limit starts low, doubles with each quick round trip, and halves whenever something has been slow.

use crate::limits::SEGMENT_BYTES_MAX;

/// Of both directions together. With one more operation, this stays below the 16 MiB at which a disk's thread stops reading a connection.
/// An initiator gives up on a target that does not hear its pings.
pub(super) const PENDING_BYTES_MAX: u64 = 7 << 20;
const LIMIT_MIN: u64 = SEGMENT_BYTES_MAX as u64;
const LIMIT_AT_START: u64 = 1 << 20;
/// An operation is slow if it takes so many ticks: at least a second.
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

    /// An operation of so many bytes was quick. A limit that is not used does not grow.
    pub(super) fn widen(&mut self, bytes: u64) {
        if 2 * self.bytes >= self.limit {
            self.limit = (self.limit + bytes).min(PENDING_BYTES_MAX);
        }
    }

    pub(super) fn narrow(&mut self) {
        self.limit = (self.limit / 2).max(LIMIT_MIN);
    }
}

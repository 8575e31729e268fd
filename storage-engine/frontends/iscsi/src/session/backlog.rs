//! Keeps solicited data from holding up an initiator's later requests on a slow link.
//!
//! libiscsi sends in the order of command numbers, so the data of every earlier write goes before a ping. If each R2T were sent at once,
//! a deep queue would have to cross the link first, and QEMU reconnects when no ping is answered for 15 s.
//!
//! So if the initiator may have had a backlog for [`OVERTAKING_TICKS`], the target asks for one short burst at a time. In the round trip
//! after each, the initiator sends later requests. That ends when a whole window of them has arrived, or a round trip has brought none.
//! A fast link thus loses a round trip now and then.

use crate::limits::{COMMANDS_MAX, OVERTAKING_TICKS};

/// Tracks whether the initiator may have requests queued behind its write data. Times are in the unit's ticks.
pub(super) struct Backlog {
    /// All requests that the initiator had queued before this tick have arrived.
    cleared_at: u64,
    /// The number of requests received since `cleared_at`.
    requests: u32,
    /// An R2T was sent while no other data was expected, and nothing has arrived since.
    is_probing: bool,
}

impl Backlog {
    pub(super) const fn new(now: u64) -> Self {
        Self {
            cleared_at: now,
            requests: 0,
            is_probing: false,
        }
    }

    pub(super) const fn has_priority(&self, now: u64) -> bool {
        now - self.cleared_at >= OVERTAKING_TICKS
    }

    pub(super) const fn asked(&mut self, is_alone: bool) {
        self.is_probing |= is_alone;
    }

    pub(super) const fn heard_request(&mut self, now: u64) {
        (self.requests, self.is_probing) = (self.requests + 1, false);
        if self.requests >= COMMANDS_MAX {
            *self = Self::new(now);
        }
    }

    pub(super) const fn heard_solicited_data(&mut self, now: u64) {
        if self.is_probing {
            *self = Self::new(now);
        }
    }
}

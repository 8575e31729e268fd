//! Control reads, which tell a bad sector from an outage of the drive, its cable or its controller.
//!
//! Each retry of a damaged segment first reads a random block of that segment and, if that fails, a random block of the whole disk.
//! Random, because a block that is read again and again comes from the drive's cache.

use std::ops::Range;
use std::time::Duration;

use crate::disk::Shared;
use crate::time::Timestamp;

/// Failed control reads in a row that are taken for an outage.
const OUTAGE_FAILURES: u32 = 16;
/// Successful ones in a row that are taken for its end.
const STEADY_SUCCESSES: u32 = 4;

/// What the control reads of one retry have shown to be readable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readable {
    Segment,
    OnlyElsewhere,
    Nothing,
}

/// The control reads of one retry.
#[derive(Clone, Copy)]
pub(super) enum Control {
    Near { block: u64, elsewhere: u64 },
    Elsewhere { block: u64 },
    Done(Readable),
}

impl Control {
    pub(super) fn new(shared: &mut Shared, segment: u32) -> Self {
        let other: u64 = shared.random_below(u64::from(shared.segments.count()));
        let [block, elsewhere]: [u64; 2] = [segment, u32::try_from(other).unwrap_or(segment)].map(|segment| {
            let blocks: Range<u64> = shared.segments.blocks_of(segment);
            blocks.start + shared.random_below(blocks.end - blocks.start)
        });
        Self::Near { block, elsewhere }
    }

    pub(super) const fn next_block(self) -> Option<u64> {
        match self {
            Self::Near { block, .. } | Self::Elsewhere { block } => Some(block),
            Self::Done(_) => None,
        }
    }

    /// The state after the read of [`Self::next_block`].
    pub(super) const fn after_read(self, has_succeeded: bool) -> Self {
        match (self, has_succeeded) {
            (Self::Near { .. }, true) => Self::Done(Readable::Segment),
            (Self::Near { elsewhere, .. }, false) => Self::Elsewhere { block: elsewhere },
            (Self::Elsewhere { .. }, true) => Self::Done(Readable::OnlyElsewhere),
            (Self::Elsewhere { .. }, false) => Self::Done(Readable::Nothing),
            (Self::Done(_), _) => self,
        }
    }

    pub(super) const fn result(self) -> Option<Readable> {
        match self {
            Self::Done(readable) => Some(readable),
            Self::Near { .. } | Self::Elsewhere { .. } => None,
        }
    }
}

/// The history of one kind of control read.
#[derive(Clone, Copy, Default)]
pub(super) struct Uptime {
    /// The first success since the last outage.
    since: Option<Timestamp>,
    successes_in_a_row: u32,
    failures_in_a_row: u32,
}

impl Uptime {
    pub(super) fn note(&mut self, now: Timestamp, has_succeeded: bool) {
        if has_succeeded {
            self.since.get_or_insert(now);
            (self.successes_in_a_row, self.failures_in_a_row) = (self.successes_in_a_row.saturating_add(1), 0);
        } else {
            (self.successes_in_a_row, self.failures_in_a_row) = (0, self.failures_in_a_row.saturating_add(1));
            self.since.take_if(|_| self.failures_in_a_row >= OUTAGE_FAILURES);
        }
    }

    /// Whether reads beyond the control reads are worth trying. In an outage they seldom are: each failing read can take seconds.
    pub(super) const fn is_worth_trying(&self) -> bool {
        self.failures_in_a_row < OUTAGE_FAILURES || self.failures_in_a_row.is_multiple_of(OUTAGE_FAILURES)
    }

    /// Whether the last few have succeeded, and there was no outage for so long.
    pub(super) fn is_at_least(&self, time: Duration, now: Timestamp) -> bool {
        self.successes_in_a_row >= STEADY_SUCCESSES && self.since.is_some_and(|since| now.since(since) >= time)
    }
}

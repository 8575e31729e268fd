//! Control reads, which tell a bad sector from an outage of the drive, its cable or its controller.
//!
//! Each retry of a damaged segment first reads a random block of that segment and, while that fails, random blocks of the whole disk.
//! Random, because a block that is read again and again comes from the drive's cache.

use std::ops::Range;
use std::time::Duration;

use crate::disk::DiskContext;
use crate::time::Timestamp;

/// Of one retry. So one of them nearly always succeeds, also if half of the disk is unreadable.
const READS_MAX: usize = 4;

/// What the control reads of one retry have shown to be readable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readable {
    Segment,
    OnlyElsewhere,
    Nothing,
}

/// The control reads of one retry.
pub(super) struct Control {
    /// The first is in the segment.
    blocks: [u64; READS_MAX],
    failures: usize,
    has_succeeded: bool,
}

impl Control {
    pub(super) fn new(context: &mut DiskContext, mut segment: u32) -> Self {
        let blocks: [u64; READS_MAX] = std::array::from_fn(|_| {
            let blocks: Range<u64> = context.segments.blocks_of(segment);
            segment = u32::try_from(context.random_below(context.segments.count().into())).unwrap_or(segment);
            blocks.start + context.random_below(blocks.end - blocks.start)
        });
        Self {
            blocks,
            failures: 0,
            has_succeeded: false,
        }
    }

    pub(super) fn next_block(&self) -> Option<u64> {
        self.blocks.get(self.failures).copied().filter(|_| !self.has_succeeded)
    }

    /// The read of [`Self::next_block`] has ended.
    pub(super) fn note_read(&mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
        self.failures += usize::from(!has_succeeded);
    }

    pub(super) const fn result(&self) -> Option<Readable> {
        match (self.has_succeeded, self.failures) {
            (true, 0) => Some(Readable::Segment),
            (true, _) => Some(Readable::OnlyElsewhere),
            (false, READS_MAX) => Some(Readable::Nothing),
            (false, _) => None,
        }
    }
}

/// A clock that runs only while control reads show that the drive can be read.
#[derive(Default)]
pub(super) struct Uptime {
    pub(super) total: Duration,
    last_control: Option<Timestamp>,
}

impl Uptime {
    /// A success vouches for the time since the last control, but for at most `step_max`: one slow read may span a whole outage.
    pub(super) fn note(&mut self, now: Timestamp, readable: Readable, step_max: Duration) {
        if let Some(last) = self.last_control.replace(now)
            && readable != Readable::Nothing
        {
            self.total += now.since(last).min(step_max);
        }
    }
}

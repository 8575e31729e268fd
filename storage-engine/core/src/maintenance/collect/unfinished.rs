//! Victims that garbage collection could not empty, and what it does when they have used up its reserve.
//!
//! A block with wrong bytes stays until it is repaired, or replaced by its placeholder. **An unreadable block is never replaced.** Its
//! errors may come from a cable or a controller, and no length of time proves otherwise. If no replica supplies it, it *pins* its segment
//! until it can be read, is repaired, or is deleted. Writes that find no space meanwhile fail as on a full disk.
//!
//! Such a victim costs the space of its other blocks, and frees none. With one bad block in every segment, collection would use up the
//! segments that deletions and its own recovery need. So once it is *short* (fewer segments are free, or about to be, than the ledger
//! reserves, or a write waits and no other victim is left), each victim gets a *trial* first, which reads its live blocks and writes
//! nothing. It is moved only if all of them can be, and fit. So it gives a whole segment back, and pinned segments do not stop the
//! collection of others.
//!
//! Failing reads can take seconds each. So retries get only a share of the time while other victims are left, and a segment of which
//! nothing can be read is mostly only probed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::disk::DiskContext;
use crate::disk::space::segments::{Role, Segments};
use crate::time::Timestamp;

/// How long a segment that could not be emptied is skipped before it is a candidate again.
const SKIP_TIME: Duration = Duration::from_secs(10);
/// How long a segment is skipped whose live count includes blocks that no map has. Hundreds of such segments would
/// otherwise be the best victims again and again.
const LEAKED_SKIP_TIME: Duration = Duration::from_secs(3600);
/// The interval between attempts at a segment with corrupt blocks while a write waits.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// After a failed retry, other victims have priority for this multiple of the retry's duration.
const PAUSE_RATIO: u32 = 8;
/// After this many failed probes in a row, only one in this many retries reads a segment's live blocks, unless its
/// probe succeeds.
const UNREADABLE_AFTER: u32 = 16;

/// The read of one block with which the retry of a corrupt segment begins. The block is random, because one that is
/// read repeatedly comes from the drive's cache.
#[derive(Clone, Copy)]
pub(super) struct Probe {
    pub(super) block: u64,
    /// Whether a failure of this read ends the retry.
    pub(super) is_decisive: bool,
}

/// Why a victim still has live blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Damage,
    Leak,
    Other,
}

struct Attempt {
    epoch: u64,
    at: Timestamp,
    obstacle: Obstacle,
    /// How many of the segment's probes have failed in a row.
    misses: u32,
}

#[derive(Default)]
pub(super) struct Unfinished {
    segments: BTreeMap<u32, Attempt>,
    /// When the present victim was chosen, if it is a retry.
    retry_began: Option<Timestamp>,
    /// Until this time, segments with corrupt blocks do not compete with other victims.
    retries_resume: Timestamp,
}

impl Unfinished {
    /// Records that the current victim has ended with live blocks. `has_missed` says that its probe failed.
    pub(super) fn note(&mut self, context: &DiskContext, segment: u32, obstacle: Obstacle, has_missed: bool) {
        let now: Timestamp = context.now;
        if let Some(began) = self.retry_began.take() {
            self.retries_resume = now.after(now.since(began) * PAUSE_RATIO);
        }
        let misses: u32 = self.segments.get(&segment).map_or(0, |own| own.misses);
        let attempt = Attempt {
            epoch: context.segments.epoch(segment),
            at: now,
            obstacle,
            misses: if has_missed { misses.wrapping_add(1) } else { 0 },
        };
        self.segments.insert(segment, attempt);
    }

    /// Records the choice of a victim. Returns the block to probe if the segment is known to be corrupt.
    pub(super) fn begin(&mut self, context: &mut DiskContext, segment: u32) -> Option<Probe> {
        let damaged: Option<&Attempt> = self.segments.get(&segment).filter(|own| own.is_damaged());
        self.retry_began = damaged.and(Some(context.now));
        let misses: u32 = damaged?.misses;
        let blocks: Range<u64> = context.segments.blocks_of(segment);
        Some(Probe {
            block: blocks.start + context.random_below(blocks.end - blocks.start),
            is_decisive: misses > UNREADABLE_AFTER && !misses.is_multiple_of(UNREADABLE_AFTER),
        })
    }

    pub(super) fn has(&self, segment: u32) -> bool {
        self.segments.contains_key(&segment)
    }

    pub(super) fn has_damaged(&self) -> bool {
        self.segments.values().any(Attempt::is_damaged)
    }

    pub(super) fn is_skipped(&self, segment: u32, now: Timestamp) -> bool {
        self.segments
            .get(&segment)
            .is_some_and(|own| own.is_recent(now) || (own.is_damaged() && now < self.retries_resume))
    }

    /// Forgets the segments that are empty or reused, or need not be skipped any more.
    pub(super) fn update(&mut self, context: &DiskContext) {
        let segments: &Segments = &context.segments;
        self.segments.retain(|&segment, own| {
            segments.epoch(segment) == own.epoch
                && segments.live_in(segment) > 0
                && matches!(segments.role(segment), Role::Data | Role::Cold)
                && (own.is_damaged() || own.is_recent(context.now))
        });
    }

    /// The corrupt segment that was tried longest ago, if it is time to try it again.
    pub(super) fn due_retry(&self, context: &DiskContext) -> Option<u32> {
        let damaged = self.segments.iter().filter(|(_, own)| own.is_damaged());
        let (segment, own): (&u32, &Attempt) = damaged.min_by_key(|(_, own)| own.at)?;
        // Without a waiting write, there is no reason to read the segment every 250 ms.
        let pause: Duration = match context.is_first_waiter_blocked() {
            true => RETRY_AFTER,
            false => SKIP_TIME,
        };
        (context.now.since(own.at) >= pause).then_some(*segment)
    }
}

impl Attempt {
    fn is_damaged(&self) -> bool {
        self.obstacle == Obstacle::Damage
    }

    fn is_recent(&self, now: Timestamp) -> bool {
        let pause: Duration = match self.obstacle {
            Obstacle::Leak => LEAKED_SKIP_TIME,
            Obstacle::Damage | Obstacle::Other => SKIP_TIME,
        };
        now.since(self.at) < pause
    }
}

//! Victims that garbage collection could not empty, and what it does when they have used up its reserve.
//!
//! A victim with a corrupt block costs the space of its other blocks, and frees none until that block is repaired or replaced. With
//! such a block in every segment, collection would run out of space to move even the last blocks. So once it is *short* (fewer segments
//! are free, or about to be, than the ledger reserves, or a write waits and no other victim is left), it takes no new victim
//! and retries the damaged ones. Each that it empties gives a whole segment back.
//!
//! Writers wait meanwhile, so a block that no replica supplies gets less time ([`Patience`]). If the retries do not help, a new victim
//! is taken only if all of it fits. So there is always a victim whose remainder can be moved.
//!
//! A read error may pass, and a placeholder would then have destroyed an intact block. So only time in which [control
//! reads](super::control) succeed counts against an unreadable block. It is replaced only after 30 s in which a write has waited:
//! - once it has been unreadable for an hour;
//! - or at once, if other blocks of its segment can be read. That shows bad sectors, so in the next minute other
//!   segments get only a second. Otherwise a disk with many would stall its writers again for each of them.
//!
//! A segment of which nothing can be read gets its hour even if writes fail meanwhile. It may lie on a part of a compound device that is
//! away, and holds thousands of blocks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::control::{Readable, Uptime};
use crate::disk::DiskContext;
use crate::disk::repair::findings::READ_ERROR_TIMEOUT;
use crate::disk::space::segments::Role;
use crate::time::Timestamp;

/// Before a segment that could not be emptied is a candidate again.
const LEAVE_ALONE: Duration = Duration::from_secs(10);
/// The same if blocks are counted that no map has. Hundreds of such segments would otherwise be the best victims again and again.
const LEAVE_LEAKED_ALONE: Duration = Duration::from_secs(3600);
/// Between two attempts at a damaged segment while collection is short.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Writers wait so long for read errors to pass: half of the time after which their writes fail.
const STALL_MAX: Duration = Duration::from_secs(30);
/// A shortage within this time of one that lasted too long has the same cause, and is not waited out again.
const STALL_MEMORY: Duration = Duration::from_secs(60);
/// Attempts without patience, after which a segment no longer keeps new victims back.
const LAST_ATTEMPTS: u32 = 16;
/// What read errors get once bad sectors are known.
const BRIEF: Duration = Duration::from_secs(1);
/// No verdict rests on fewer.
const RETRIES_MIN: u32 = 4;
/// The most that one retry counts for, beyond the pause before it.
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
/// A segment counts as wholly unreadable if less than one in so many control reads succeeds. After so many failures in a row, its live
/// blocks are read only in one of so many retries, since each failing read can take seconds.
const UNREADABLE_AFTER: u32 = 16;

/// What a retry does with blocks that no replica supplies.
#[derive(Clone, Copy, Default)]
pub(super) struct Patience {
    /// It replaces those with wrong bytes at once: they do not get better.
    pub(super) is_short: bool,
    /// It replaces unreadable ones at once.
    pub(super) has_bad_sectors: bool,
    /// It replaces those that have been unreadable for an hour, since writers have waited for too long.
    pub(super) has_failed_long: bool,
    /// It reads no live block unless the segment's control read succeeds.
    pub(super) is_probe: bool,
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
    /// Since writers have waited for too long.
    late_count: u32,
    read_errors: Option<ReadErrors>,
}

/// The retries in a row of one segment that have met read errors.
#[derive(Clone, Copy, Default)]
struct ReadErrors {
    /// The drive's uptime at the first.
    since: Duration,
    /// Those outside of an outage.
    retries: u32,
    /// Those whose control read in the segment has succeeded.
    hits: u32,
    /// Those since the last hit.
    misses: u32,
}

impl ReadErrors {
    fn note(&mut self, readable: Readable) {
        self.retries = self.retries.saturating_add((readable != Readable::Nothing).into());
        (self.hits, self.misses) = match readable {
            Readable::Segment => (self.hits.saturating_add(1), 0),
            Readable::OnlyElsewhere | Readable::Nothing => (self.hits, self.misses.wrapping_add(1)),
        };
    }

    /// A few lucky hits do not count, such as on a header that a scrub has rewritten.
    fn is_partly_readable(self) -> bool {
        self.hits >= RETRIES_MIN.max(self.retries / UNREADABLE_AFTER) && self.misses < UNREADABLE_AFTER
    }
}

/// What to collect next.
pub(super) enum Choice {
    Any,
    Retry(u32),
    /// A victim whose live blocks all fit, or else this retry.
    Fitting(Option<u32>),
    Wait,
}

#[derive(Default)]
pub(super) struct Unfinished {
    segments: BTreeMap<u32, Attempt>,
    /// Since when a write has been waiting in this shortage, and the drive's uptime then.
    stalled_since: Option<(Timestamp, Duration)>,
    uptime: Uptime,
    /// When a shortage was last seen to last too long.
    late_at: Option<Timestamp>,
    /// When read errors were last waited out in a segment that could be read.
    bad_sectors_at: Option<Timestamp>,
}

impl Unfinished {
    /// `readable` is the result of the control reads, if the attempt was a retry and has met read errors.
    pub(super) fn note(&mut self, context: &DiskContext, segment: u32, obstacle: Obstacle, readable: Option<Readable>) {
        let known: Option<&Attempt> = self.segments.get(&segment);
        let before: u32 = known.map_or(0, |own| own.late_count);
        let read_errors: Option<ReadErrors> = readable.map(|readable| {
            let pause: Duration = self.stalled_since.map_or(LEAVE_ALONE, |_| RETRY_AFTER);
            self.uptime.note(context.now, readable, pause + RETRY_TIME_MAX);
            let mut errors: ReadErrors = known.and_then(|own| own.read_errors).unwrap_or_else(|| ReadErrors {
                since: self.uptime.total,
                ..ReadErrors::default()
            });
            errors.note(readable);
            errors
        });
        let attempt: Attempt = Attempt {
            epoch: context.segments.epoch(segment),
            at: context.now,
            obstacle,
            late_count: if self.late_at.is_some() { before + 1 } else { 0 },
            read_errors,
        };
        self.segments.insert(segment, attempt);
    }

    /// For the retry of a damaged segment that begins now. `None` for any other segment.
    pub(super) fn begin_retry(&mut self, segment: u32, now: Timestamp, is_short: bool) -> Option<Patience> {
        let own: &Attempt = self
            .segments
            .get(&segment)
            .filter(|own| own.obstacle == Obstacle::Damage)?;
        let Some(errors) = own.read_errors else {
            return Some(Patience {
                is_short,
                ..Patience::default()
            });
        };
        let failing: Duration = self.uptime.total.saturating_sub(errors.since);
        let is_partly_readable: bool = errors.is_partly_readable();
        let has_stalled: bool = self
            .stalled_since
            .is_some_and(|(at, uptime)| now.since(at).min(self.uptime.total.saturating_sub(uptime)) >= STALL_MAX);
        if is_partly_readable && has_stalled && failing >= STALL_MAX {
            self.bad_sectors_at = Some(now);
        }
        let is_known: bool = self.bad_sectors_at.is_some_and(|at| now.since(at) <= STALL_MEMORY);
        let has_failed_long: bool =
            self.late_at.is_some() && failing >= READ_ERROR_TIMEOUT && errors.retries >= RETRIES_MIN;
        Some(Patience {
            is_short,
            has_bad_sectors: is_short && is_known && is_partly_readable && failing >= BRIEF,
            has_failed_long,
            is_probe: !has_failed_long && errors.misses > UNREADABLE_AFTER && errors.misses % UNREADABLE_AFTER != 0,
        })
    }

    pub(super) fn has(&self, segment: u32) -> bool {
        self.segments.contains_key(&segment)
    }

    pub(super) fn has_damaged(&self) -> bool {
        self.segments.values().any(|own| own.obstacle == Obstacle::Damage)
    }

    pub(super) fn is_left_alone(&self, segment: u32, now: Timestamp) -> bool {
        self.segments.get(&segment).is_some_and(|own| own.is_recent(now))
    }

    pub(super) fn choose(&mut self, context: &DiskContext, is_short: bool) -> Choice {
        let (now, segments) = (context.now, &context.segments);
        self.segments.retain(|&segment, own| {
            segments.epoch(segment) == own.epoch
                && segments.live_in(segment) > 0
                && matches!(segments.role(segment), Role::Data | Role::Cold)
                && (own.obstacle == Obstacle::Damage || own.is_recent(now))
        });
        self.late_at.take_if(|at| now.since(*at) > STALL_MEMORY);
        let damaged = || self.segments.iter().filter(|(_, own)| own.obstacle == Obstacle::Damage);
        if !is_short || damaged().next().is_none() {
            self.stalled_since = None;
            return Choice::Any;
        }
        if context.is_first_waiter_blocked() {
            self.stalled_since.get_or_insert((now, self.uptime.total));
        }
        let is_late: bool =
            self.late_at.is_some() || self.stalled_since.is_some_and(|(at, _)| now.since(at) >= STALL_MAX);
        self.late_at = is_late.then_some(now);
        let if_due = |(&segment, own): (&u32, &Attempt)| {
            // Without a waiting write, there is no reason to read the segment four times a second for an hour.
            let is_due: bool = match self.stalled_since {
                Some(_) => now.since(own.at) >= RETRY_AFTER,
                None => !own.is_recent(now),
            };
            is_due.then_some(segment)
        };
        let hopeful = damaged().filter(|(_, own)| own.late_count < LAST_ATTEMPTS || !own.is_recent(now));
        match hopeful.min_by_key(|(_, own)| own.at) {
            Some(oldest) => if_due(oldest).map_or(Choice::Wait, Choice::Retry),
            None => Choice::Fitting(damaged().min_by_key(|(_, own)| own.at).and_then(if_due)),
        }
    }
}

impl Attempt {
    fn is_recent(&self, now: Timestamp) -> bool {
        let pause: Duration = match self.obstacle {
            Obstacle::Leak => LEAVE_LEAKED_ALONE,
            Obstacle::Damage | Obstacle::Other => LEAVE_ALONE,
        };
        now.since(self.at) < pause
    }
}

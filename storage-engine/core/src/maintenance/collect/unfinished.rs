//! Victims that garbage collection could not empty, and what it does when they have used up its reserve.
//!
//! A victim with a corrupt block costs the space of its other blocks, and frees none until that block is repaired or given up. With
//! such a block in every segment, collection would run out of space to move even the last blocks. So once it is *short* (fewer segments
//! are free, or about to be, than the ledger reserves, or a write waits and no other victim is left), it takes no new victim
//! and retries the damaged ones. Each that it empties gives a whole segment back.
//!
//! Writers wait meanwhile, so a block that no replica supplies gets less time ([`Patience`]). If the retries do not help, a new victim
//! is taken only if all of it fits. So there is always a victim whose remainder can be moved.
//!
//! A read error may be the drive's, or its cable's, and pass. So each retry begins with a *control read* of a random block of the same
//! segment, and an unreadable block is given up early only if it has failed in several retries in a row whose control reads succeeded.
//! If the control reads of all damaged segments fail, many times in a row, the drive has an outage, and nothing is given up early until
//! it has had its time again. A scratch does not look like that, because some segment still reads.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::disk::Shared;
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
/// Retries in a row with a successful control read, after which read errors are taken for the medium's.
const CONTROLS_MIN: u32 = 4;
/// Failed control reads in a row, in any segments, that are taken for an outage of the drive.
const OUTAGE_CONTROLS: u32 = 16;

/// Which blocks that no replica supplies are replaced by placeholders.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// Only those that have been failing for long.
    Full,
    /// Also those with wrong bytes, which do not get better.
    ForReadErrors,
    /// All.
    None,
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
    /// How many of the last attempts in a row had a successful control read.
    controls: u32,
}

/// A segment to collect.
pub(super) struct Target {
    pub(super) segment: u32,
    pub(super) patience: Patience,
}

/// What to collect next.
pub(super) enum Choice {
    Any,
    Retry(Target),
    /// A victim whose live blocks all fit, or else this retry.
    Fitting(Option<Target>),
    Wait,
}

#[derive(Default)]
pub(super) struct Unfinished {
    segments: BTreeMap<u32, Attempt>,
    /// Since when a write has been waiting in this shortage.
    stalled_since: Option<Timestamp>,
    /// When a shortage was last seen to last too long.
    late_at: Option<Timestamp>,
    /// How many of the last control reads in a row have failed.
    failed_controls: u32,
    /// When they last showed an outage.
    outage_at: Option<Timestamp>,
}

impl Unfinished {
    pub(super) fn note(&mut self, shared: &Shared, segment: u32, obstacle: Obstacle, is_drive_reading: Option<bool>) {
        if let Some(is_reading) = is_drive_reading {
            self.failed_controls = if is_reading {
                0
            } else {
                self.failed_controls.saturating_add(1)
            };
        }
        let known: Option<&Attempt> = self.segments.get(&segment);
        let (before, controls): (u32, u32) = known.map_or((0, 0), |own| (own.late_count, own.controls));
        let attempt: Attempt = Attempt {
            epoch: shared.segments.epoch(segment),
            at: shared.now,
            obstacle,
            late_count: if self.late_at.is_some() { before + 1 } else { 0 },
            controls: if is_drive_reading == Some(true) {
                controls.saturating_add(1)
            } else {
                0
            },
        };
        self.segments.insert(segment, attempt);
        if self.failed_controls >= OUTAGE_CONTROLS && self.segments.values().all(|own| own.controls == 0) {
            self.outage_at = Some(shared.now);
        }
    }

    pub(super) fn has(&self, segment: u32) -> bool {
        self.segments.contains_key(&segment)
    }

    pub(super) fn is_damaged(&self, segment: u32) -> bool {
        self.segments
            .get(&segment)
            .is_some_and(|own| own.obstacle == Obstacle::Damage)
    }

    pub(super) fn has_damaged(&self) -> bool {
        self.segments.values().any(|own| own.obstacle == Obstacle::Damage)
    }

    pub(super) fn is_left_alone(&self, segment: u32, now: Timestamp) -> bool {
        self.segments.get(&segment).is_some_and(|own| own.is_recent(now))
    }

    pub(super) fn choose(&mut self, shared: &Shared, is_short: bool) -> Choice {
        let (now, segments) = (shared.now, &shared.segments);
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
        if shared.is_first_waiter_blocked() {
            self.stalled_since.get_or_insert(now);
        }
        let is_late: bool = self.late_at.is_some() || self.stalled_since.is_some_and(|at| now.since(at) >= STALL_MAX);
        self.late_at = is_late.then_some(now);
        let may_give_up: bool = is_late && self.outage_at.is_none_or(|at| now.since(at) >= STALL_MAX);
        let if_due = |(&segment, own): (&u32, &Attempt)| {
            // Without a waiting write, there is no reason to read the segment four times a second for an hour.
            let is_due: bool = match self.stalled_since {
                Some(_) => now.since(own.at) >= RETRY_AFTER,
                None => !own.is_recent(now),
            };
            let patience: Patience = match may_give_up && own.controls >= CONTROLS_MIN {
                true => Patience::None,
                false => Patience::ForReadErrors,
            };
            is_due.then_some(Target { segment, patience })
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

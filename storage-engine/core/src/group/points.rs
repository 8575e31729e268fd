//! Recovery points: which ones a leader takes, keeps and drops.
//!
//! A point shows the volume from its own time until the next point. It is kept while that span includes a moment that can be chosen:
//! any in the last hour, or a multiple of ten minutes in the last day. Few are dropped with each new point, so a clock that is wrong
//! for a while does not erase the history.
//!
//! Points are dropped, oldest first, when a disk of any replica is about to fill, and all at once if the volume cannot
//! grow by one entry. That is checked at every tick, also for idle volumes, because their points take space from other
//! volumes. On a witness, only the points of the present outage take space, so only those are dropped for it.
//!
//! A drop cannot be undone, so it does not go by the cautious estimates of admission control:
//! - A volume's share of a disk shrinks with every other volume that writes. So each disk says in its beats whether it is about to fill.
//! - What is sent and not confirmed is not subtracted, because overwrites need no capacity.
//! - A replica that is catching up does not count. It may lack the space for this volume even without its points.
//!
//! The leader reports each such loss for a while. It does not report the pressure itself, because it does not follow the other disks
//! while the volume has no points or hibernates.

use std::time::Duration;

use cairn_api::history::{POINT_STEP_S, POINTS_S, Point};
use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_format::entry::ENTRY_BLOCKS_MAX;

use super::SNAPSHOTS_MAX;
use super::follower_space::FollowerSpace;
use crate::disk::beats::Beat;
use crate::disk::{DiskContext, Room};
use crate::event::Member;
use crate::map::BlockMap;
use crate::membership::Membership;
use crate::time::Timestamp;

const HOUR_S: u64 = 3600;

/// How long the recovery point from before a rollout is kept, in seconds.
const ROLLOUT_S: u64 = 7 * 24 * HOUR_S;
const THINNED_MAX: usize = 3;
/// How long a dropped recovery point is reported. The next is due within a minute, so a lasting shortage leaves no gap.
const LOSS_REPORTED_FOR: Duration = Duration::from_secs(90);

/// How short of space the disks of a volume are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    None,
    AboutToFill,
    /// The volume's share of the free capacity is less than one log entry.
    Full,
}

impl Pressure {
    fn of(share: Room, is_about_to_fill: bool) -> Self {
        if share.room_blocks < ENTRY_BLOCKS_MAX.into() {
            Self::Full
        } else if is_about_to_fill {
            Self::AboutToFill
        } else {
            Self::None
        }
    }

    /// The greatest space pressure among the up-to-date data replicas. `credit` is the leader's own free space.
    pub(super) fn greatest(
        context: &DiskContext,
        members: &Membership,
        space: &FollowerSpace,
        leader: ReplicaId,
        credit: Room,
    ) -> Self {
        let offline_after: Duration = context.config.timing.election_timeout();
        let pressure = |member: &Member| {
            if member.replica == leader {
                return Some(Self::of(credit, context.is_about_to_fill()));
            }
            let share: Room = space.reported(member.replica, context.now, offline_after)?;
            let beat: Option<Beat> = context.timely_beat(member.disk);
            Some(Self::of(share, beat.is_some_and(|beat| beat.is_about_to_fill)))
        };
        members.data_voters().filter_map(pressure).max().unwrap_or(Self::None)
    }
}

/// The recovery points that the retention schedule no longer needs. `points` must be ordered by time.
fn expired(points: &[Point], now: u64, rollouts: &[Point]) -> Vec<Point> {
    let is_kept = |point: Point| rollouts.contains(&point) && point.unix_s + ROLLOUT_S > now;
    let is_superseded = |pair: &&[Point]| {
        let first_step: u64 = pair[0]
            .unix_s
            .max(now.saturating_sub(POINTS_S))
            .next_multiple_of(POINT_STEP_S);
        pair[1].unix_s + HOUR_S <= now && pair[1].unix_s <= first_step && !is_kept(pair[0])
    };
    let future = points.iter().copied().filter(|point| point.unix_s > now + HOUR_S);
    future
        .chain(points.windows(2).filter(is_superseded).map(|pair| pair[0]))
        .take(THINNED_MAX)
        .collect()
}

/// Before `point` is taken: returns the recovery points that have expired, and whether the new one would be redundant.
pub(super) fn review(map: &BlockMap, point: Point, rollouts: &[Point]) -> (Vec<Point>, bool) {
    let points: Vec<Point> = map.points().collect();
    let dropped: Vec<Point> = expired(&points, point.unix_s, rollouts);
    let kept = points.iter().filter(|own| !dropped.contains(own));
    let latest: Option<LogIndex> = kept.filter_map(|own| map.index_of(own.id())).max();
    let is_redundant: bool = match point.tag {
        0 => latest.is_some_and(|at| map.is_unchanged_since(at)),
        tag => points.iter().any(|own| own.tag == tag),
    };
    (dropped, is_redundant)
}

/// The recovery points to drop for lack of space or of snapshot slots. Those after `crowding` use space on a witness
/// that is nearly full.
pub(super) fn surplus(map: &BlockMap, pressure: Pressure, crowding: Option<LogIndex>) -> Vec<Point> {
    // The space of the last dropped point is free only after the merge.
    let is_settled: bool = !map.is_merging();
    let excess: usize = map.snapshot_count().saturating_sub(SNAPSHOTS_MAX);
    let count: usize = match pressure {
        Pressure::Full => usize::MAX,
        Pressure::AboutToFill => excess.max(is_settled.into()),
        Pressure::None => excess,
    };
    let mut dropped: Vec<Point> = map.points().take(count).collect();
    if let Some(index) = crowding.filter(|_| count == 0 && is_settled) {
        dropped.extend(map.points().find(|point| map.index_of(point.id()) > Some(index)));
    }
    dropped
}

/// What a leader remembers of the recovery points that it has dropped.
#[derive(Default)]
pub(super) struct Points {
    /// The index of the last entry that drops a recovery point.
    dropped_at: u64,
    /// Until when the leader reports that it has dropped or skipped a recovery point which the volume should have.
    loses_until: Timestamp,
}

impl Points {
    pub(super) const fn note_drop(&mut self, index: u64) {
        self.dropped_at = index;
    }

    pub(super) const fn is_dropping(&self, applied: u64) -> bool {
        applied < self.dropped_at
    }

    pub(super) fn note_loss(&mut self, now: Timestamp) {
        self.loses_until = now.after(LOSS_REPORTED_FOR);
    }

    pub(super) fn is_losing(&self, now: Timestamp) -> bool {
        now < self.loses_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_promised_moment_keeps_its_point_and_few_others_stay() {
        for busy_minutes in [1, 37, 1000] {
            let (mut all, mut kept): (Vec<Point>, Vec<Point>) = Default::default();
            let end: u64 = 9 * POINTS_S + 420;
            for now in (6 * POINTS_S..=end).step_by(60) {
                let dropped: Vec<Point> = expired(&kept, now, &all[all.len().min(1)..all.len().min(3)]);
                kept.retain(|point| !dropped.contains(point));
                if now / 60 % 1000 < busy_minutes {
                    all.push(Point { unix_s: now, tag: 0 });
                    kept.extend(all.last());
                }
            }
            for moment in (end - POINTS_S..=end)
                .step_by(60)
                .filter(|at| at % POINT_STEP_S == 0 || at + HOUR_S >= end)
            {
                let [wanted, found] = [&all, &kept].map(|points| points.iter().rfind(|point| point.unix_s <= moment));
                assert_eq!(wanted, found, "{moment}");
            }
            assert!(kept.len() <= 202 && kept[..2] == all[1..3], "{}", kept.len());
            assert!(expired(&kept, end * 9, &[]).len() <= THINNED_MAX);
        }
    }
}

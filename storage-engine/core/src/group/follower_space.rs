//! What a leader knows of its followers' free space and progress, for admission control ([`super::admission`]) and health.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_api::ids::ReplicaId;
use cairn_api::units::BLOCK_BYTES;
use raft::{Raft, StateRole};

use super::MESSAGES_IN_FLIGHT_MAX;
use super::leader_transfer::CLOSE_BYTES_MAX;
use super::members::Members;
use super::storage::GroupLog;
use super::witness::WITNESS_LAG_MAX;
use crate::disk::{DiskContext, Room};
use crate::time::Timestamp;

/// A follower is lagging if it takes longer than this to reach the commit index that the leader had
/// when it found the follower behind.
const KEEPS_UP_WITHIN: Duration = Duration::from_secs(1);

/// A follower without capacity that confirms nothing for this long counts as stuck at its next entry.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// The most proposals whose sizes are remembered. For a follower that lags further, the unconfirmed blocks are
/// underestimated, but it does not count for admission anyway.
const SENT_MAX: usize = 4096;

/// A replica that stays behind for this long is reported.
pub(super) const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The free space that a follower reports after it has refused an entry or a state transfer for lack of capacity.
pub(super) const NO_CAPACITY: Room = Room {
    free_blocks: u64::MAX,
    room_blocks: 0,
};

#[derive(Debug)]
struct Heard {
    room: Room,
    at: Timestamp,
    /// The last log index that the follower has confirmed.
    matched: u64,
    /// Since when the follower has been responding without progress, while behind and out of capacity.
    waits_since: Timestamp,
    behind: Option<Behind>,
    /// The follower is new, was offline, needed a state transfer or fell far behind, and has not kept up since.
    is_catching_up: bool,
    /// The follower is catching up because it is slow, not because it was offline.
    is_only_slow: bool,
}

impl Heard {
    fn is_stuck(&self, now: Timestamp) -> bool {
        self.at >= self.waits_since.after(STUCK_AFTER) && now.since(self.at) < KEEPS_UP_WITHIN
    }
}

/// Since when a follower has been behind the commit index.
#[derive(Clone, Copy, Debug)]
struct Behind {
    /// The commit index at the time `since`, which the follower has yet to reach.
    target: u64,
    since: Timestamp,
}

/// A proposal with payload.
#[derive(Debug)]
struct SentBlocks {
    index: u64,
    /// The total of the blocks that were proposed before this entry.
    before: u64,
}

/// A leader's record of its followers' free space and progress, and of the payload proposed in its term.
#[derive(Debug, Default)]
pub(super) struct FollowerSpace {
    heard: BTreeMap<ReplicaId, Heard>,
    /// The last proposals with payload.
    sent: VecDeque<SentBlocks>,
    /// The total of the payload blocks proposed in this term.
    blocks: u64,
    /// Unless this is set, no follower is catching up.
    may_catch_up: bool,
}

impl FollowerSpace {
    /// Records a follower's free space and matched index. Its catch-up can end only if it `is_near`. Returns for how
    /// long it has been lagging, if it is.
    pub(super) fn heard(
        &mut self,
        from: ReplicaId,
        room: Room,
        (matched, committed): (u64, u64),
        now: Timestamp,
        is_near: impl FnOnce() -> bool,
    ) -> Option<Duration> {
        let before: Option<&Heard> = self.heard.get(&from);
        let is_waiting = |heard: &&Heard| heard.matched == matched && room == NO_CAPACITY && matched < committed;
        let waits_since: Timestamp = before
            .filter(is_waiting)
            .filter(|heard| now.since(heard.at) < KEEPS_UP_WITHIN)
            .map_or(now, |heard| heard.waits_since);
        let behind = before.and_then(|heard| heard.behind);
        let has_kept_up = |behind: Behind| matched >= behind.target && now.since(behind.since) <= KEEPS_UP_WITHIN;
        let is_catching_up: bool = matched < committed
            && before.is_none_or(|heard| heard.is_catching_up || now.since(heard.at) > KEEPS_UP_WITHIN)
            && !(behind.is_some_and(has_kept_up) && is_near());
        let behind = match behind {
            Some(behind) if matched < behind.target => Some(behind),
            _ => (matched < committed).then_some(Behind {
                target: committed,
                since: now,
            }),
        };
        let heard = Heard {
            room,
            at: now,
            matched,
            waits_since,
            behind,
            is_catching_up,
            is_only_slow: is_catching_up && before.is_some_and(|heard| heard.is_only_slow),
        };
        self.may_catch_up |= is_catching_up;
        self.heard.insert(from, heard);
        behind
            .map(|behind| now.since(behind.since))
            .filter(|lag| *lag > KEEPS_UP_WITHIN)
    }

    pub(super) fn is_only_slow(&self, replica: ReplicaId) -> bool {
        self.heard.get(&replica).is_some_and(|heard| heard.is_only_slow)
    }

    /// Marks a follower that is about to miss entries as catching up. It is up to date again once it reaches, within
    /// [`KEEPS_UP_WITHIN`], the commit index that the leader had at one of its later responses.
    pub(super) fn note_absence(&mut self, replica: ReplicaId) {
        let Some(heard) = self.heard.get_mut(&replica) else {
            return;
        };
        heard.is_only_slow = false;
        if !heard.is_catching_up {
            (heard.is_catching_up, self.may_catch_up) = (true, true);
            heard
                .behind
                .take_if(|behind| heard.at.since(behind.since) <= KEEPS_UP_WITHIN);
        }
    }

    pub(super) fn is_any_catching_up(&mut self) -> bool {
        self.may_catch_up = self.may_catch_up && self.heard.values().any(|heard| heard.is_catching_up);
        self.may_catch_up
    }

    /// The followers that have not caught up since they were absent.
    pub(super) fn catching_up(&self, committed: u64) -> impl Iterator<Item = ReplicaId> {
        let lagging = self
            .heard
            .iter()
            .filter(move |(_, heard)| heard.is_catching_up && heard.matched < committed);
        lagging.map(|(replica, _)| *replica)
    }

    /// Whether a follower has reported enough free space to store `bytes` without garbage collection.
    pub(super) fn has_free_bytes(&self, replica: ReplicaId, bytes: u64) -> bool {
        self.heard
            .get(&replica)
            .is_none_or(|heard| heard.room.free_blocks >= bytes / BLOCK_BYTES)
    }

    /// The capacity that a follower has reported for the volume's growth.
    pub(super) fn capacity_bytes(&self, replica: ReplicaId) -> u64 {
        self.heard
            .get(&replica)
            .map_or(0, |heard| heard.room.room_blocks.saturating_mul(BLOCK_BYTES))
    }

    /// An entry with payload was proposed.
    pub(super) fn proposed(&mut self, index: u64, blocks: u64) {
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        let before = self.blocks;
        self.sent.push_back(SentBlocks { index, before });
        self.blocks += blocks;
    }

    /// Blocks that were proposed and that a follower with this last index has not confirmed.
    fn under_way(&self, matched: u64) -> u64 {
        // Usually all recent entries have payload, so try the position at that distance from the end first.
        let behind: Option<usize> = self
            .sent
            .back()
            .and_then(|last| last.index.saturating_sub(matched).try_into().ok());
        let guess: usize = self.sent.len().saturating_sub(behind.unwrap_or(usize::MAX));
        let next: usize = match self.sent.get(guess) {
            Some(sent) if sent.index <= matched => self.sent.partition_point(|sent| sent.index <= matched),
            _ => guess,
        };
        self.sent.get(next).map_or(0, |sent| self.blocks - sent.before)
    }

    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.heard.remove(&replica);
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Since when a follower that answers has not kept up; `None` if it does.
    pub(super) fn behind_since(&self, replica: ReplicaId, now: Timestamp) -> Option<Timestamp> {
        let Behind { since, .. } = self.heard.get(&replica)?.behind?;
        (now.since(since) > KEEPS_UP_WITHIN).then_some(since)
    }

    /// Whether a follower has reported that it has no capacity for the volume to grow.
    pub(super) fn is_full(&self, replica: ReplicaId) -> bool {
        self.heard
            .get(&replica)
            .is_some_and(|heard| heard.room.room_blocks == 0)
    }

    /// Whether a follower has refused an entry or a state transfer for lack of capacity.
    pub(super) fn lacks_capacity(&self, replica: ReplicaId) -> bool {
        self.heard.get(&replica).is_some_and(|heard| heard.room == NO_CAPACITY)
    }

    /// Whether a follower answers, but has long made no progress and has no capacity left for the volume.
    pub(super) fn is_stuck(&self, replica: ReplicaId, now: Timestamp) -> bool {
        self.heard.get(&replica).is_some_and(|heard| heard.is_stuck(now))
    }

    pub(super) fn is_any_stuck(&self, now: Timestamp) -> bool {
        self.heard.values().any(|heard| heard.is_stuck(now))
    }

    /// A witness's free space, less its unconfirmed entries after `mirrored`; `None` without a recent report.
    pub(super) fn of_witness(&self, replica: ReplicaId, mirrored: u64, heard_since: Timestamp) -> Option<Room> {
        let heard: &Heard = self.heard.get(&replica).filter(|heard| heard.at >= heard_since)?;
        Some(self.left_after(heard.room, heard.matched.max(mirrored)))
    }

    fn left_after(&self, room: Room, matched: u64) -> Room {
        let under_way: u64 = self.under_way(matched);
        Room {
            free_blocks: room.free_blocks.saturating_sub(under_way),
            room_blocks: room.room_blocks.saturating_sub(under_way),
        }
    }

    /// A follower's free space, less its unconfirmed entries; `None` if it is unreachable, lagging, or yet to report.
    pub(super) fn of(&self, replica: ReplicaId, now: Timestamp, offline_after: Duration) -> Option<Room> {
        let heard: &Heard = self.counting(replica, now, offline_after)?;
        Some(self.left_after(heard.room, heard.matched))
    }

    /// A follower's free space as it has reported it; `None` if it is unreachable, lagging or catching up.
    pub(super) fn reported(&self, replica: ReplicaId, now: Timestamp, offline_after: Duration) -> Option<Room> {
        let heard: &Heard = self.counting(replica, now, offline_after)?;
        (!heard.is_catching_up).then_some(heard.room)
    }

    #[inline]
    fn counting(&self, replica: ReplicaId, now: Timestamp, offline_after: Duration) -> Option<&Heard> {
        let heard: &Heard = self.heard.get(&replica)?;
        let is_away: bool = now.since(heard.at) > offline_after;
        (!is_away && self.behind_since(replica, now).is_none()).then_some(heard)
    }

    /// Records a follower's response. It counts as caught up only well within the lag that a promotion or leadership
    /// transfer allows, because on a saturated link that lag would not shrink. One that falls far behind is catching up
    /// again.
    pub(super) fn note_progress(
        &mut self,
        context: &DiskContext,
        raft: &Raft<GroupLog>,
        members: &Members,
        first_withheld: Option<u64>,
        replica: ReplicaId,
        (room, matched): (Room, u64),
    ) {
        if let Some(withheld) = first_withheld {
            // A witness is not behind for lacking what it was not sent.
            let due: u64 = raft.raft_log.committed.min(withheld - 1);
            let is_near = || matched + WITNESS_LAG_MAX / 2 >= due;
            self.heard(replica, room, (matched, due), context.now, is_near);
            return;
        }
        let (store, committed): (&GroupLog, u64) = (raft.store(), raft.raft_log.committed);
        let is_learner: bool = members
            .applied()
            .learners
            .iter()
            .any(|learner| learner.replica == replica);
        let lacked_bytes = || store.bytes_after(matched).saturating_sub(store.bytes_after(committed));
        let is_within = |percent: u64| {
            lacked_bytes() <= CLOSE_BYTES_MAX as u64 * percent / 100
                && (!is_learner || matched + MESSAGES_IN_FLIGHT_MAX as u64 * percent / 100 >= committed)
        };
        let lag: Option<Duration> = self.heard(replica, room, (matched, committed), context.now, || is_within(50));
        let is_far: bool = lag
            .is_some_and(|lag| lag >= REPORTED_AFTER || lacked_bytes() > context.window_bytes_max() as u64)
            || (is_learner && !is_within(75));
        if is_far && let Some(heard) = self.heard.get_mut(&replica).filter(|heard| !heard.is_catching_up) {
            (heard.is_catching_up, heard.is_only_slow, self.may_catch_up) = (true, true, true);
        }
    }

    /// The voters that are not up to date, as the leader sees it. Health, drains and upgrades all go by this.
    pub(super) fn staying_behind(&self, raft: &Raft<GroupLog>, members: &Members, now: Timestamp) -> Vec<ReplicaId> {
        let is_late = |replica: &ReplicaId| {
            let since = self.behind_since(*replica, now);
            since.is_some_and(|since| now.since(since) >= REPORTED_AFTER)
                || self.catching_up(raft.raft_log.committed).any(|other| other == *replica)
        };
        members
            .voters_except(ReplicaId(raft.id))
            .filter(|replica| raft.state == StateRole::Leader && is_late(replica))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_nanos(millis * 1_000_000)
    }

    const FREE: Room = Room {
        free_blocks: 100,
        room_blocks: 1000,
    };

    #[test]
    fn what_was_sent_and_not_confirmed_is_taken_off() {
        let follower = ReplicaId(2);
        let mut space = FollowerSpace::default();
        for (index, blocks) in [(10, 30), (11, 20), (13, 5)] {
            space.proposed(index, blocks);
        }
        let mut free = |matched: u64| {
            space.heard(follower, FREE, (matched, 9), at(0), || true);
            let room = space.of(follower, at(1), KEEPS_UP_WITHIN).unwrap();
            (room.free_blocks, room.room_blocks)
        };
        assert_eq!(free(9), (45, 945));
        assert_eq!(free(10), (75, 975));
        assert_eq!(free(12), (95, 995));
        assert_eq!(free(13), (100, 1000));
    }
}

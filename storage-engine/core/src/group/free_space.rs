//! Admission control for writes: before it proposes one, the leader checks that the replicas' disks have space for it.
//!
//! # Which replicas count
//! Every voter that has responded recently and is not lagging. A quorum could acknowledge the write, but the entry goes to the others
//! too. A replica that cannot store it would lag and could not free space, because the trims and deletions that would do so follow that
//! entry.
//!
//! Offline and lagging replicas are ignored: a volume does not wait for a minority. So a follower checks each entry that was
//! committed without it against its own capacity. If one does not fit, it reports that it has none. Later entries might free space, so
//! the leader then offers its state instead (`catch_up::lead`). An uncommitted entry is never refused for capacity: it was admitted,
//! and the trims after it could not commit either. For the same reason, a replica that the quorum needs may overdraw a little.
//!
//! # Space is never promised twice
//! A proposed entry cannot be withdrawn. If a quorum had no space for it, it would stay uncommitted, and block the truncation of the
//! log on every disk that has it. Therefore:
//! - A follower reports only a share of its space to each leader, by the number of groups that write to its disk ([`Writers`]).
//! - A leader subtracts what it has sent and the follower has not confirmed ([`FollowerSpace::under_way`]).
//! - Space for an entry is reserved as soon as Raft accepts it ([`Group::stage`]), although it is queued only at the end of the turn.
//!   One turn may bring more than the disk's reserve, and a log that takes the last segment would deadlock garbage collection.
//!
//! # Overwrites need no new capacity
//! A write whose blocks all exist, and are pinned by no snapshot, frees as many blocks as it takes. It only needs free segments
//! temporarily, which garbage collection provides. So a filesystem on a full disk can still write its journal and delete files.
//! The mark of a state transfer pins the old blocks on the leader alone. They are surplus (`catch_up::space`).
//!
//! # How long a write waits
//! A failed write can shut a filesystem down. So a write that needs new blocks waits for [`Limits::full_wait`] before it fails, in case
//! a deletion or trim frees space. After that, further such writes fail at once for as long as they keep arriving. A write that only
//! waits for garbage collection fails after `COLLECTION_TIMEOUT` without progress.
//!
//! [`Limits::full_wait`]: crate::config::Limits::full_wait

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::ids::ReplicaId;
use cairn_api::units::{BLOCK_BYTES, ByteSize, Lba};
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::peer::{GatewayResult, PeerEntry, RaftMessage};

use super::demand::Waiting;
use super::leader_transfer::CLOSE_BYTES_MAX;
use super::storage::GroupLog;
use super::zeros::Unapplied;
use super::{Group, MESSAGES_IN_FLIGHT_MAX, STAGED_KEPT};
use crate::disk::{DiskContext, Room};
use crate::map::Missing;
use crate::time::Timestamp;

/// A follower is lagging if it takes longer than this to reach the commit index that the leader had
/// when it found the follower behind.
const KEEPS_UP_WITHIN: Duration = Duration::from_secs(1);
/// Writes that wait for collection are refused after so long without any of them being taken.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// A follower without capacity that confirms nothing for so long cannot take its next entry.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// The blocks at the start of a range of zeros in which freed data is looked for.
const ZEROS_LOOKED_AT: u64 = 4096;
/// A replica that stays behind for so long is said to.
const TOLD_AFTER: Duration = Duration::from_secs(5);
/// Proposals whose places in the log are remembered; of a follower that is further behind the blocks under way are not known exactly, and
/// it does not keep up.
const SENT_MAX: usize = 4096;

/// What a follower reports that has refused an entry or a state for capacity. Earlier releases take it for a full disk.
const NO_CAPACITY: Room = Room {
    free_blocks: u64::MAX,
    room_blocks: 0,
};

#[derive(Debug)]
struct Heard {
    room: Room,
    at: Timestamp,
    /// The last index that it has confirmed.
    matched: u64,
    /// Since when it has been answering from there, behind and without capacity.
    waits_since: Timestamp,
    behind: Option<Behind>,
    /// It is new, was offline, needed a state or fell far behind, and has not kept up since.
    is_catching_up: bool,
    /// It is catching up because it fell behind without having been absent.
    is_only_slow: bool,
}

/// A replica does not keep up.
#[derive(Clone, Copy, Debug)]
struct Behind {
    /// The index that it is still to reach.
    target: u64,
    since: Timestamp,
}

/// A proposal with payload.
#[derive(Debug)]
struct SentBlocks {
    index: u64,
    /// All blocks that were proposed before it.
    before: u64,
}

/// What followers have said of their disks, and what was sent to them, since this replica leads.
#[derive(Debug, Default)]
pub(super) struct FollowerSpace {
    heard: BTreeMap<ReplicaId, Heard>,
    /// The last proposals with payload.
    sent: VecDeque<SentBlocks>,
    /// Blocks that were proposed in all.
    blocks: u64,
    /// Unless this is set, no follower is catching up.
    may_catch_up: bool,
}

impl FollowerSpace {
    /// A follower has said what room it has. Its log is known to match up to `matched`. Its catch-up ends only if it `is_near`.
    /// Returns for how long it has not kept up.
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

    /// A follower misses entries from now on. It is up to date again once it has reached, within [`KEEPS_UP_WITHIN`], the commit index
    /// that the leader had at one of its later responses.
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

    /// Whether a follower can store so much without garbage collection, as far as it has said.
    pub(super) fn has_free_bytes(&self, replica: ReplicaId, bytes: u64) -> bool {
        self.heard
            .get(&replica)
            .is_none_or(|heard| heard.room.free_blocks >= bytes / BLOCK_BYTES)
    }

    /// By how much a follower has said that the volume can grow.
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
        // Mostly every entry since has payload, so that the next one is found by its distance from the last.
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

    /// Whether a follower has said that the volume cannot grow.
    pub(super) fn is_full(&self, replica: ReplicaId) -> bool {
        self.heard
            .get(&replica)
            .is_some_and(|heard| heard.room.room_blocks == 0)
    }

    /// Whether it has also refused something for that reason.
    pub(super) fn lacks_capacity(&self, replica: ReplicaId) -> bool {
        self.heard.get(&replica).is_some_and(|heard| heard.room == NO_CAPACITY)
    }

    /// Whether a follower answers, but has long made no progress and has no capacity left for the volume.
    pub(super) fn is_stuck(&self, replica: ReplicaId, now: Timestamp) -> bool {
        self.heard.get(&replica).is_some_and(|heard| {
            heard.at.since(heard.waits_since) >= STUCK_AFTER && now.since(heard.at) < KEEPS_UP_WITHIN
        })
    }

    /// The room of a follower that counts; `None` for one that is evicted, stays behind, or has not said anything yet.
    fn of(&self, replica: ReplicaId, now: Timestamp, away_after: Duration) -> Option<Room> {
        let heard = self.heard.get(&replica)?;
        let is_away = now.since(heard.at) > away_after;
        if is_away || self.behind_since(replica, now).is_some() {
            return None;
        }
        let under_way = self.under_way(heard.matched);
        Some(Room {
            free_blocks: heard.room.free_blocks.saturating_sub(under_way),
            room_blocks: heard.room.room_blocks.saturating_sub(under_way),
        })
    }
}

/// What a leader remembers of the requests that it has admitted or refused.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Writes that find no room for new blocks.
    full: Option<Refused>,
    /// Writes that wait for collection.
    crowded: Option<Refused>,
    pub(super) waiting: Waiting,
    pub(super) zeros: Unapplied,
}

/// Writes that find no room.
#[derive(Debug)]
pub(super) struct Refused {
    /// The fewest blocks that one of them needed.
    blocks: u64,
    since: Timestamp,
    latest: Timestamp,
    /// Blocks that were alive on this disk at the least since then.
    live: u64,
}

/// Notes a write that finds no room on a disk with so many live blocks; whether they have waited for so long.
fn has_waited(refused: &mut Option<Refused>, blocks: u64, live: u64, now: Timestamp, wait: Duration) -> bool {
    let refused = refused.get_or_insert(Refused {
        blocks,
        since: now,
        latest: now,
        live,
    });
    // What was trimmed or deleted since may be room for it as soon as the other disks have told of it.
    if now.since(refused.latest) > wait || live + blocks <= refused.live {
        (refused.since, refused.live) = (now, live);
    }
    (refused.blocks, refused.latest) = (refused.blocks.min(blocks), now);
    now.since(refused.since) > wait
}

/// A write of so many blocks was taken: those that wait with as few may hope again.
fn taken(refused: &mut Option<Refused>, blocks: u64) {
    refused.take_if(|refused| blocks >= refused.blocks);
}

/// Which of the ledger's accounts is exhausted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shortage {
    Capacity,
    Segments,
}

/// What a replica cannot take for want of room on its disk.
#[derive(Debug)]
pub(super) struct Lack {
    of: Shortage,
    blocks: u64,
    since: Timestamp,
    is_told: bool,
}

impl Group {
    /// Keeps the payload of an entry, and room for it, until Raft hands the entry over to be written.
    pub(super) fn stage(&mut self, context: &mut DiskContext, entry: EntryId, payload: Bytes) {
        context.log.reserve(&payload);
        self.staged.push((entry, payload));
    }

    /// Gives up what is still staged: Raft had it already, or the replica is dropped.
    pub(super) fn unstage(&mut self, context: &mut DiskContext) {
        if self.staged.is_empty() {
            return;
        }
        for (_, payload) in self.staged.drain(..) {
            context.log.unreserve(&payload);
        }
        self.staged.shrink_to(STAGED_KEPT);
    }

    /// The disk has no room for so many blocks that the replica needs to keep up.
    pub(super) fn lacks(&mut self, context: &DiskContext, of: Shortage, blocks: u64) {
        let since = context.now;
        let lack = self.lack.get_or_insert(Lack {
            of,
            blocks,
            since,
            is_told: false,
        });
        (lack.of, lack.blocks) = (of, blocks);
    }

    /// It has.
    pub(super) fn lacks_nothing(&mut self, context: &mut DiskContext) {
        if self.lack.take().is_some() {
            context.starved.remove(&self.spec.group);
        }
    }

    /// Says once what keeps the replica behind, if that lasts.
    pub(super) fn tick_lack(&mut self, context: &mut DiskContext) {
        let (group, disk) = (self.spec.group, context.config.disk);
        if let Some(lack) = &mut self.lack
            && !lack.is_told
            && context.now.since(lack.since) >= TOLD_AFTER
        {
            lack.is_told = true;
            context.starved.insert(group);
            let missing = ByteSize(lack.blocks * BLOCK_BYTES);
            tracing::warn!(
                %group, %disk, %missing,
                "a replica cannot keep up, because its disk is full: delete or trim something there, or let a larger disk take its place \
                 (`cairn disk replace`)"
            );
        }
    }

    /// Blocks for which the disk has had no room for long.
    pub(super) fn lacking_blocks(&self) -> u64 {
        self.lack
            .as_ref()
            .map_or(0, |lack| if lack.is_told { lack.blocks } else { 0 })
    }

    /// A follower has responded. Its catch-up ends well within what a promotion or a leadership transfer allows, because on a full
    /// link it would stay as far behind as it is then. One that falls far behind is catching up again.
    pub(super) fn note_progress(&mut self, context: &DiskContext, replica: ReplicaId, room: Room, matched: u64) {
        let (store, committed): (&GroupLog, u64) = (self.node.store(), self.node.raft.raft_log.committed);
        let is_learner: bool = self
            .membership
            .learners
            .iter()
            .any(|learner| learner.replica == replica);
        let lacked_bytes = || store.bytes_after(matched).saturating_sub(store.bytes_after(committed));
        let is_within = |percent: u64| {
            lacked_bytes() <= CLOSE_BYTES_MAX as u64 * percent / 100
                && (!is_learner || matched + MESSAGES_IN_FLIGHT_MAX as u64 * percent / 100 >= committed)
        };
        let lag: Option<Duration> = self
            .follower_space
            .heard(replica, room, (matched, committed), context.now, || is_within(50));
        let is_far: bool = lag
            .is_some_and(|lag| lag >= TOLD_AFTER || lacked_bytes() > context.window_bytes_max() as u64)
            || (is_learner && !is_within(75));
        if is_far
            && let Some(heard) = self
                .follower_space
                .heard
                .get_mut(&replica)
                .filter(|heard| !heard.is_catching_up)
        {
            (
                heard.is_catching_up,
                heard.is_only_slow,
                self.follower_space.may_catch_up,
            ) = (true, true, true);
        }
    }

    /// The voters that are not up to date, as the leader sees it. Health, drains and upgrades all go by this.
    pub(super) fn staying_behind(&self, now: Timestamp) -> Vec<ReplicaId> {
        let is_late = |replica: &ReplicaId| {
            let since = self.follower_space.behind_since(*replica, now);
            since.is_some_and(|since| now.since(since) >= TOLD_AFTER)
                || self
                    .follower_space
                    .catching_up(self.node.raft.raft_log.committed)
                    .any(|other| other == *replica)
        };
        self.other_voters()
            .filter(|replica| self.is_leader() && is_late(replica))
            .collect()
    }

    /// Whether the disks of all members that count have room in this sense.
    pub(super) fn all_have(&self, context: &DiskContext, has_room: impl Fn(Room) -> bool) -> bool {
        let away_after = context.config.timing.election_timeout();
        self.membership.voters.iter().all(|member| {
            if member.replica == self.replica {
                has_room(self.space_credit(context))
            } else {
                let room = self.follower_space.of(member.replica, context.now, away_after);
                room.is_none_or(&has_room)
            }
        })
    }

    /// Whether this replica's disk has, and enough of the others' for a quorum.
    pub(super) fn quorum_has(&self, context: &DiskContext, has_room: impl Fn(Room) -> bool) -> bool {
        let away_after: Duration = context.config.timing.election_timeout();
        let rooms = self
            .other_voters()
            .filter_map(|voter| self.follower_space.of(voter, context.now, away_after));
        has_room(self.space_credit(context))
            && rooms.filter(|room| has_room(*room)).count() >= self.membership.voters.len() / 2
    }

    /// What the group's leader may count on of this disk. The meta group does not share.
    pub(super) fn space_credit(&self, context: &DiskContext) -> Room {
        let mut credit: Room = if self.is_external() {
            context.room(true)
        } else {
            context.credit(self.spec.group)
        };
        if self.lack.as_ref().is_some_and(|lack| lack.of == Shortage::Capacity) && !self.is_leader() {
            credit = NO_CAPACITY;
        }
        credit
    }

    /// What to answer to a write of so many blocks if there is no room for it now; `None` if there is. What is missing if leaves
    /// are evicted that have to be looked at for that.
    pub(super) fn refuse_for_room(
        &mut self,
        context: &mut DiskContext,
        lba: Lba,
        blocks: u64,
    ) -> Result<Option<GatewayResult>, Missing> {
        let is_short: bool = !self.all_have(context, |room| room.room_blocks.min(room.free_blocks) >= blocks);
        if !is_short || self.all_have(context, |room| room.room_blocks >= blocks) {
            taken(&mut self.admission.full, blocks);
        } else if self.map.look(|map| map.replaceable_blocks(lba, blocks))? < blocks {
            return Ok(Some(self.refuse_growth(context, blocks)));
        }
        if is_short || self.admission.waiting.is_any() {
            return Ok(self.refuse_for_segments(context, blocks));
        }
        taken(&mut self.admission.crowded, blocks);
        Ok(None)
    }

    /// The answer to a request that would grow the volume beyond a disk's capacity.
    pub(super) fn refuse_growth(&mut self, context: &DiskContext, blocks: u64) -> GatewayResult {
        // What followers have said may be older than what has made room.
        let timing = &context.config.timing;
        let wait: Duration = context
            .config
            .limits
            .full_wait
            .max(timing.tick * timing.heartbeat_ticks * 3);
        refusal(has_waited(
            &mut self.admission.full,
            blocks,
            context.live_blocks(),
            context.now,
            wait,
        ))
    }

    /// The answer to a request that has to wait for garbage collection, if it has to.
    pub(super) fn refuse_for_segments(&mut self, context: &mut DiskContext, blocks: u64) -> Option<GatewayResult> {
        if self.claim_free(context, blocks) {
            taken(&mut self.admission.crowded, blocks);
            return None;
        }
        let live: u64 = context.live_blocks();
        Some(refusal(has_waited(
            &mut self.admission.crowded,
            blocks,
            live,
            context.now,
            COLLECTION_TIMEOUT,
        )))
    }

    /// Leaves away what the disk has no room for of the entries that a leader sends, and everything behind it. What the leader
    /// says of entries before them still counts: it is how a replica with a full disk learns that these are committed.
    pub(super) fn cut_to_what_fits(&mut self, context: &mut DiskContext, wire: &mut RaftMessage) {
        if wire.entries.is_empty() {
            return;
        }
        let mut room: Room = context.room(self.is_external());
        if self.may_overdraw {
            room.room_blocks = context
                .room_to_catch_up(self.spec.group, true)
                .saturating_sub(context.log.waiting_blocks());
        }
        for (place, entry) in wire.entries.iter().enumerate() {
            if self.node.raft.raft_log.match_term(entry.index.get(), entry.term.get()) {
                continue;
            }
            let blocks: u64 = (entry.payload.len() as u64).div_ceil(BLOCK_BYTES);
            let growth: u64 = if entry.index <= wire.commit {
                self.growth(context, entry, room.room_blocks)
            } else {
                0
            };
            let (of, lacking): (Shortage, u64) = if growth > room.room_blocks {
                (Shortage::Capacity, growth)
            } else if blocks > room.free_blocks {
                (Shortage::Segments, blocks)
            } else {
                room.room_blocks -= growth;
                room.free_blocks -= blocks;
                continue;
            };
            self.lacks(context, of, lacking);
            return wire.entries.truncate(place);
        }
        self.lacks_nothing(context);
    }

    /// The capacity that an entry takes, in blocks. The map is consulted only if the worst case exceeds `room_blocks`.
    fn growth(&self, context: &mut DiskContext, entry: &PeerEntry, room_blocks: u64) -> u64 {
        let blocks: u64 = entry.payload.len() as u64 / BLOCK_BYTES;
        if (1..=room_blocks).contains(&blocks) {
            return blocks;
        }
        let Ok(header) = EntryHeader::decode(&entry.header) else {
            return 0;
        };
        let taken: u64 = if self.is_external() {
            0
        } else {
            blocks + context.charge_for(self.index_growth(&header))
        };
        if taken <= room_blocks {
            return taken;
        }
        taken.saturating_sub(self.freed_by(context, &header).unwrap_or(0))
    }

    /// Blocks that an entry frees at least. `None` while the leaves that tell are being read.
    pub(super) fn freed_by(&self, context: &mut DiskContext, header: &EntryHeader) -> Option<u64> {
        let (lba, blocks): (Lba, u64) = match header {
            EntryHeader::Write { lba, block_crcs, .. } => (*lba, block_crcs.len() as u64),
            EntryHeader::Zero { lba, blocks, .. } => (*lba, ZEROS_LOOKED_AT.min(*blocks)),
            _ => return Some(0),
        };
        let looked: Result<u64, Missing> = self.map.look(|map| map.replaceable_blocks(lba, blocks));
        looked
            .map_err(|missing| context.load(self.spec.group, &self.map, missing))
            .ok()
    }
}

const fn refusal(is_final: bool) -> GatewayResult {
    if is_final {
        GatewayResult::Failed(BlockError::NoSpace)
    } else {
        GatewayResult::Retry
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

    #[test]
    fn writes_wait_once_and_anew_after_a_pause() {
        let (mut refused, wait) = (None, Duration::from_secs(3));
        let ask = |refused: &mut Option<Refused>, millis: u64| has_waited(refused, 8, 100, at(millis), wait);
        assert!(!ask(&mut refused, 0) && !ask(&mut refused, 2900));
        assert!(ask(&mut refused, 3100) && ask(&mut refused, 5000));
        assert!(!ask(&mut refused, 9000), "nobody asked for longer than the wait");
        assert!(!ask(&mut refused, 11_000) && ask(&mut refused, 12_500));
        assert!(!has_waited(&mut refused, 8, 92, at(12_600), wait), "as much was freed");
        taken(&mut refused, 4);
        assert!(refused.is_some(), "a smaller one says nothing of those that wait");
        taken(&mut refused, 8);
        assert!(refused.is_none());
    }
}

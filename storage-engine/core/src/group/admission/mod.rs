//! Admission control for writes: before it proposes one, the leader checks that the replicas' disks have space for it.
//! All payload comes in by [`payload`].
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
//! - A leader subtracts what it has sent and the follower has not confirmed (`follower_space`).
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
//! An iSCSI initiator aborts a command after 30 s, and that abort holds up all hosts until the write has ended. So the writes of an
//! exported volume wait for at most `ISCSI_FULL_WAIT`.
//!
//! If the bin has data on the disk that is full, the engine is told of the write (`disk::space::shortages`), and it waits for at least
//! [`BIN_WAIT`].
//!
//! [`Limits::full_wait`]: crate::config::Limits::full_wait

mod demand;
mod payload;
mod zeros;

use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_api::units::{BLOCK_BYTES, ByteSize, Lba};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::{GatewayResult, PeerEntry, RaftMessage};

use self::demand::Waiting;
pub(super) use self::payload::{Denial, Payload};
use self::zeros::{Unapplied, index_growth};
use super::Group;
use super::follower_space::{NO_CAPACITY, REPORTED_AFTER};
use crate::disk::space::ledger::INDEX_CHARGE;
use crate::disk::{DiskContext, Room};
use crate::event::{BIN_WAIT, Waiter};
use crate::map::Missing;
use crate::pace::trims::LONG_TRIM_BLOCKS;
use crate::time::Timestamp;

/// Writes that wait for garbage collection fail after this long without any of them being admitted.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How many blocks at the start of a trimmed or zeroed range are checked for data that it would free.
const ZEROS_SCANNED_MAX: u64 = 4096;
/// What a replica remembers of the requests and entries that it has admitted or refused.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The writes that are being refused because a disk has no capacity for new blocks.
    full: Option<Refused>,
    /// The writes that are being refused until garbage collection frees segments.
    crowded: Option<Refused>,
    waiting: Waiting,
    zeros: Unapplied,
    /// The space that this replica lacks on its disk in order to keep up with its leader.
    lack: Option<Lack>,
    may_overdraw: bool,
}

impl Admission {
    pub(super) fn begin_leading(&mut self) {
        self.zeros = Unapplied::default();
    }

    /// Whether the replica lacks space that it needs to keep up.
    pub(super) const fn is_lacking(&self) -> bool {
        self.lack.is_some()
    }

    /// Whether the leader has said that the quorum needs this replica.
    pub(super) const fn may_overdraw(&self) -> bool {
        self.may_overdraw
    }

    /// Records that the disk lacks `blocks` of the space which the replica needs to keep up.
    fn lacks(&mut self, context: &DiskContext, of: Shortage, blocks: u64) {
        let since = context.now;
        let lack = self.lack.get_or_insert(Lack {
            of,
            blocks,
            since,
            is_reported: false,
        });
        (lack.of, lack.blocks) = (of, blocks);
    }

    /// The disk lacks `lacking` of the `needed` blocks of free capacity with which this replica could keep up.
    pub(super) fn lacks_capacity(&mut self, context: &mut DiskContext, group: GroupId, lacking: u64, needed: u64) {
        self.lacks(context, Shortage::Capacity, lacking);
        context
            .bin_waiters
            .note(context.config.disk, group, Waiter::CatchUp, needed);
    }

    /// Clears the shortage: the disk has all the space that the replica needs.
    pub(super) fn lacks_nothing(&mut self, context: &mut DiskContext, group: GroupId) {
        if self.lack.take().is_some() {
            context.tallies.set_starved(group, false);
        }
    }

    /// Logs and counts, once, that a full disk has kept the replica behind for a while.
    pub(super) fn tick_lack(&mut self, context: &mut DiskContext, group: GroupId) {
        let disk = context.config.disk;
        if let Some(lack) = &mut self.lack
            && !lack.is_reported
            && context.now.since(lack.since) >= REPORTED_AFTER
        {
            lack.is_reported = true;
            context.tallies.set_starved(group, true);
            let missing = ByteSize(lack.blocks * BLOCK_BYTES);
            tracing::warn!(
                %group, %disk, %missing,
                "a replica cannot keep up, because its disk is full: delete or trim something there, or let a larger disk take its place \
                 (`cairn disk replace`)"
            );
        }
    }

    /// The free blocks that the replica lacks, once the shortage has lasted long enough to be reported; otherwise 0.
    pub(super) fn lacking_blocks(&self) -> u64 {
        self.lack
            .as_ref()
            .map_or(0, |lack| if lack.is_reported { lack.blocks } else { 0 })
    }
}

/// The longest wait of an iSCSI volume's writes on a full disk, well below the initiator's abort after 30 s.
const ISCSI_FULL_WAIT: Duration = Duration::from_secs(5);

/// A series of writes that were refused for lack of space.
#[derive(Debug)]
struct Refused {
    /// The size of the smallest refused write.
    blocks: u64,
    since: Timestamp,
    latest: Timestamp,
    /// The disk's live blocks when the wait began.
    live: u64,
}

/// Records a write that is refused for lack of space. Returns whether such writes have waited longer than `wait`.
fn has_waited(refused: &mut Option<Refused>, blocks: u64, live: u64, now: Timestamp, wait: Duration) -> bool {
    let refused = refused.get_or_insert(Refused {
        blocks,
        since: now,
        latest: now,
        live,
    });
    // Restart the wait after a pause, or if enough was freed here: the other disks may report that space soon.
    if now.since(refused.latest) > wait || live + blocks <= refused.live {
        (refused.since, refused.live) = (now, live);
    }
    (refused.blocks, refused.latest) = (refused.blocks.min(blocks), now);
    now.since(refused.since) > wait
}

/// A write of `blocks` was admitted. Ends the wait of refused writes if one of them was no larger.
fn taken(refused: &mut Option<Refused>, blocks: u64) {
    refused.take_if(|refused| blocks >= refused.blocks);
}

/// What a disk is short of: capacity for new blocks, or free segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shortage {
    Capacity,
    Segments,
}

/// The space that a replica lacks on its disk in order to keep up.
#[derive(Debug)]
struct Lack {
    of: Shortage,
    blocks: u64,
    since: Timestamp,
    is_reported: bool,
}

impl Group {
    /// Whether `has_space` is true for the disks of all voters that count for admission, including a witness in use.
    fn all_have(&self, context: &DiskContext, has_space: impl Fn(Room) -> bool) -> bool {
        self.all_data_have(context, &has_space)
            && self
                .witnessing
                .needed_witness_space(context, &self.members, &self.follower_space)
                .is_none_or(has_space)
    }

    /// Whether `has_space` is true for the disks of all data voters that are online and keep up.
    fn all_data_have(&self, context: &DiskContext, has_space: impl Fn(Room) -> bool) -> bool {
        let offline_after = context.config.timing.election_timeout();
        self.members.applied().data_voters().all(|member| {
            if member.replica == self.replica {
                has_space(self.space_credit(context))
            } else {
                let room = self.follower_space.of(member.replica, context.now, offline_after);
                room.is_none_or(&has_space)
            }
        })
    }

    /// Whether `has_space` is true for this replica's disk, and for enough other voters to form a quorum.
    fn quorum_has(&self, context: &DiskContext, has_space: impl Fn(Room) -> bool) -> bool {
        let offline_after: Duration = context.config.timing.election_timeout();
        let rooms = self
            .other_voters()
            .filter_map(|voter| self.follower_space.of(voter, context.now, offline_after));
        has_space(self.space_credit(context))
            && rooms.filter(|room| has_space(*room)).count() >= self.members.applied().voters.len() / 2
    }

    /// The share of this disk's free space that the group's leader may use. The meta group may use all of it.
    pub(super) fn space_credit(&self, context: &DiskContext) -> Room {
        let mut credit: Room = if self.is_external() {
            context.room(true)
        } else {
            context.credit(self.spec.group)
        };
        if self.map.is_witness() {
            let index_blocks: u64 = self.map.witness_index_bytes() * INDEX_CHARGE / BLOCK_BYTES;
            credit.room_blocks = credit
                .room_blocks
                .min(context.witness_share(self.map.space().stored() + index_blocks));
        }
        if self
            .admission
            .lack
            .as_ref()
            .is_some_and(|lack| lack.of == Shortage::Capacity)
            && !self.is_leader()
        {
            credit = NO_CAPACITY;
        }
        credit
    }

    /// The reply to a write for which there is no space now; `None` if it is admitted. The error lists the evicted map
    /// leaves that must be loaded to decide.
    fn refuse_for_space(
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
    fn refuse_growth(&mut self, context: &mut DiskContext, blocks: u64) -> GatewayResult {
        // Wait at least three heartbeats, because the followers' reports may predate a trim or deletion.
        let timing = &context.config.timing;
        let mut wait: Duration = context.config.limits.full_wait;
        if context.directives.is_iscsi_volume(self.spec.group) {
            wait = wait.min(ISCSI_FULL_WAIT);
        }
        let wait: Duration = wait.max(timing.tick * timing.heartbeat_ticks * 3);
        let grown: Option<Timestamp> = self.ask_bin(context, blocks);
        let wait: Duration = grown.map_or(wait, |_| wait.max(BIN_WAIT));
        let is_overdue: bool = has_waited(
            &mut self.admission.full,
            blocks,
            context.live_blocks(),
            context.now,
            wait,
        );
        refusal(is_overdue && grown.is_none_or(|grown| context.now.since(grown) > BIN_WAIT))
    }

    /// Asks the recycle bin to free `blocks` on the disks that lack them. If it has data on any, returns the time of
    /// the last deletion there.
    ///
    /// Unconfirmed appends are not subtracted here: a write that only waits for a confirmation needs no space.
    fn ask_bin(&self, context: &mut DiskContext, blocks: u64) -> Option<Timestamp> {
        if context.bin_waiters.is_bin_empty() {
            return None;
        }
        let (now, offline_after): (Timestamp, Duration) = (context.now, context.config.timing.election_timeout());
        let mut grown: Option<Timestamp> = None;
        for member in &self.members.applied().voters {
            let room: Option<Room> = if member.replica == self.replica {
                Some(self.space_credit(context))
            } else if member.is_witness() {
                self.witnessing
                    .needed_witness_space(context, &self.members, &self.follower_space)
            } else {
                let reported: Option<Room> = self.follower_space.reported(member.replica, now, offline_after);
                reported.or_else(|| self.follower_space.of(member.replica, now, offline_after))
            };
            if room.is_some_and(|room| room.room_blocks < blocks) {
                grown = grown.max(
                    context
                        .bin_waiters
                        .note(member.disk, self.spec.group, Waiter::Write, blocks),
                );
            }
        }
        grown
    }

    /// The reply to a request that must wait for garbage collection; `None` if there are enough free segments.
    fn refuse_for_segments(&mut self, context: &mut DiskContext, blocks: u64) -> Option<GatewayResult> {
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

    /// Truncates a leader's append at the first entry for which the disk has no space. The rest of the message still
    /// counts: that is how a replica with a full disk learns that earlier entries are committed.
    pub(super) fn cut_to_what_fits(&mut self, context: &mut DiskContext, wire: &mut RaftMessage) {
        if wire.entries.is_empty() {
            return;
        }
        let mut room: Room = context.room(self.is_external());
        if self.admission.may_overdraw {
            room.room_blocks = context
                .catch_up_capacity(self.spec.group, true)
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
            if growth > room.room_blocks {
                self.admission.lacks_capacity(context, self.spec.group, growth, growth);
            } else if blocks > room.free_blocks {
                self.admission.lacks(context, Shortage::Segments, blocks);
            } else {
                room.room_blocks -= growth;
                room.free_blocks -= blocks;
                continue;
            }
            return wire.entries.truncate(place);
        }
        self.admission.lacks_nothing(context, self.spec.group);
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
            blocks + context.charge_for(index_growth(&self.map, &header))
        };
        if taken <= room_blocks {
            return taken;
        }
        taken.saturating_sub(self.freed_by(context, &header).unwrap_or(0))
    }

    /// The least number of blocks that an entry frees. `None` while the map leaves needed to tell are being loaded.
    fn freed_by(&self, context: &mut DiskContext, header: &EntryHeader) -> Option<u64> {
        let (lba, blocks): (Lba, u64) = match header {
            EntryHeader::Write { lba, block_crcs, .. } => (*lba, block_crcs.len() as u64),
            EntryHeader::Zero { lba, blocks, .. } => (*lba, ZEROS_SCANNED_MAX.min(*blocks)),
            _ => return Some(0),
        };
        let looked: Result<u64, Missing> = self.map.look(|map| map.replaceable_blocks(lba, blocks));
        looked
            .map_err(|missing| context.load(self.spec.group, &self.map, missing))
            .ok()
    }

    /// The answer to zeros or a trim that cannot be admitted now. With `None`, the entry is to be proposed next.
    fn refuse_zeros(&mut self, context: &mut DiskContext, header: &EntryHeader) -> Option<GatewayResult> {
        let EntryHeader::Zero {
            lba,
            blocks: blocks @ LONG_TRIM_BLOCKS..,
            ..
        } = *header
        else {
            return self.refuse_map_growth(context, header);
        };
        let Some(backlog) = self.admission.zeros.backlog(self.applied.index()) else {
            return Some(GatewayResult::Retry);
        };
        let refusal: Option<GatewayResult> = self.refuse_map_growth(context, header);
        if refusal.is_none() {
            let index: u64 = self.last_proposed().index.get() + 1;
            self.admission
                .zeros
                .note_long(&self.map, backlog, &(lba.0..lba.0 + blocks), index);
        }
        refusal
    }

    fn refuse_map_growth(&mut self, context: &mut DiskContext, header: &EntryHeader) -> Option<GatewayResult> {
        let own: u64 = Some(index_growth(&self.map, header)).filter(|bytes| *bytes > 0)?;
        let earlier: u64 = self.admission.zeros.growth(self.applied.index());
        let blocks: u64 = context.charge_for(earlier + own);
        if blocks > 0 {
            // Admit one at a time, so that each is charged against the map as it then is.
            if earlier > 0 {
                return Some(GatewayResult::Retry);
            }
            if !self.all_have(context, |room| room.room_blocks >= blocks)
                && self.freed_by(context, header).is_none_or(|freed| freed < blocks)
            {
                return Some(self.refuse_growth(context, blocks));
            }
            if let Some(refusal) = self.refuse_for_segments(context, blocks.div_ceil(INDEX_CHARGE)) {
                return Some(refusal);
            }
        }
        let index: u64 = self.last_proposed().index.get() + 1;
        self.admission.zeros.note_growth(earlier + own, index);
        None
    }

    /// Adds to a leader's message the space that its waiting write needs, and whether a full recipient may overdraw its
    /// capacity because the quorum needs it.
    pub(super) fn tell_demand(&self, context: &DiskContext, wire: &mut RaftMessage) {
        let serves = |voter: &ReplicaId| {
            *voter != wire.to && self.is_live(context, *voter) && !self.follower_space.lacks_capacity(*voter)
        };
        let may_overdraw: bool = self.follower_space.is_full(wire.to)
            && self.members.applied().is_voter(wire.to)
            && self.other_voters().filter(serves).count() < self.members.applied().voters.len() / 2;
        self.admission.tell_demand(context.now, wire, may_overdraw);
    }

    /// Whether the disks have free segments for a write of `blocks`. If not, they are reserved for a retry.
    fn claim_free(&mut self, context: &mut DiskContext, blocks: u64) -> bool {
        let needed: u64 = self.admission.waiting.needed_for(context.now, blocks);
        let fits = |room: Room| room.free_blocks >= needed;
        let all_have: bool = self.all_have(context, fits);
        let is_quorum_enough: bool = self.admission.waiting.note_space(context.now, all_have);
        let is_granted: bool = all_have || (is_quorum_enough && self.quorum_has(context, fits));
        // A write that is shorter than the reserved one does not change the reservation.
        if needed == blocks {
            self.admission
                .waiting
                .note_answer(context, self.spec.group, blocks, is_granted);
        }
        is_granted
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

    #[test]
    fn writes_wait_once_and_again_after_a_pause() {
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

//! Creates and deletes snapshots through the group's Raft log, and serves the other commands about them. It proposes
//! what [`points`] decides about recovery points, and what a [revert](super::revert) writes back.
//!
//! A snapshot is a log index ([`crate::map`]), so every replica gets it by applying the log, even after being offline, restarting or
//! joining. Every index is a state that the volume was in, so a snapshot is crash-consistent: if it contains a write, it contains every
//! write that was acknowledged before that one began.
//!
//! # Which writes it contains
//! - Every write acknowledged before the request. A leader has applied it, so it precedes whatever that or a later leader proposes.
//! - No write that began after the reply. The snapshot's entry is applied by then, and later proposals follow it.
//! - Concurrent writes may or may not be included, as after a power failure.
//!
//! # Why it needs no attachment epoch
//! An epoch fences former writers. A snapshot changes nothing that a client reads or writes, so it affects neither the current holder
//! nor a former one. A former holder's late writes are rejected at their own log index, whatever entries surround them.
//!
//! # Retries are idempotent
//! If the outcome of a request is unknown, the control plane repeats it to the current leader. The first entry with a snapshot's id
//! counts, and later ones have no effect. The catalogue assigns increasing ids, which are requested in order. An id at or below the
//! highest one created or deleted is *spent*. So a long-delayed request, for example from a paused engine, cannot bring back a deleted
//! snapshot.

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::history::{Point, Revert};
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, SnapshotId};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::GatewayResult;

use super::Group;
use super::admission::Payload;
use super::points::{self, Pressure};
use super::revert::Reverting;
use crate::disk::pager::LookupError;
use crate::disk::{DiskContext, Origin};
use crate::event::{
    BarrierRequest, BarrierStep, ChangesRequest, CommandError, CommandId, CommandReply, HistoryStatus, HistoryStep,
    Member,
};
use crate::map::{Maps, Missing};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The most snapshots of one volume. Each costs some memory, and a lookup when its blocks are read. All must also fit
/// into the metadata of a state transfer, including concurrently requested ones. If there ever are more, no transfer
/// starts until some are deleted.
pub const SNAPSHOTS_MAX: usize = cairn_api::history::SNAPSHOTS_MAX;
const _: () = assert!(SNAPSHOTS_MAX + 20 <= cairn_format::volume_state::STATE_SNAPSHOTS_MAX);

/// The error for a request to create a snapshot whose id has been used or passed over.
pub(super) const SPENT: BlockError =
    BlockError::Invalid("the number of the snapshot is spent: it, or a later one, was made and deleted before");

impl Group {
    /// Creates a snapshot, and replies with the log index of its entry.
    pub(crate) fn create_snapshot(&mut self, context: &mut DiskContext, id: CommandId, snapshot: SnapshotId) {
        let origin = Origin::Command(id);
        if let Some(problem) = self.refuse_snapshot(snapshot) {
            return context.refuse(id, problem);
        }
        if !self.may_propose(context, origin) {
            return;
        }
        if let Some(at) = self.map.snapshot(snapshot).and_then(|view| view.at()) {
            return reply(context, self.spec.group, origin, at);
        }
        if self.map.is_spent(snapshot) {
            return context.reply(self.spec.group, origin, GatewayResult::Failed(SPENT));
        }
        let header = EntryHeader::SnapshotCreate { snapshot };
        self.propose_after_revert(context, id, &header);
    }

    fn refuse_snapshot(&self, snapshot: SnapshotId) -> Option<String> {
        let group = self.spec.group;
        if self.is_external() || snapshot.get() == 0 {
            return Some(format!("group {group} cannot have a snapshot {snapshot}"));
        }
        let count = self.map.named_snapshot_count();
        let is_new = self.map.snapshot(snapshot).is_none();
        // One more than the limit is allowed: the catalogue uses it to preserve the versions of diverged replicas.
        (is_new && count > SNAPSHOTS_MAX).then(|| {
            format!("the volume of group {group} has {count} snapshots, the most there can be: delete some first")
        })
    }

    /// Deletes a snapshot. Idempotent.
    pub(crate) fn delete_snapshot(&mut self, context: &mut DiskContext, id: CommandId, snapshot: SnapshotId) {
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        if self.leads_with_all_applied() && self.map.snapshot(snapshot).is_none() && self.map.is_spent(snapshot) {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        let header = EntryHeader::SnapshotDelete { snapshot };
        self.propose_after_revert(context, id, &header);
    }

    fn propose_after_revert(&mut self, context: &mut DiskContext, id: CommandId, header: &EntryHeader) {
        if super::history::must_wait(header, &self.map, self.attachment.holder()) {
            return context.refuse(id, "the volume is being reverted");
        }
        self.propose(context, Origin::Command(id), header, Bytes::new());
    }

    /// Whether the map has background work: a deleted snapshot to merge, a state transfer, or a witness's cleanup.
    pub(crate) fn is_merging(&self) -> bool {
        self.map.is_merging() || self.catch_up.has_transfer_step(&self.map) || self.map.is_freeing_mirrored()
    }

    /// Does a bounded step of the map's background work, state transfers first. Returns whether there is more, or
    /// `None` if it waits for evicted leaves.
    pub(crate) fn merge_step(&mut self, context: &mut DiskContext, slots_max: u64) -> Option<bool> {
        if self.map.is_merging() {
            context.ledger.note_merge(context.now);
        }
        // With too many dirty leaves, a checkpoint comes first.
        if context.pager.holds_back() {
            return Some(true);
        }
        if self.catch_up.has_transfer_step(&self.map) {
            return self.transfers().step(context, slots_max).then(|| self.is_merging());
        }
        if self.map.is_freeing_mirrored() && !self.map.is_merging() {
            return self.free_mirrored(context, slots_max).then(|| self.is_merging());
        }
        let missing = self.map.evicted_for_merge(slots_max);
        if !missing.is_empty() {
            context.load(self.spec.group, &self.map, missing);
            return None;
        }
        self.map.merge_step(slots_max);
        self.account(context);
        Some(self.is_merging())
    }

    /// Serves [`crate::event::Command::Changes`]. Only a leader with a lease reads a clone's base
    /// ([`crate::disk::base`]).
    pub(crate) fn changes(
        &self,
        context: &DiskContext,
        groups: &dyn Maps,
        request: ChangesRequest,
    ) -> Result<CommandReply, LookupError<CommandError>> {
        self.redirect_if(self.serves_nobody())?;
        self.stored_blocks().changes(groups, request, || {
            let is_leased: bool = self.lease_end(context).is_some_and(|end| context.now < end);
            self.redirect_if(!is_leased || !self.leads_with_all_applied())
        })
    }

    /// Serves [`crate::event::Command::ChangesBack`].
    pub(crate) fn changes_back(&self, request: ChangesRequest) -> Result<CommandReply, LookupError<CommandError>> {
        self.redirect_if(self.serves_nobody())?;
        self.stored_blocks().changes_back(request, self.applied.index())
    }

    fn redirect_if(&self, is_refused: bool) -> Result<(), LookupError<CommandError>> {
        if !is_refused {
            return Ok(());
        }
        let leader: Option<Member> = self.leader_member().filter(|_| !self.is_leader()).copied();
        Err(LookupError::Refused(CommandError::NotLeader { leader }))
    }

    /// Serves a step of a group snapshot: quiesces writes, takes the snapshot, or resumes them
    /// ([`super::write_barrier`]).
    pub(crate) fn step_barrier(&mut self, context: &mut DiskContext, id: CommandId, request: BarrierRequest) {
        let BarrierRequest { token, step, .. } = request;
        let (term, now): (u64, Timestamp) = (self.term(), context.now);
        if step == BarrierStep::End {
            self.write_barrier.release(token, term, now);
            return context.end_command(id, Ok(CommandReply::Done));
        }
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        match step {
            BarrierStep::Take(snapshot) if self.write_barrier.release(token, term, now) => {
                match self.refuse_snapshot(snapshot) {
                    Some(problem) => context.refuse(id, problem),
                    None if self.map.snapshot(snapshot).is_some() => {
                        context.refuse(id, format!("snapshot {snapshot} was made before, by another attempt"));
                    }
                    None => self.propose(context, origin, &EntryHeader::SnapshotCreate { snapshot }, Bytes::new()),
                }
            }
            BarrierStep::Take(_) => context.refuse(id, "the writes are not held any more: begin again"),
            _ if self.is_external() => context.refuse(id, "the meta group holds no writes back"),
            _ if self.write_barrier.hold(token, term, now) => context.end_command(id, Ok(CommandReply::Done)),
            _ => context.refuse(id, "the writes are held for another snapshot: ask again"),
        }
    }

    /// Serves a request about recovery points or a revert.
    pub(crate) fn history(&mut self, context: &mut DiskContext, id: CommandId, step: HistoryStep) {
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        if !self.leads_with_all_applied() || self.is_external() {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        let header: EntryHeader = match step {
            HistoryStep::TakePoint { point, rollouts } => return self.take_point(context, id, point, &rollouts),
            HistoryStep::DropPoints => {
                self.drop_points(context, self.map.points().collect());
                return context.end_command(id, Ok(CommandReply::Done));
            }
            HistoryStep::Keep { snapshot, point } => EntryHeader::Keep { snapshot, point },
            HistoryStep::Revert { snapshot, target } => EntryHeader::Revert { snapshot, target },
            HistoryStep::Cancel => match self.attachment.revert() {
                None => return context.refuse(id, "it is not being reverted"),
                Some(cancelled) if self.map.snapshot_at(cancelled.begun).is_none() => {
                    return context.end_command(id, Ok(CommandReply::Committed(cancelled.target)));
                }
                Some(revert) => {
                    let (target, begun): (LogIndex, LogIndex) = (revert.begun, self.last_proposed().index.next());
                    self.attachment.pass_to(Revert { target, begun }.into())
                }
            },
        };
        self.propose(context, origin, &header, Bytes::new());
    }

    fn take_point(&mut self, context: &mut DiskContext, id: CommandId, point: Point, rollouts: &[Point]) {
        let (dropped, is_redundant): (Vec<Point>, bool) = points::review(&self.map, point, rollouts);
        self.drop_points(context, dropped);
        let is_incomplete: bool =
            self.attachment.holder().may_rewrite() || self.map.base().is_some_and(|base| base.is_backup());
        if is_incomplete || is_redundant {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        self.wake(context);
        if self.pressure(context) != (Pressure::None, None) {
            self.points.note_loss(context.now);
            return context.end_command(id, Ok(CommandReply::Done));
        }
        let header = EntryHeader::SnapshotCreate { snapshot: point.id() };
        self.propose(context, Origin::Command(id), &header, Bytes::new());
    }

    /// The data replicas' space pressure, and the index after which snapshots use a nearly full witness's space.
    fn pressure(&self, context: &DiskContext) -> (Pressure, Option<LogIndex>) {
        let (space, credit) = (&self.follower_space, self.space_credit(context));
        (
            Pressure::greatest(context, self.members.applied(), space, self.replica, credit),
            self.witnessing.crowds_witness_after(context, &self.members, space),
        )
    }

    /// Drops recovery points if the disks are short of space, or the volume has too many snapshots.
    pub(super) fn tick_points(&mut self, context: &mut DiskContext) {
        if self.map.snapshot_count() == 0 || !self.is_leader() || self.map.points().next().is_none() {
            return;
        }
        let followers = self.members.applied().data_voters();
        for follower in followers.filter(|member| member.replica != self.replica) {
            context.want_beats(follower.disk);
        }
        if !self.leads_with_all_applied() || self.points.is_dropping(self.applied.index()) {
            return;
        }
        let (pressure, crowding) = self.pressure(context);
        let dropped: Vec<Point> = points::surplus(&self.map, pressure, crowding);
        if !dropped.is_empty() {
            self.points.note_loss(context.now);
        }
        self.drop_points(context, dropped);
    }

    fn drop_points(&mut self, context: &mut DiskContext, points: Vec<Point>) {
        for point in points {
            self.wake(context);
            let header = EntryHeader::SnapshotDelete { snapshot: point.id() };
            self.append(context, &header, Bytes::new());
            self.points.note_drop(self.last_proposed().index.get());
        }
    }

    /// The revert that this leader has begun under the present term and epoch.
    fn own_revert(&self) -> Option<&Reverting> {
        let reverting: Option<&Reverting> = self.reverting.as_deref();
        reverting.filter(|own| own.is_of((self.term(), self.attachment.epoch())))
    }

    pub(super) fn history_status(&self, now: Timestamp) -> HistoryStatus {
        let starts = self.map.points().filter(|point| point.tag != 0);
        let (reverted_to, obstacle) = self.own_revert().map(Reverting::progress).unzip();
        HistoryStatus {
            oldest_point_unix_s: self.map.points().next().map(|point| point.unix_s),
            latest_start: starts.max_by_key(|point| self.map.index_of(point.id())),
            is_losing_points: self.is_leader() && self.points.is_losing(now),
            reverted_to,
            obstacle: obstacle.flatten(),
        }
    }

    pub(crate) fn is_to_revert(&self, context: &DiskContext) -> bool {
        self.attachment.revert().is_some()
            && self.leads_with_all_applied()
            && !self.is_transferring()
            && !context.directives.is_draining()
            && self.own_revert().is_none_or(|own| own.is_due(context.now))
    }

    /// Proposes what a revert has read, and reads more. Returns `false` if it waits for leaves.
    pub(crate) fn revert_step(&mut self, context: &mut DiskContext) -> bool {
        let Some(revert) = self.attachment.revert() else {
            unreachable!("only a volume that is being reverted gets a step")
        };
        let attempt: (u64, Epoch) = (self.term(), self.attachment.epoch());
        let resumed: Option<Box<Reverting>> = self.reverting.take().filter(|own| own.is_of(attempt));
        let mut state: Box<Reverting> = resumed.unwrap_or_else(|| {
            let skips: bool = mutated!(context.seeded, RevertSkipsAfterFailover)
                && !self.node.raft.raft_log.match_term(revert.begun.get(), self.term());
            Box::new(Reverting::new(attempt, u64::from(skips) * self.map.size_blocks() / 2))
        });
        let result: Result<(), Missing> = self.propose_ready(context, &mut state, revert).and_then(|()| {
            for (write, row) in state.compare_more(self.spec.group, &self.map, revert)? {
                self.gather_back(context, write, row);
            }
            Ok(())
        });
        state.end_if_written(self.map.size_blocks(), || {
            self.append(context, &self.attachment.pass_to(Holder::NOBODY), Bytes::new())
        });
        self.reverting = Some(state);
        result
            .map_err(|missing| context.load(self.spec.group, &self.map, missing))
            .is_ok()
    }

    fn propose_ready(
        &mut self,
        context: &mut DiskContext,
        state: &mut Reverting,
        revert: Revert,
    ) -> Result<(), Missing> {
        while let Some((header, payload)) = state.next_entry(self.applied.index()) {
            if let Err(denial) = self.admit(context, Payload::Revert(header, revert)) {
                return state.note_denial(context.now, denial);
            }
            if !self.append(context, header, payload.clone()) {
                break;
            }
            state.note_proposed(self.last_proposed().index.get());
        }
        Ok(())
    }
}

/// Replies that the snapshot exists, and was created at the log index `at`.
pub(super) fn reply(context: &mut DiskContext, group: GroupId, origin: Origin, at: LogIndex) {
    match origin {
        Origin::Command(id) => context.end_command(id, Ok(CommandReply::Committed(at))),
        origin => context.reply(group, origin, GatewayResult::Done),
    }
}

//! Creates and deletes snapshots through the group's Raft log, and serves the other commands about them.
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

use cairn_api::block::BlockError;
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::GatewayResult;

use super::Group;
use crate::disk::pager::Unseen;
use crate::disk::{DiskContext, Origin};
use crate::event::{BarrierRequest, BarrierStep, ChangesRequest, CommandError, CommandId, CommandReply, Member};
use crate::map::Maps;
use crate::time::Timestamp;

/// Snapshots of one volume. Each costs a look while what it keeps is read, and some memory; and all of them must fit the
/// state that is given to a replica which is behind the log, those included that were asked for at the same time. Should there
/// ever be more, no state is given until some are deleted.
pub const SNAPSHOTS_MAX: usize = cairn_api::history::SNAPSHOTS_MAX;
const _: () = assert!(SNAPSHOTS_MAX + 20 <= cairn_format::volume_state::STATE_SNAPSHOTS_MAX);

/// The answer to a request for a snapshot whose number is spent.
pub(super) const SPENT: BlockError =
    BlockError::Invalid("the number of the snapshot is spent: it, or a later one, was made and deleted before");

impl Group {
    /// Makes a snapshot; replies with the index that made it.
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
        let count = self.named_snapshots();
        let is_new = self.map.snapshot(snapshot).is_none();
        // The catalogue gives the place beyond the limit only to the snapshot that keeps the versions of replicas that differ.
        (is_new && count > SNAPSHOTS_MAX).then(|| {
            format!("the volume of group {group} has {count} snapshots, the most there can be: delete some first")
        })
    }

    /// Deletes a snapshot; gone already is gone.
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
        self.propose(context, Origin::Command(id), header, bytes::Bytes::new());
    }

    /// Whether a deleted snapshot is still to be merged away, a transfer has a step to take, or a witness has slots to free.
    pub(crate) fn is_merging(&self) -> bool {
        self.map.is_merging() || self.catch_up.has_transfer_step(&self.map) || self.map.is_freeing_mirrored()
    }

    /// Merges a little of what was received, or else of what was deleted; whether there is more. `None` if it has to wait for leaves.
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

    /// Serves [`crate::event::Command::Changes`]. Only a leader that is sure to lead looks at a clone's base ([`crate::disk::base`]).
    pub(crate) fn changes(
        &self,
        context: &DiskContext,
        groups: &dyn Maps,
        request: ChangesRequest,
    ) -> Result<CommandReply, Unseen<CommandError>> {
        self.redirect_if(self.serves_nobody())?;
        self.stored_blocks().changes(groups, request, || {
            let is_leased: bool = self.lease_end(context).is_some_and(|end| context.now < end);
            self.redirect_if(!is_leased || !self.leads_with_all_applied())
        })
    }

    /// Serves [`crate::event::Command::ChangesBack`].
    pub(crate) fn changes_back(&self, request: ChangesRequest) -> Result<CommandReply, Unseen<CommandError>> {
        self.redirect_if(self.serves_nobody())?;
        self.stored_blocks().changes_back(request, self.applied.index())
    }

    fn redirect_if(&self, is_refused: bool) -> Result<(), Unseen<CommandError>> {
        if !is_refused {
            return Ok(());
        }
        let leader: Option<Member> = self.leader_member().filter(|_| !self.is_leader()).copied();
        Err(Unseen::Refused(CommandError::NotLeader { leader }))
    }

    /// Serves the coordinator of a snapshot of several volumes ([`super::write_barrier`]).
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
        let reply = match step {
            BarrierStep::Take(snapshot) if self.write_barrier.release(token, term, now) => {
                match self.refuse_snapshot(snapshot) {
                    Some(problem) => Err(problem),
                    None if self.map.snapshot(snapshot).is_some() => {
                        Err(format!("snapshot {snapshot} was made before, by another attempt"))
                    }
                    None => {
                        let header = EntryHeader::SnapshotCreate { snapshot };
                        return self.propose(context, origin, &header, bytes::Bytes::new());
                    }
                }
            }
            BarrierStep::Take(_) => Err("the writes are not held any more: begin again".to_owned()),
            _ if self.is_external() => Err("the meta group holds no writes back".to_owned()),
            _ if self.write_barrier.hold(token, term, now) => Ok(CommandReply::Done),
            _ => Err("the writes are held for another snapshot: ask again".to_owned()),
        };
        context.end_command(id, reply.map_err(CommandError::Refused));
    }
}

/// The snapshot is there, made by the entry at `at`.
pub(super) fn reply(context: &mut DiskContext, group: GroupId, origin: Origin, at: LogIndex) {
    match origin {
        Origin::Command(id) => context.end_command(id, Ok(CommandReply::Committed(at))),
        origin => context.reply(group, origin, GatewayResult::Done),
    }
}

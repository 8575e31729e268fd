//! What a replica reports of itself.

use cairn_api::ids::{LogIndex, Term};
use cairn_api::units::BLOCK_BYTES;
use raft::StateRole;

use super::Group;
use crate::disk::DiskContext;
use crate::disk::space::ledger::INDEX_CHARGE;
use crate::event::{GroupStatus, Member, Role};
use crate::in_flight::Load;

impl Group {
    /// The replica's status, for the control plane and status output.
    pub(crate) fn status(&self, context: &DiskContext) -> GroupStatus {
        let others = self
            .members
            .applied()
            .all()
            .filter(|member| member.replica != self.replica);
        let matched = |member: &Member| (member.replica, LogIndex(self.matched(member.replica)));
        GroupStatus {
            spec: self.spec.clone(),
            membership: self.members.applied().clone(),
            durable_revision: self.members.durable_revision(),
            replica: self.replica,
            role: match self.node.raft.state {
                StateRole::Leader => Role::Leader,
                StateRole::Follower => Role::Follower,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            },
            leader: self.leader(),
            term: Term(self.term()),
            committed: LogIndex(self.node.raft.raft_log.committed),
            applied: LogIndex(self.applied.index()),
            last: LogIndex(self.node.raft.raft_log.last_index()),
            last_term: Term(self.node.raft.raft_log.last_term()),
            is_discarded: self.is_renewed(),
            epoch: self.attachment.epoch(),
            holder: self.attachment.holder(),
            size_blocks: self.map.size_blocks(),
            base: self.map.base(),
            filled_blocks: self.map.filled_blocks(),
            space: self.map.space(),
            snapshots: self.map.named_snapshot_count(),
            history: self.history_status(context.now),
            damage: context.repairs.counts(self.spec.group),
            lost: context.lost.shown(self.spec.group),
            has_read_errors: context.repairs.has_read_errors(self.spec.group),
            first: LogIndex(self.node.store().truncated() + 1),
            mark: self.catch_up.mark_state().map(|state| state.index),
            catch_up: self.catch_up.transfer_status(&self.map),
            lacking_blocks: self.admission.lacking_blocks(),
            is_disk_busy: context.throttle.are_volumes_used(context.now),
            behind: self
                .follower_space
                .staying_behind(&self.node.raft, &self.members, context.now),
            backlogs: self.catch_up.backlogs(context, &self.node),
            is_slowing_writes: self.catch_up.is_slowing(context.now),
            silent: self.silent(context),
            mirrored: self.map.mirrored().map(|entry| entry.index),
            witness_index_blocks: self.map.witness_index_bytes() * INDEX_CHARGE / BLOCK_BYTES,
            emptied: self.witnessing.emptied(&self.node, self.members.applied()),
            is_witness_full: self.witnessing.keeps_clients_waiting(context.now),
            matched: if self.is_leader() {
                others.map(matched).collect()
            } else {
                Vec::new()
            },
        }
    }

    /// Adds the replica's work in flight to `load`.
    pub(crate) fn add_load(&self, load: &mut Load) {
        load.proposals += self.proposals.len();
        load.held_messages += self.followers.held_messages();
        load.payload_bytes += self.node.store().payload_bytes();
    }
}

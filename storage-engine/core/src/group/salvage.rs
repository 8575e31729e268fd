//! Salvage: a forced reconfiguration that makes one replica the only member of a volume that has permanently lost its
//! quorum.
//!
//! It is one log entry, [`MemberChange::Salvage`], which the survivor appends to its own log in a new term. The entry
//! counts as committed as soon as it is durable, and so does everything before it: the survivor keeps all that it has
//! acknowledged. A crash leaves the replica either unchanged or salvaged (`recovery::replay`). New replicas receive the
//! entry like any other. `docs/internals/salvage.md` describes the whole procedure.
//!
//! # Why the old history never mixes with the new one
//! The other replicas may return, and may even form a quorum among themselves. The entry starts a new *generation*,
//! which fences them:
//!
//! - **Replicas.** Every replica id that the cluster has issued so far, except the survivor's, counts as removed, even
//!   those that the survivor never heard of. It drops their messages (`Group::hears`) from the moment it appends the
//!   entry. They cannot reach new replicas, whose ids only the new history knows.
//! - **Writers.** The attachment is revoked, and the epoch jumps above any that the old history can reach. No earlier
//!   client can write or renew its attachment, because its caches may contain data that the volume has lost.
//! - **Gateways.** The membership revision jumps in the same way, so no membership update from the old history replaces
//!   the new members.

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_format::entry::EntryHeader;
use cairn_format::member::{MemberChange, Salvage};
use raft::eraftpb::{Message, MessageType};

use super::Group;
use super::message::raft_entry;
use crate::disk::DiskContext;
use crate::disk::postponed::Postponed;
use crate::event::{Command, CommandError, CommandId, CommandReply};
use crate::mutation::mutated;

/// Who sends the entry, as far as raft-rs knows: no replica has this id, so the answer goes nowhere.
const NOBODY: ReplicaId = ReplicaId(u64::MAX);

/// The commands whose salvages are in progress.
#[derive(Default)]
pub(super) struct Salvaging {
    /// Its entry is on its way to the disk.
    persisting: Option<CommandId>,
    /// It waits for the rollback of a transfer.
    waiting: Option<CommandId>,
}

impl Salvaging {
    pub(super) const fn is_persisting(&self) -> bool {
        self.persisting.is_some()
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.persisting.is_none() && self.waiting.is_none()
    }

    /// The replica is dropped, and its entry may or may not become durable.
    pub(super) fn abandon(&mut self, context: &mut DiskContext) {
        if let Some(id) = self.persisting.take() {
            context.end_command(id, Err(CommandError::Uncertain));
        }
    }
}

impl Group {
    /// Makes this replica the only member. Replies when that is durable and applied; done already is done.
    pub(super) fn salvage(&mut self, context: &mut DiskContext, id: CommandId, mut salvage: Salvage) {
        self.salvaging.waiting.take_if(|waiting| *waiting == id);
        if let Some(reason) = self.refuse_salvage(context, &salvage) {
            return context.refuse(id, reason);
        }
        self.carrying.lift_fence();
        if self.members.applied().generation() == salvage.generation {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        if self.map.transfer().is_some() {
            // Rolled back first, so that a start never has to do all of that before it can apply the entry.
            self.transfers().abandon_transfer(context);
            if *self.salvaging.waiting.get_or_insert(id) != id {
                let reason: String = format!(
                    "replica {} is rolling an unfinished rebuild back: ask again",
                    self.replica
                );
                return context.refuse(id, reason);
            }
            let (group, change): (GroupId, MemberChange) = (self.spec.group, MemberChange::Salvage(salvage));
            return context.postpone(
                Postponed::Command(id, Command::ChangeMembers { group, change }),
                group,
                Vec::new(),
            );
        }
        let log = &self.node.raft.raft_log;
        let last: u64 = if mutated!(context.seeded, SalvageDropsTail) {
            log.committed
        } else {
            log.last_index()
        };
        let (last_term, term): (u64, u64) = (log.term(last).unwrap_or_default(), self.term() + 1);
        if mutated!(context.seeded, SalvageHearsStrangers) {
            salvage.replica_last = self.replica;
        }
        let change: MemberChange = MemberChange::Salvage(salvage);
        let mut message: Message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.from, message.to, message.term) = (NOBODY.get(), self.replica.get(), term);
        (message.index, message.log_term, message.commit) = (last, last_term, log.committed);
        message.set_entries(vec![raft_entry(last + 1, term, &EntryHeader::Members { change }.encode())].into());
        tracing::warn!(group = %self.spec.group, last, generation = salvage.generation, "salvaging: this replica goes on alone");
        self.salvaging.persisting = Some(id);
        self.step_raft(message);
        self.step_down();
    }

    fn refuse_salvage(&self, context: &DiskContext, salvage: &Salvage) -> Option<String> {
        let (group, replica) = (self.spec.group, self.replica);
        if self.is_external() || salvage.survivor.replica != replica {
            Some(format!(
                "replica {replica} of group {group} is not the volume's replica that is to be salvaged"
            ))
        } else if self.members.applied().generation() > salvage.generation {
            Some(format!("group {group} was salvaged again since"))
        } else if (self.map.is_witness() || salvage.survivor.is_witness())
            && !mutated!(context.seeded, WitnessSurvivesSalvage)
        {
            Some(format!(
                "replica {replica} of group {group} is a witness, which does not have the volume's data"
            ))
        } else if self.is_renewed() {
            Some(format!(
                "replica {replica} of group {group} has discarded its data for a rebuild"
            ))
        } else if self.salvaging.persisting.is_some() || self.is_installing() {
            Some(format!("replica {replica} of group {group} is busy: ask again"))
        } else {
            None
        }
    }

    /// Commits the salvage's entry, and all before it, if it is durable. A checkpoint would keep what is applied any earlier, also if a
    /// crash took the entry.
    #[cold]
    pub(super) fn commit_salvage(&mut self) {
        let log = &mut self.node.raft.raft_log;
        if log.persisted == log.last_index() {
            log.commit_to(log.persisted);
        }
    }

    /// The entry is applied: the survivor elects itself.
    pub(super) fn finish_salvage(&mut self, context: &mut DiskContext) {
        let is_applied: bool = self.applied.index() == self.node.raft.raft_log.last_index();
        if let Some(id) = self.salvaging.persisting.take_if(|_| is_applied) {
            self.campaign(context);
            context.end_command(id, Ok(CommandReply::Done));
        }
    }
}

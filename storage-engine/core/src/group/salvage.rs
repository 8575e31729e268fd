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

use cairn_api::ids::ReplicaId;
use cairn_format::entry::EntryHeader;
use cairn_format::member::{MemberChange, Salvage};
use raft::eraftpb::{Message, MessageType};
use raft::{Raft, RaftLog};

use super::GroupLog;
use super::catch_up::CatchUp;
use super::message::raft_entry;
use crate::disk::DiskContext;
use crate::event::{CommandError, CommandId, GroupSpec};
use crate::mutation::mutated;

/// The fake sender of the append with the salvage entry. No replica has this id, so the response goes nowhere.
const NOBODY: ReplicaId = ReplicaId(u64::MAX);

/// The facts that decide whether a replica can be the sole survivor of a salvage.
pub(super) struct Survivor<'a> {
    pub(super) spec: &'a GroupSpec,
    pub(super) replica: ReplicaId,
    pub(super) generation: u8,
    pub(super) is_witness: bool,
    pub(super) catch_up: &'a CatchUp,
}

/// The commands whose salvages are in progress.
#[derive(Default)]
pub(super) struct Salvaging {
    /// The salvage command whose log entry is being written.
    persisting: Option<CommandId>,
    /// The salvage command that waits for a state transfer to be rolled back.
    waiting: Option<CommandId>,
}

impl Salvaging {
    pub(super) const fn is_persisting(&self) -> bool {
        self.persisting.is_some()
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.persisting.is_none() && self.waiting.is_none()
    }

    /// Fails a salvage as uncertain, because the replica is dropped while its entry may yet become durable.
    pub(super) fn abandon(&mut self, context: &mut DiskContext) {
        if let Some(id) = self.persisting.take() {
            context.end_command(id, Err(CommandError::Uncertain));
        }
    }

    /// Returns why this replica cannot be the salvage's survivor, if so. Ends an earlier wait of the command `id`.
    pub(super) fn refuse(
        &mut self,
        context: &DiskContext,
        id: CommandId,
        salvage: &Salvage,
        survivor: &Survivor<'_>,
    ) -> Option<String> {
        self.waiting.take_if(|waiting| *waiting == id);
        let (group, replica) = (survivor.spec.group, survivor.replica);
        if survivor.spec.is_external() || salvage.survivor.replica != replica {
            Some(format!(
                "replica {replica} of group {group} is not the volume's replica that is to be salvaged"
            ))
        } else if survivor.generation > salvage.generation {
            Some(format!("group {group} was salvaged again since"))
        } else if (survivor.is_witness || salvage.survivor.is_witness())
            && !mutated!(context.seeded, WitnessSurvivesSalvage)
        {
            Some(format!(
                "replica {replica} of group {group} is a witness, which does not have the volume's data"
            ))
        } else if survivor.catch_up.floor().is_some() {
            Some(format!(
                "replica {replica} of group {group} has discarded its data for a rebuild"
            ))
        } else if self.persisting.is_some() || survivor.catch_up.is_installing() {
            Some(format!("replica {replica} of group {group} is busy: ask again"))
        } else {
            None
        }
    }

    /// Lets the command wait for the rollback of a transfer. Returns `false` if another one does already.
    pub(super) fn await_rollback(&mut self, id: CommandId) -> bool {
        *self.waiting.get_or_insert(id) == id
    }

    /// The message that makes raft-rs append the salvage's entry, in a new term.
    pub(super) fn begin(
        &mut self,
        context: &DiskContext,
        id: CommandId,
        raft: &Raft<GroupLog>,
        mut salvage: Salvage,
    ) -> Message {
        let log = &raft.raft_log;
        let last: u64 = if mutated!(context.seeded, SalvageDropsTail) {
            log.committed
        } else {
            log.last_index()
        };
        let (last_term, term): (u64, u64) = (log.term(last).unwrap_or_default(), raft.term + 1);
        if mutated!(context.seeded, SalvageHearsStrangers) {
            salvage.replica_last = ReplicaId(raft.id);
        }
        let change = MemberChange::Salvage(salvage);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.from, message.to, message.term) = (NOBODY.get(), raft.id, term);
        (message.index, message.log_term, message.commit) = (last, last_term, log.committed);
        message.set_entries(vec![raft_entry(last + 1, term, &EntryHeader::Members { change }.encode())].into());
        self.persisting = Some(id);
        message
    }

    /// Takes the salvage command, once its entry is applied.
    pub(super) fn take_finished(&mut self, log: &RaftLog<GroupLog>, applied: u64) -> Option<CommandId> {
        self.persisting.take_if(|_| applied == log.last_index())
    }
}

/// Commits the salvage entry, and all before it, once it is durable. If it were applied earlier, a checkpoint could
/// keep its effect although a crash lost the entry.
#[cold]
pub(super) fn commit_if_durable(log: &mut RaftLog<GroupLog>) {
    if log.persisted == log.last_index() {
        log.commit_to(log.persisted);
    }
}

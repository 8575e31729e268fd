//! Membership changes: Raft's single-server changes, with learners (Ongaro's thesis, chapter 4).
//!
//! They happen when a replica is added, moved, removed or rebuilt. A replica that has lost
//! acknowledged data is never trusted again under its id, because it may have voted, or been part
//! of a write's quorum. It is replaced instead. A replica with a new id joins as a *learner*,
//! catches up from the log or by state transfer, and is promoted to voter. The old id is removed
//! after the promotion, or just before it if that replica is declared lost and does not answer
//! (`cairn_catalogue::steps`).
//!
//! # Why no step loses a write or allows two leaders
//! - A change adds a learner, promotes a learner, demotes a voter or removes a member. It is a log entry ([`EntryHeader::Members`]), and takes effect on
//!   each replica when that entry is applied (`Membership::apply`).
//! - Consecutive configurations differ by at most one voter, so any two of their quorums intersect. That is all that Raft needs,
//!   provided that replicas which could be elected or count a quorum are never more than one change apart.
//! - They never are. A leader proposes a change only after it has applied the previous one (raft-rs's `pending_conf_index`) *and* an
//!   entry of its own term (`leads_with_all_applied`). Without the latter, two leaders could each build on a change unknown to the
//!   other (Ongaro, raft-dev, 2015). The entry travels with the leader's commit index, so a replica that has it knows that the previous
//!   change is committed. No replica campaigns while it knows of a committed change that it has not applied (raft-rs's `hup`). raft-rs
//!   enforces its rules for entries of type `EntryConfChangeV2`, so a change must reach it as one.
//! - That knowledge must survive a restart, although commit indices are not always durable. Recovery therefore takes a change in the
//!   log as proof that the previous one is committed (`recovery::replay`).
//!
//! # Quorums
//! Only the voters of the applied configuration count: in raft-rs for commits and ReadIndex, and here for leases, free space and
//! measurements. A learner's responses do not count until it is promoted. Then its earlier ones do too: it has followed the rules of a
//! follower, its acknowledgements are durable, and after a restart it waits before voting (`Group::may_vote`). A lease stays valid in
//! the next configuration. The first rival leader would need a quorum of a configuration at most one change away, and that intersects
//! the quorum that granted the lease.
//!
//! # A new replica
//! It starts with the log's initial configuration, in which it is not a member, and applies all changes in order. raft-rs does not let
//! it campaign until it is a voter. It may be asked for its vote before it learns of its promotion, and grants it, as Raft requires
//! (thesis, section 4.1). That vote is durable like any other. Replicas that it does not know yet have higher ids than all that it
//! knows: it accepts their messages, and replies to the disk that sent them.
//!
//! Until it has applied its own addition, it also accepts messages from replicas that it has seen removed. A salvage can bring a removed
//! replica back as the leader, and only that leader can send the entry that says so. No other removed replica knows of the newcomer,
//! since a change is proposed only after the previous one has been applied.
//!
//! # A removed replica
//! It is recognised as a non-member whose id is not above the highest known. Replicas that have applied the removal drop its messages,
//! so it can neither win nor disrupt an election, and pre-vote keeps its term from rising. It still answers replicas that have *not*
//! applied the removal. With an even number of voters, they may need its vote, or the commit index in its rejection, to learn of the
//! removal.
//!
//! It is therefore dropped (`DropGroup`) only when a quorum of the remaining voters has *durably* recorded that the removal is
//! committed. Applying it is not enough, because a restart loses the commit index in memory. A replica that has the entry, but does not
//! know that it is committed, needs a quorum of the old configuration to find out. With two voters, one of them dropped, there is none.
//! So a hard state is written after every applied change.
//!
//! A voter that died a moment ago still counts as live. That matters when a live voter is removed
//! from an odd number of voters, because the quorum does not shrink: two of three becomes two of
//! two. So that removal is refused at first, and made once a quorum of the rest has answered since.
//! A voter that dies before the removal is asked for then never costs the group its quorum.
//!
//! A leader never proposes its own removal. If it applies one that its predecessor proposed, it steps down at once.
//!
//! # Encoding
//! Only Cairn's own entry header is sent and stored. raft-rs parses a protobuf only when a leader proposes. So the leader builds one in
//! memory (`Entry.data`), and passes the header as `Entry.context`. [`header_of`] finds the header in either form, and [`raft_entry`]
//! restores the entry's type from a header that came from a peer or the disk.

mod congestion;
mod refusal;
mod swap;

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, LogIndex, ReplicaId};
use cairn_format::entry::EntryHeader;
use cairn_format::member::{Member, MemberChange, Salvage};
use raft::RawNode;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Message};

pub(super) use self::refusal::ChangeRefusal;
use super::salvage::Survivor;
use super::{Group, GroupLog};
use crate::disk::postponed::Postponed;
use crate::disk::{DiskContext, Origin};
use crate::event::{Command, CommandId, CommandReply};
use crate::log::Ticket;
use crate::membership::{Effect, Membership, first_revision};
use crate::time::Timestamp;

/// The most senders that are not known as members yet whose addresses are remembered.
const STRANGERS_MAX: usize = cairn_format::member::MEMBERS_MAX;

fn conf_change(kind: ConfChangeType, replica: ReplicaId) -> ConfChangeV2 {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = replica.get();
    let mut conf_change = ConfChangeV2::default();
    conf_change.set_changes(vec![single].into());
    conf_change
}

/// Converts a membership change for raft-rs. For a salvage this is only the first step, which adds the survivor.
fn conf_change_of(change: &MemberChange) -> ConfChangeV2 {
    let kind: ConfChangeType = match change {
        MemberChange::AddLearner(_) | MemberChange::Demote(_) => ConfChangeType::AddLearnerNode,
        MemberChange::Promote(_) | MemberChange::Salvage(_) => ConfChangeType::AddNode,
        MemberChange::Remove(_) => ConfChangeType::RemoveNode,
    };
    conf_change(kind, change.replica())
}

/// The last entry that a replica has acknowledged to this leader.
pub(super) fn matched(node: &RawNode<GroupLog>, replica: ReplicaId) -> u64 {
    let progress = node.raft.prs().get(replica.get());
    progress.map_or(0, |progress| progress.matched)
}

/// An applied membership change whose commit is not durable here yet.
#[derive(Clone, Copy)]
struct PendingRevision {
    /// The log record whose hard state marks the change as committed.
    record: Ticket,
    revision: LogIndex,
}

/// A group's members, and the changes of them that are in progress.
pub(crate) struct Members {
    applied: Membership,
    has_changed: bool,
    /// The last membership change that a restart would find committed, from this disk alone.
    durable_revision: LogIndex,
    /// A later membership change, whose commit is being written to the disk.
    pending_revision: Option<PendingRevision>,
    /// The addresses of senders that became members in a part of the log that is not applied here.
    strangers: BTreeMap<ReplicaId, DiskId>,
    /// The removal that is to follow a promotion in progress.
    swap: Option<swap::Swap>,
}

impl Members {
    pub(super) const fn new(recovered: Membership) -> Self {
        Self {
            durable_revision: recovered.revision,
            applied: recovered,
            has_changed: false,
            pending_revision: None,
            strangers: BTreeMap::new(),
            swap: None,
        }
    }

    /// The membership as of the last applied entry.
    pub(crate) const fn applied(&self) -> &Membership {
        &self.applied
    }

    pub(super) const fn durable_revision(&self) -> LogIndex {
        self.durable_revision
    }

    /// Whether a change is applied but not yet durable.
    pub(super) const fn is_persisting(&self) -> bool {
        self.pending_revision.is_some()
    }

    /// Adopts the membership of a state transfer, which becomes durable with the log record `record`.
    pub(super) fn install(&mut self, members: Membership, record: Ticket) {
        let revision: LogIndex = members.revision;
        (self.applied, self.has_changed) = (members, true);
        if revision > self.durable_revision {
            self.pending_revision = Some(PendingRevision { record, revision });
        }
    }

    /// Advances the durable membership revision, now that the log records up to `durable` are on the disk.
    pub(super) fn note_durable(&mut self, durable: Ticket) {
        if let Some(pending) = self.pending_revision.take_if(|pending| pending.record <= durable) {
            self.durable_revision = pending.revision;
        }
    }

    /// The disk that messages to a replica are sent to.
    pub(super) fn address(&self, replica: ReplicaId) -> Option<DiskId> {
        self.applied
            .member(replica)
            .map(|member| member.disk)
            .or_else(|| self.strangers.get(&replica).copied())
    }

    /// The replica of this group on a disk, if one is known.
    pub(crate) fn replica_on(&self, disk: DiskId) -> Option<ReplicaId> {
        let stranger = || Some(*self.strangers.iter().find(|(_, own)| **own == disk)?.0);
        self.applied.on_disk(disk).map(|own| own.replica).or_else(stranger)
    }

    /// Whether the membership has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(super) fn voters_except(&self, own: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        let voters = self.applied.voters.iter().map(|member| member.replica);
        voters.filter(move |replica| *replica != own)
    }

    pub(super) fn data_followers(&self, leader: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        let members = self.applied.all();
        let others = members.filter(move |member| !member.is_witness() && member.replica != leader);
        others.map(|member| member.replica)
    }
}

impl Group {
    pub(super) fn member(&self, replica: ReplicaId) -> Option<&Member> {
        self.members.applied.member(replica)
    }

    /// The disk that messages to a replica are sent to.
    pub(super) fn address(&self, replica: ReplicaId) -> Option<DiskId> {
        self.members.address(replica)
    }

    /// Whether to accept a message of `replica` from `disk`. It must be a member on its own disk, or a replica that may
    /// have joined in a part of the log that is not applied here.
    pub(super) fn hears(&mut self, replica: ReplicaId, disk: DiskId) -> bool {
        if self.salvaging.is_persisting() || self.donor.is_fenced() {
            return false;
        }
        if let Some(member) = self.member(replica) {
            return member.disk == disk;
        }
        let last: ReplicaId = self.members.applied.replica_last;
        if replica <= last && self.replica <= last {
            return false;
        }
        if self.members.strangers.len() >= STRANGERS_MAX && !self.members.strangers.contains_key(&replica) {
            self.members.strangers.pop_first();
        }
        self.members.strangers.insert(replica, disk);
        true
    }

    /// Writes a hard state after a membership change is applied, so that a restart finds the change committed.
    pub(super) fn persist_revision(&mut self, context: &mut DiskContext) {
        let revision = self.members.applied.revision;
        let pending = self.members.pending_revision.map(|pending| pending.revision);
        if revision > self.members.durable_revision.max(pending.unwrap_or_default()) {
            let record = self.push_hard_state(context);
            self.members.pending_revision = Some(PendingRevision { record, revision });
        }
    }

    /// All voters except this replica.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.voters_except(self.replica)
    }

    /// Proposes a membership change for a command, if this leader may.
    pub(super) fn change_members(&mut self, context: &mut DiskContext, id: CommandId, change: &MemberChange) {
        if let MemberChange::Salvage(salvage) = change {
            return self.salvage(context, id, *salvage);
        }
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        match self.propose_change(context, change) {
            Ok(Effect::Changes) => _ = self.note_proposal(context, origin, 0, None),
            Ok(Effect::Nothing) => context.end_command(id, Ok(CommandReply::Done)),
            Err(reason) => context.refuse(id, reason),
        }
    }

    /// Starts to promote one member and remove another, or does the removal if the promotion has happened already.
    pub(super) fn swap_member(
        &mut self,
        context: &mut DiskContext,
        id: CommandId,
        promote: ReplicaId,
        remove: ReplicaId,
    ) {
        if !self.may_propose(context, Origin::Command(id)) {
            return;
        }
        if let Err(reason) = self.check_swap(context, promote, remove) {
            return context.refuse(id, reason);
        }
        if self.members.applied.is_voter(promote) {
            return self.change_members(context, id, &MemberChange::Remove(remove));
        }
        let before: usize = self.proposals.len();
        self.change_members(context, id, &MemberChange::Promote(promote));
        if self.proposals.len() > before {
            self.members.begin_swap(id, remove);
        }
    }

    /// Checks, before the promotion of a swap, that its removal would be possible afterwards.
    fn check_swap(
        &mut self,
        context: &mut DiskContext,
        promote: ReplicaId,
        remove: ReplicaId,
    ) -> Result<(), ChangeRefusal> {
        if promote == remove {
            return Err(ChangeRefusal::SwapWithItself(promote));
        }
        if remove != self.replica {
            self.members.applied.check(&MemberChange::Remove(remove))?;
            return Ok(());
        }
        // The only voter has nobody to hand over to before the promotion.
        if self.members.applied.voters.len() == 1 || self.members.applied.is_voter(promote) {
            return Ok(());
        }
        self.members.applied.check(&MemberChange::Promote(promote))?;
        self.check_caught_up(context, promote)?;
        self.check_compared(context, &MemberChange::Remove(remove))?;
        Err(self.hand_over(context))
    }

    /// Makes this replica the only member ([`super::salvage`]). Idempotent. Replies when that is durable and applied.
    fn salvage(&mut self, context: &mut DiskContext, id: CommandId, salvage: Salvage) {
        let (group, replica, generation) = (self.spec.group, self.replica, self.members.applied.generation());
        let survivor = Survivor {
            spec: &self.spec,
            replica,
            generation,
            is_witness: self.map.is_witness(),
            catch_up: &self.catch_up,
        };
        if let Some(reason) = self.salvaging.refuse(context, id, &salvage, &survivor) {
            return context.refuse(id, reason);
        }
        self.donor.lift_fence();
        if generation == salvage.generation {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        if self.map.transfer().is_some() {
            // Roll the state transfer back first, so that recovery never has to do that before it can apply the entry.
            self.transfers().abandon_transfer(context);
            if !self.salvaging.await_rollback(id) {
                let reason = format!("replica {replica} is rolling an unfinished rebuild back: ask again");
                return context.refuse(id, reason);
            }
            let change = MemberChange::Salvage(salvage);
            let again = Postponed::Command(id, Command::ChangeMembers { group, change });
            return context.postpone(again, group, Vec::new());
        }
        let message: Message = self.salvaging.begin(context, id, &self.node.raft, salvage);
        tracing::warn!(%group, last = message.index, generation = salvage.generation, "salvaging: this replica goes on alone");
        self.step_raft(message);
        self.step_down();
    }

    /// Once a salvage's entry is applied, the survivor elects itself.
    pub(super) fn finish_salvage(&mut self, context: &mut DiskContext) {
        let applied: u64 = self.applied.index();
        if let Some(id) = self.salvaging.take_finished(&self.node.raft.raft_log, applied) {
            self.campaign(context);
            context.end_command(id, Ok(CommandReply::Done));
        }
    }

    /// Checks and proposes a membership change, unless it would have no effect. The caller registers any waiter.
    pub(super) fn propose_change(
        &mut self,
        context: &mut DiskContext,
        change: &MemberChange,
    ) -> Result<Effect, ChangeRefusal> {
        if !self.leads_with_all_applied() {
            return Err(ChangeRefusal::NewLeader);
        }
        if self.node.raft.has_pending_conf() {
            return Err(ChangeRefusal::OtherChange);
        }
        if self.members.applied.check(change)? == Effect::Nothing {
            return Ok(Effect::Nothing);
        }
        self.check_compared(context, change)?;
        self.check_live(context, change)?;
        self.witnessing
            .check_mirrored(context, &self.node, &self.members.applied, change)?;
        let header = EntryHeader::Members { change: *change }.encode().to_vec();
        if let Err(error) = self.node.propose_conf_change(header, conf_change_of(change)) {
            tracing::debug!(group = %self.spec.group, %error, "change of members dropped");
            return Err(ChangeRefusal::Busy);
        }
        Ok(Effect::Changes)
    }

    /// Checks that the group could still commit after the change, with the members that are reachable now.
    fn check_live(&mut self, context: &mut DiskContext, change: &MemberChange) -> Result<(), ChangeRefusal> {
        match *change {
            MemberChange::AddLearner(_) | MemberChange::Salvage(_) => Ok(()),
            MemberChange::Promote(replica) => self.check_caught_up(context, replica),
            MemberChange::Remove(replica) | MemberChange::Demote(replica) if replica == self.replica => {
                Err(self.hand_over(context))
            }
            MemberChange::Remove(replica) | MemberChange::Demote(replica) => {
                let left = self.members.applied.voters.iter().map(|member| member.replica);
                let left: Vec<ReplicaId> = left.filter(|voter| *voter != replica).collect();
                let silent = Vec::from_iter(left.iter().copied().filter(|voter| !self.is_live(context, *voter)));
                if left.len() - silent.len() > left.len() / 2 {
                    return self.check_answered_since_asked(context, replica, &left);
                }
                let left: usize = left.len();
                Err(ChangeRefusal::NoQuorum { replica, left, silent })
            }
        }
    }

    /// Whether a quorum of the voters that are `left` without `replica` was alive after its removal was first asked for.
    fn check_answered_since_asked(
        &mut self,
        context: &DiskContext,
        replica: ReplicaId,
        left: &[ReplicaId],
    ) -> Result<(), ChangeRefusal> {
        if !left.len().is_multiple_of(2) || !self.members.applied.is_voter(replica) || !self.is_live(context, replica) {
            return Ok(());
        }
        let asked_at: Timestamp = self.lease.probe_for(replica, context.now);
        let has_answered = |voter: &&ReplicaId| {
            **voter == self.replica || self.lease.last_answer(self.term(), **voter) >= Some(asked_at)
        };
        if left.iter().filter(has_answered).count() > left.len() / 2 {
            return Ok(());
        }
        Err(ChangeRefusal::Probing(replica))
    }

    pub(super) fn check_caught_up(&self, context: &DiskContext, replica: ReplicaId) -> Result<(), ChangeRefusal> {
        if !self.is_live(context, replica) {
            return Err(ChangeRefusal::Unreachable(replica));
        }
        let matched = self.matched(replica);
        let last = self.node.raft.raft_log.last_index();
        // However small its lag, the replica may be stuck at an entry whose payload the leader is trying to repair.
        let changed_at: u64 =
            self.members.applied.revision.get() - first_revision(self.members.applied.generation()).get();
        if !self.is_close(replica) || matched < changed_at {
            return Err(ChangeRefusal::Lagging(replica, matched, last));
        }
        Ok(())
    }

    pub(super) fn matched(&self, replica: ReplicaId) -> u64 {
        matched(&self.node, replica)
    }

    /// Whether a member is responding, and its disk is not stalled.
    pub(super) fn is_live(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        if self.is_hibernating() {
            return self.beats_for(context, replica);
        }
        self.answers_in_time(context, replica) && !self.succession.is_stalled(replica)
    }

    /// Whether a member has answered within an election timeout, or as soon as a congested link allows.
    pub(super) fn answers_in_time(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        replica == self.replica
            || self
                .lease
                .last_answer(self.term(), replica)
                .max(self.answered_before_waking(replica))
                .is_some_and(|stamp| self.members.is_recent(context, replica, stamp))
            || self.awaits_first_answer(context, replica)
    }

    /// Voters that have not answered within an election timeout, as the leader sees it.
    pub(super) fn silent(&self, context: &DiskContext) -> Vec<ReplicaId> {
        let others = self.other_voters().filter(|_| self.is_leader());
        others.filter(|voter| !self.is_live(context, *voter)).collect()
    }

    /// Transfers leadership instead of removing the leader, which followers would only notice by an election timeout.
    pub(super) fn hand_over(&mut self, context: &mut DiskContext) -> ChangeRefusal {
        let own = self.replica;
        match self.successor(context) {
            Some(successor) if self.transfer(context, successor) => ChangeRefusal::HandsOver(own, successor),
            _ => ChangeRefusal::NoSuccessor(own),
        }
    }

    /// Applies a change, here and in raft-rs. Returns whether it had an effect.
    pub(super) fn apply_members(&mut self, context: &mut DiskContext, index: u64, change: &MemberChange) -> bool {
        let before: Vec<ReplicaId> = self.members.applied.all().map(|member| member.replica).collect();
        self.advance_mirrored(context);
        if !self.members.applied.apply(LogIndex(index), change) {
            tracing::warn!(group = %self.spec.group, index, ?change, "a change of members has no effect");
            return false;
        }
        if self.is_leader() {
            self.witnessing.settle(context, &self.members, &self.node.raft.raft_log);
            if matches!(change, MemberChange::Demote(_)) {
                // The next offer has to show the replica as a learner.
                self.transfers().drop_mark();
            }
        }
        let mut counted = self.node.apply_conf_change(&conf_change_of(change));
        if let MemberChange::Salvage(_) = change {
            for fenced in before.into_iter().filter(|former| *former != change.replica()) {
                counted = self
                    .node
                    .apply_conf_change(&conf_change(ConfChangeType::RemoveNode, fenced));
            }
        }
        let mut counted = counted.map_or_else(|_| Vec::new(), |conf_state| conf_state.voters);
        let mut voters: Vec<u64> = self
            .members
            .applied
            .voters
            .iter()
            .map(|member| member.replica.get())
            .collect();
        counted.sort_unstable();
        voters.sort_unstable();
        assert_eq!(counted, voters, "raft-rs counts the voters that the log names");
        let replica = change.replica();
        self.members
            .strangers
            .retain(|stranger, _| *stranger > self.members.applied.replica_last);
        if self.member(replica).is_none() {
            self.forget_followers(context, Some(replica));
            self.follower_space.forget(replica);
        }
        if self.is_leader() && !self.members.applied.is_voter(self.replica) {
            self.step_down();
        }
        self.members.has_changed = true;
        tracing::info!(group = %self.spec.group, index, ?change, voters = ?self.members.applied.voters, "members changed");
        true
    }

    /// Whether a member has had no time yet to answer this leader over a congested link.
    #[cold]
    fn awaits_first_answer(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.address(replica).is_some_and(|disk| context.is_congested(disk))
            && self.members.is_recent(
                context,
                replica,
                self.catch_up.leading_since().max(self.hibernation.woke_at()),
            )
    }
}

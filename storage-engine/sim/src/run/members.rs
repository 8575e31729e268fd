//! The control plane's part in membership changes: replaces a volume's replicas one at a time, through any leader and under faults.
//!
//! The members that clients know ([`ScenarioRun::members`]) change once the new replica is a voter. Under the
//! [planner](super::planner), it replaces replicas instead.

use std::collections::BTreeSet;

use cairn_api::ids::ReplicaId;
use cairn_core::event::{Command, CommandError, CommandReply, GroupStatus, Member, MemberChange};
use cairn_core::membership::Membership;

use crate::cluster::{MILLISECOND, SECOND, disk_id, node_id};
use crate::scenario::Kind;

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::{ANSWERS_WITHIN, GivenCommand};

/// Entries that a learner may be behind when its predecessor goes.
const BEHIND_MAX: u64 = 32;

/// What comes next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// An earlier replica on the new node is back, because its drop was not durable before a crash.
    DropStale,
    Create,
    Add,
    CatchUp,
    Remove,
    Promote,
    /// Both of these, the other way round.
    Swap,
    /// The removed replica is dropped as soon as a majority knows that it is none any more.
    Retire,
}

/// A replica on its way out and its successor.
#[derive(Debug)]
pub(super) struct Replacement {
    old: Member,
    new: Member,
    old_node: usize,
    new_node: usize,
    /// The new one is promoted before the old one goes: as a control plane does it with one that is alive, and must with the
    /// only one.
    promotes_first: bool,
    step: Step,
    asked: Option<GivenCommand>,
    /// Voters that have settled the removal.
    aware: BTreeSet<usize>,
    /// The members after it.
    present: Option<Membership>,
    /// The last answer that was none.
    refusal: String,
}

impl ScenarioRun<'_> {
    /// The nodes that hold a volume's replicas.
    pub(super) fn members(&self, volume: usize) -> Vec<usize> {
        let members = self.volumes[volume].load.spec.members.iter();
        members.map(|member| self.cluster.number_of(member.disk)).collect()
    }

    /// Copies on disks that have lied are not expected to be there.
    pub(super) fn count_liars(&mut self) {
        for volume in 0..self.volumes.len() {
            let liars = self
                .members(volume)
                .into_iter()
                .filter(|node| self.liars.contains(node));
            self.volumes[volume].load.liars = liars.count();
        }
    }

    /// A disk is gone for good: what was on it is replaced sooner or later.
    pub(super) fn lose(&mut self, node: usize) {
        self.lost.insert(node);
        for volume in 0..self.volumes.len() {
            if self.members(volume).contains(&node) {
                let at = self.cluster.now + self.rng.between(100 * MILLISECOND, 8 * SECOND);
                self.agenda.plan(at, Act::Replace { volume, node });
            }
        }
    }

    /// Begins to replace a volume's replica on a node, or one that is damaged, by one on `to` or the next node that has
    /// none.
    pub(super) fn replace(&mut self, volume: usize, node: usize, to: usize) -> Option<()> {
        let members = self.members(volume);
        let damaged = members.iter().copied().find(|member| self.atlas.is_damaged(*member));
        let old_node = damaged.or_else(|| members.contains(&node).then_some(node))?;
        // A clone reads through the replicas of its source until it is whole, so that these stay where they are.
        if self.volumes[volume].replacement.is_some() || self.is_pinned(volume) || self.scenario.planner.is_some() {
            return None;
        }
        let nodes = self.nodes();
        let new_node = (0..nodes)
            .map(|step| (to + step) % nodes)
            .find(|node| !members.contains(node) && !self.lost.contains(node) && !self.atlas.is_damaged(*node))?;
        if !self.atlas.begin_replacement(volume, old_node, new_node) {
            return None;
        }
        let promotes_first = members.len() == 1 || (!self.lost.contains(&old_node) && self.rng.chance(50));
        let own = &mut self.volumes[volume];
        own.replica_last += 1;
        let old = *own
            .load
            .spec
            .members
            .iter()
            .find(|member| member.disk == disk_id(old_node))?;
        let new = Member {
            kind: old.kind,
            ..Member::data(ReplicaId(own.replica_last), node_id(new_node), disk_id(new_node))
        };
        self.cluster.trace.say(
            self.cluster.now,
            format_args!(
                "=== replica {} of volume {volume} on n{new_node} is to replace {} on n{old_node}",
                new.replica, old.replica
            ),
        );
        self.volumes[volume].replacement = Some(Replacement {
            old,
            new,
            old_node,
            new_node,
            promotes_first,
            step: Step::Create,
            asked: None,
            aware: BTreeSet::new(),
            present: None,
            refusal: String::new(),
        });
        self.agenda.plan(self.cluster.now, Act::Administer(volume));
        Some(())
    }

    /// Takes the replacement of a replica a step further, if that is possible now.
    pub(super) fn administer(&mut self, volume: usize) {
        let Some(mut change) = self.volumes[volume].replacement.take() else {
            return;
        };
        let is_waiting = self.handle_answer(volume, &mut change);
        let is_over = change.step == Step::Retire && self.lost.contains(&change.old_node);
        if is_over || change.step == Step::Retire && change.asked.is_none() && self.is_dropped(volume, &change) {
            self.count(Kind::Replace);
            self.tell_members(volume, change.present);
            return;
        }
        if !is_waiting && let Some((node, command)) = self.next_command(volume, &change) {
            change.asked = Some(self.ask_node(node, command));
        }
        self.volumes[volume].replacement = Some(change);
        self.within_ms(150, Act::Administer(volume));
    }

    /// Gateways that asked none of those who stay meanwhile know only replicas that are gone: the control plane tells them.
    fn tell_members(&mut self, volume: usize, present: Option<Membership>) {
        let Some(present) = present else { return };
        for node in 0..self.nodes() {
            if self.cluster.nodes[node].recovered.is_some() {
                let command = Command::UpdateMembers {
                    group: self.group_of(volume),
                    revision: present.revision,
                    voters: present.voters.clone(),
                };
                self.cluster.start_command(node, command);
            }
        }
    }

    fn is_dropped(&self, volume: usize, change: &Replacement) -> bool {
        let node = &self.cluster.nodes[change.old_node];
        let core = node.core.as_ref().filter(|_| node.recovered.is_some());
        core.is_some_and(|core| core.map(self.group_of(volume)).is_none())
    }

    /// Takes the answer that has come; true while one is waited for.
    fn handle_answer(&mut self, volume: usize, change: &mut Replacement) -> bool {
        let Some(node) = change.asked.as_ref().map(|asked| asked.node) else {
            return false;
        };
        let Some(answer) = self.take_answer(&mut change.asked, ANSWERS_WITHIN) else {
            return change.asked.is_some();
        };
        match answer {
            Ok(reply) => self.on_answer(volume, change, node, reply),
            Err(CommandError::UnknownGroup(_)) if change.step == Step::Retire => {}
            Err(CommandError::Refused(reason))
                if change.step == Step::Create && reason.contains("drop that before") =>
            {
                change.step = Step::DropStale;
            }
            Err(CommandError::UnknownGroup(_)) if change.step == Step::DropStale => change.step = Step::Create,
            Err(error) => change.refusal = format!("{:?}: {error}", change.step),
        }
        false
    }

    fn on_answer(&mut self, volume: usize, change: &mut Replacement, node: usize, reply: CommandReply) {
        let (promotes_first, group) = (change.promotes_first, self.group_of(volume));
        let status = |reply: CommandReply| -> Option<GroupStatus> {
            let CommandReply::Groups(groups) = reply else {
                return None;
            };
            groups.into_iter().find(|status| status.spec.group == group)
        };
        change.step = match change.step {
            Step::DropStale => Step::Create,
            Step::Create => Step::Add,
            Step::Add => Step::CatchUp,
            Step::CatchUp => {
                let has_caught_up = status(reply).is_some_and(|status| {
                    let new = status
                        .matched
                        .iter()
                        .find(|(replica, _)| *replica == change.new.replica);
                    new.is_some_and(|(_, matched)| matched.get() + BEHIND_MAX >= status.last.get())
                });
                match has_caught_up {
                    false => Step::CatchUp,
                    true if promotes_first => Step::Swap,
                    true => Step::Remove,
                }
            }
            Step::Remove => Step::Promote,
            Step::Promote | Step::Swap => {
                self.replaced(volume, change);
                Step::Retire
            }
            Step::Retire => {
                let is_aware = |status: &GroupStatus| {
                    let members = &status.membership;
                    members.was_removed(change.old.replica) && status.durable_revision >= members.revision
                };
                if let Some(status) = status(reply).filter(is_aware) {
                    change.aware.insert(node);
                    change.present = Some(status.membership);
                }
                Step::Retire
            }
        };
    }

    /// The new replica is a voter and the old one is none.
    fn replaced(&mut self, volume: usize, change: &Replacement) {
        let members = &mut self.volumes[volume].load.spec.members;
        members.retain(|member| *member != change.old);
        members.push(change.new);
        self.atlas.end_replacement(volume);
        self.count_liars();
        self.cluster.trace.say(
            self.cluster.now,
            format_args!(
                "=== volume {volume}: replica {} has replaced {}",
                change.new.replica, change.old.replica
            ),
        );
    }

    /// What is to be asked next, of whom; `None` if nobody can be asked now.
    fn next_command(&mut self, volume: usize, change: &Replacement) -> Option<(usize, Command)> {
        let group = self.group_of(volume);
        let recovered = |run: &Self, node: usize| run.cluster.nodes[node].recovered.is_some();
        let creation = || Command::CreateGroup {
            spec: self.volumes[volume].created.clone(),
            replica: change.new.replica,
        };
        let has_replica = |core: &cairn_core::Core| core.map(group).is_some();
        if !self.cluster.nodes[change.new_node]
            .core
            .as_ref()
            .is_some_and(has_replica)
            && !matches!(change.step, Step::DropStale | Step::Retire)
        {
            // What was asked for may have been lost with the power.
            return recovered(self, change.new_node).then(|| (change.new_node, creation()));
        }
        let to_leader = |run: &mut Self, command| Some((run.some_leader(group)?, command));
        let change_by = |change| Command::ChangeMembers { group, change };
        match change.step {
            Step::DropStale => recovered(self, change.new_node).then_some((change.new_node, Command::DropGroup(group))),
            Step::Create => Some((change.new_node, creation())),
            Step::Add => to_leader(self, change_by(MemberChange::AddLearner(change.new))),
            Step::CatchUp => to_leader(self, Command::Inspect),
            Step::Remove => to_leader(self, change_by(MemberChange::Remove(change.old.replica))),
            Step::Swap => {
                let (promote, remove): (ReplicaId, ReplicaId) = (change.new.replica, change.old.replica);
                to_leader(self, Command::SwapMember { group, promote, remove })
            }
            Step::Promote => to_leader(self, change_by(MemberChange::Promote(change.new.replica))),
            Step::Retire => {
                let members = self.members(volume);
                let unaware: Vec<usize> = members
                    .iter()
                    .copied()
                    .filter(|node| !change.aware.contains(node) && recovered(self, *node))
                    .collect();
                if change.aware.len() > members.len() / 2 {
                    let old = change.old_node;
                    return recovered(self, old).then_some((old, Command::DropGroup(group)));
                }
                let at = self.rng.pick(unaware.len().max(1));
                Some((*unaware.get(at)?, Command::Inspect))
            }
        }
    }
}

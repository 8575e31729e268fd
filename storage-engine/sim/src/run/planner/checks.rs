//! The control plane's safety and liveness checks. They rely on the real state of cores and machines, not on the catalogue's view of it.

use std::collections::BTreeSet;

use cairn_api::ids::{GroupId, NodeId, ReplicaId};
use cairn_catalogue::names::DEFAULT_POOL;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::shape::Shape;
use cairn_catalogue::{Catalogue, Group};
use cairn_core::event::{Command, GroupStatus, Member, RebuildLimit};

use super::TICKS_PER_S;
use crate::cluster::{disk_id, node_id};
use crate::run::ScenarioRun;

/// How long a cluster may take to become whole after the last event.
const HEALING_S_MAX: u64 = 400;
/// For the end of that time the limit on rebuilds is lifted. Clients may write faster than it allows, and a limit slows no client.
const UNLIMITED_S: u64 = 100;

impl ScenarioRun<'_> {
    /// What the replica says that knows the newest members of a group.
    fn newest(&self, group: GroupId) -> Option<&GroupStatus> {
        let statuses = self
            .plane
            .machines
            .iter()
            .filter_map(|machine| machine.engine.as_ref()?.groups.get(&group));
        statuses.max_by_key(|status| status.membership.revision)
    }

    /// Whether a node's disk serves, and its links to the leader work.
    fn is_there(&self, leader: usize, node: usize) -> bool {
        self.is_connected(leader, node) && self.reach(node, node).is_some_and(|engine| engine.space.is_some())
    }

    pub(super) fn note_absences(&mut self) {
        let leader: Option<usize> = self.leader();
        for node in 0..self.nodes() {
            if leader.is_none_or(|leader| !self.is_there(leader, node))
                || self.cuts.keys().any(|(from, to)| [from, to].contains(&&node))
            {
                self.plane.machines[node].absent_at = self.plane.tick;
            }
        }
    }

    pub(super) fn note_memberships(&mut self) {
        let engines = self.plane.machines.iter().filter_map(|machine| machine.engine.as_ref());
        for (group, status) in engines.flat_map(|engine| &engine.groups) {
            if self
                .plane
                .memberships
                .get(group)
                .is_none_or(|known| known.revision < status.membership.revision)
            {
                self.plane.memberships.insert(*group, status.membership.clone());
            }
        }
    }

    /// No number means two things, whichever meta group has given it, and no disk is taken out with a voter on it.
    pub(super) fn check_catalogue(&mut self, catalogue: &Catalogue) {
        for volume in catalogue.volumes.values() {
            let (group, own): (GroupId, Vec<Member>) = (volume.group, volume.spec().members);
            let known: &Vec<Member> = self.plane.founders.entry(group).or_insert_with(|| own.clone());
            assert!(*known == own, "[history] two volumes have the number {group}");
        }
        for group in catalogue.groups() {
            for member in group.all() {
                let known: &(GroupId, Member) =
                    self.plane.replicas.entry(member.replica).or_insert((group.id, *member));
                // A new replica that only its disk knows of cannot tell its kind.
                assert!(
                    (known.0, known.1.node, known.1.disk) == (group.id, member.node, member.disk),
                    "[history] two replicas have the number {}",
                    member.replica
                );
            }
            // A lost meta group may have put one there.
            let known = self.plane.memberships.get(&group.id).filter(|_| !self.plane.is_struck);
            if let Some(voter) = known
                .iter()
                .flat_map(|known| &known.voters)
                .find(|voter| catalogue.is_taken_out(voter.disk))
            {
                panic!(
                    "[durable] a disk is taken out with voter {} of group {}",
                    voter.replica, group.id
                );
            }
        }
    }

    /// No voter is dropped, unless somebody has deleted its volume. So a volume always keeps the replicas that have all its data.
    pub(super) fn check_drop(&self, node: usize, group: GroupId, replica: ReplicaId) {
        let votes: bool = self
            .plane
            .memberships
            .get(&group)
            .is_some_and(|known| known.is_voter(replica));
        assert!(
            !votes || group == GroupId::META || self.plane.deleted.contains(&group),
            "[durable] node {node} drops voter {replica} of volume {group}, which nobody has deleted"
        );
    }

    /// A disk is declared lost only if it was away, and not together with many others.
    pub(super) fn check_loss(&self, leader: usize, node: usize, seen: &Observation) {
        let catalogue = self.catalogue();
        if catalogue.is_lost_or_replaced(disk_id(node)) || catalogue.nodes[&node_id(node)].drain.retires() {
            return;
        }
        let has_watchers: bool = seen
            .verdicts
            .get(&node_id(node))
            .is_some_and(|verdict| verdict.watchers > 1);
        let was_away = self.plane.tick < self.plane.machines[node].absent_at + 6 * TICKS_PER_S;
        assert!(
            was_away || !has_watchers,
            "[disk] node {node} is given up although it serves"
        );
        let expected = catalogue
            .present_nodes()
            .filter(|record| !record.drain.is_permitted && !catalogue.is_taken_out(disk_id(self.number(record.id))));
        let silent: usize = expected
            .filter(|record| self.reach(leader, self.number(record.id)).is_none())
            .count();
        let is_outage = silent > 1 && silent * 4 > catalogue.nodes.len() && self.reach(leader, node).is_none();
        assert!(
            !is_outage,
            "[disk] node {node} is given up while {silent} nodes are silent"
        );
    }

    /// Without all who were told that they may stop, every group with a voter on this node has a majority.
    pub(super) fn check_permit(&self, leader: usize, node: usize, seen: &Observation) {
        let may_stop = |other: usize| {
            self.plane
                .drains
                .get(&other)
                .is_some_and(|drain| drain.is_granted && self.plane.tick < drain.until)
        };
        for group in self.catalogue().groups() {
            let Some(status) = self
                .newest(group.id)
                .filter(|status| status.membership.revision >= group.changes.revision)
            else {
                continue;
            };
            let voters: Vec<usize> = status
                .membership
                .voters
                .iter()
                .map(|voter| self.number(voter.node))
                .collect();
            if voters.contains(&node) {
                assert!(
                    !self.plane.drains[&node].retires,
                    "[durable] node {node} retires with a voter of group {}",
                    group.id
                );
                let left: usize = voters
                    .iter()
                    .filter(|voter| self.is_there(leader, **voter) && !may_stop(**voter))
                    .count();
                assert!(
                    left * 2 > voters.len() || !seen.serves(disk_id(node)),
                    "[liveness] node {node} may stop, which leaves group {} {left} of {voters:?}",
                    group.id
                );
            }
        }
    }

    /// A volume has its stored pool and count, the meta group the size that the living machines allow, and each as many zones as it can.
    fn keeps_promises(&self, group: &Group<'_>, has_donors: bool) -> bool {
        let catalogue = self.catalogue();
        let pool: Option<&str> = group.volume.map(|volume| catalogue.pool_of(volume));
        let takes =
            |node: &usize| !catalogue.is_taken_out(disk_id(*node)) && pool.is_none_or(|pool| pool == self.pool(*node));
        let living: Vec<usize> = self.present().into_iter().filter(takes).collect();
        let count: Option<u32> = match group.volume {
            Some(volume) => volume.policy.replicas.filter(|_| volume.policy.settled_pool.is_some()),
            None => Some(if living.len() >= 5 { 5 } else { 3 }),
        };
        let zones: BTreeSet<usize> = living.iter().map(|node| node % self.plane.zones).collect();
        let own: BTreeSet<usize> = group
            .members
            .iter()
            .map(|member| self.number(member.node) % self.plane.zones)
            .collect();
        // The balance leaves the leader of a volume in use where it is, but can always move the replica that shares its zone.
        // It evicts no former replica that may have the last copy of a block.
        let is_spread: bool = has_donors || own.len() == zones.len().min(group.members.len());
        let is_placed: bool = group
            .members
            .iter()
            .all(|member| living.contains(&self.number(member.node)));
        let wanted: Option<Shape> = count.map(|count| Shape::wanted(count as usize));
        wanted == Some(Shape::of(&group.members)) && is_spread && is_placed
            // A volume that was found on the disks belongs in their pool, however small that is.
            || wanted.is_some_and(|shape| shape.members() > living.len()) && pool != Some(DEFAULT_POOL)
    }

    fn flaw_of(&self, group: &Group<'_>) -> Option<String> {
        let numbers = |members: &[Member]| {
            members
                .iter()
                .map(|member| member.replica)
                .collect::<BTreeSet<ReplicaId>>()
        };
        let real = self
            .newest(group.id)
            .map(|status| (numbers(&status.membership.voters), numbers(&status.membership.learners)));
        let engines = self.plane.machines.iter().filter_map(|machine| machine.engine.as_ref());
        let stored: BTreeSet<ReplicaId> = engines
            .filter_map(|engine| Some(engine.groups.get(&group.id)?.replica))
            .collect();
        let nodes: BTreeSet<NodeId> = group.members.iter().map(|member| member.node).collect();
        let planned: BTreeSet<ReplicaId> = numbers(&group.members);
        // Former replicas stay while they may have the last copy of a block.
        let is_stored: bool = stored == planned || (!self.corrupted.is_empty() && stored.is_superset(&planned));
        let is_whole = is_stored && nodes.len() == planned.len() && real == Some((planned.clone(), BTreeSet::new()));
        let is_counted: bool = self.keeps_promises(group, stored != planned);
        (!is_whole || !is_counted || group.changes.is_under_way()).then(|| {
            format!(
                "group {} should have {planned:?}; it has {real:?}, disks have {stored:?}; {:?} {:?}",
                group.id, group.changes.moves, group.changes.departing
            )
        })
    }

    /// What keeps the cluster from being whole and at rest.
    fn flaw(&mut self) -> Option<String> {
        let catalogue = self.catalogue();
        let Some(leader) = self.leader() else {
            return Some("the meta group has no leader".to_owned());
        };
        let findings = self.planner(leader).findings().clone();
        if let Some(flaw) = catalogue.groups().find_map(|group| self.flaw_of(&group)) {
            return Some(format!("{flaw}; {findings:?}"));
        }
        for (node, machine) in self.plane.machines.iter().enumerate() {
            let is_known = catalogue.nodes.contains_key(&node_id(node));
            let is_wrong: bool =
                is_known == self.lost.contains(&node) || is_known && catalogue.is_lost_or_replaced(disk_id(node));
            // A disk's removal waits for a former replica that may have the last copy of a block.
            let is_donor: bool = !self.corrupted.is_empty() && catalogue.removed_from(disk_id(node)).next().is_some();
            if is_wrong && !catalogue.is_taken_out(disk_id(node)) || catalogue.is_leaving(disk_id(node)) && !is_donor {
                return Some(format!("the catalogue is wrong about node {node}"));
            }
            if machine
                .engine
                .as_ref()
                .is_some_and(|engine| engine.space.is_some() && engine.view.generation() != catalogue.generation())
            {
                return Some(format!("node {node} has not learnt of the salvage"));
            }
            // A volume that only a lost meta group knew stays on the disks.
            let is_unlisted = |group: GroupId| {
                self.plane.is_struck && !catalogue.volumes.contains_key(&group) && !catalogue.is_forgotten(group)
            };
            if let Some(group) = machine
                .engine
                .iter()
                .flat_map(|engine| engine.groups.keys())
                .find(|group| catalogue.group(**group).is_none() && !is_unlisted(**group))
            {
                return Some(format!("node {node} keeps a replica of the deleted group {group}"));
            }
        }
        let is_over = findings.is_at_rest && self.plane.sequels.is_empty() && self.plane.drains.is_empty();
        (!is_over).then(|| format!("it does not come to rest: {findings:?}, {:?}", self.plane.drains))
    }

    /// Nobody helps, except after a disaster. The engines then rest.
    pub(in crate::run) fn become_whole(&mut self) {
        self.plane.is_ticking = self.scenario.planner.is_some();
        // The planner may have been at rest only because it had not seen the last event yet.
        for _ in (0..2).filter(|_| self.scenario.planner.is_some()) {
            self.await_whole();
        }
        self.plane.is_ticking = false;
    }

    fn await_whole(&mut self) {
        let end: u64 = self.plane.tick + HEALING_S_MAX * TICKS_PER_S;
        self.pass(3 * TICKS_PER_S);
        while let Some(flaw) = self.flaw() {
            assert!(self.plane.tick < end, "[liveness] {flaw}");
            if self.plane.is_struck {
                self.clear_up();
            }
            if end - self.plane.tick < UNLIMITED_S * TICKS_PER_S {
                self.lift_rebuild_limit();
            }
            self.pass(TICKS_PER_S);
        }
    }

    fn lift_rebuild_limit(&mut self) {
        for node in (0..self.nodes()).filter(|node| self.plane.machines[*node].engine.is_some()) {
            self.cluster.tell(node, Command::LimitRebuilds(RebuildLimit::Unlimited));
        }
    }
}

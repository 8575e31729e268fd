//! Propagation of the catalogue between engines, also across a salvage of the meta group.

use std::rc::Rc;

use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::{Catalogue, Command, generation, salvage};
use cairn_core::event::{Command as CoreCommand, Role};

use crate::cluster::node_id;
use crate::run::ScenarioRun;

fn salvages(catalogue: &Catalogue) -> u64 {
    catalogue.cluster.as_ref().map_or(0, |cluster| cluster.salvages)
}

impl ScenarioRun<'_> {
    /// Whether the node's replica of the meta group leads with a majority, and is not fenced.
    fn leads(&self, node: usize) -> bool {
        let engine = self
            .reach(node, node)
            .filter(|engine| !engine.view.fences(engine.generation));
        let status = engine.and_then(|engine| engine.groups.get(&GroupId::META));
        let serves = |node: usize| self.cluster.nodes[node].recovered.is_some();
        status.is_some_and(|status| {
            let voters = status.membership.voters.iter().map(|voter| self.number(voter.node));
            let there = voters.filter(|voter| serves(*voter) && self.is_connected(node, *voter));
            status.role == Role::Leader && serves(node) && there.count() * 2 > status.membership.voters.len()
        })
    }

    /// The newest catalogue of the generation that the node's replica of the meta group is from.
    pub(super) fn catalogue_of(&self, node: usize) -> Rc<Catalogue> {
        let own: u64 = self.plane.machines[node]
            .engine
            .as_ref()
            .map_or(0, |engine| engine.generation);
        let mut earlier = self.plane.history.range(..generation::first_revision(own + 1));
        Rc::clone(earlier.next_back().unwrap().1)
    }

    /// Whether the node would pass a read barrier: it leads a meta group, perhaps a lost one, and has applied all there is.
    pub(super) fn is_leader(&self, node: usize) -> bool {
        let own = self.plane.machines[node]
            .engine
            .as_ref()
            .map(|engine| engine.own.applied);
        self.leads(node) && own == Some(self.catalogue_of(node).applied)
    }

    /// The leader of the meta group's last generation.
    pub(super) fn leader(&self) -> Option<usize> {
        let applied: LogIndex = self.catalogue().applied;
        (0..self.nodes()).find(|node| self.is_leader(*node) && self.catalogue_of(*node).applied == applied)
    }

    /// The meta leaders that answer a node.
    fn leaders_of(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes()).filter(move |leader| self.reach(node, *leader).is_some() && self.is_leader(*leader))
    }

    /// The one that gets its reports. Without one of its own generation, others pass them on to a later one.
    pub(super) fn leader_of(&self, node: usize) -> Option<usize> {
        let own: u64 = self.plane.machines[node].engine.as_ref()?.view.generation();
        let leaders = self
            .leaders_of(node)
            .map(|leader| (self.catalogue_of(leader).generation(), leader));
        leaders
            .filter(|(theirs, _)| *theirs >= own)
            .min()
            .map(|(_, leader)| leader)
    }

    /// The engine comes upon a catalogue.
    pub(super) fn offer(&mut self, node: usize, copy: &Rc<Catalogue>) {
        let view: &mut Rc<Catalogue> = &mut self.engine(node).view;
        if copy.supersedes(view) {
            assert!(
                copy.generation() >= view.generation(),
                "[history] node {node} goes back from catalogue {} to {}, which is from before the salvage",
                view.applied,
                copy.applied
            );
            *view = Rc::clone(copy);
        }
    }

    /// Takes the catalogues of those among these engines that know of more salvages.
    pub(super) fn catch_up(&mut self, node: usize, others: &[usize]) {
        for other in others {
            let own: u64 = salvages(&self.engine(node).view);
            if let Some(engine) = self.reach(node, *other).filter(|engine| salvages(&engine.view) > own) {
                let copy: Rc<Catalogue> = Rc::clone(&engine.view);
                self.offer(node, &copy);
            }
        }
    }

    /// Fetches the catalogue, registers, and tells the core what is new.
    pub(super) fn refresh(&mut self, node: usize) {
        let own: LogIndex = self.engine(node).own.applied;
        let mut copies: Vec<Rc<Catalogue>> = self.leaders_of(node).map(|leader| self.catalogue_of(leader)).collect();
        // A member that has a leader asks nobody else.
        let engine = self.engine(node);
        let is_own = |copy: &Rc<Catalogue>| {
            copy.generation() == engine.generation && copy.generation() >= engine.view.generation()
        };
        if engine.groups.contains_key(&GroupId::META) && copies.iter().any(is_own) {
            copies.retain(is_own);
        }
        copies.push(Rc::clone(&self.plane.history[&own]));
        let record = copies[0].nodes.get(&node_id(node));
        if record.is_none_or(|record| record.disks.iter().all(|disk| disk.pool != self.pool(node))) {
            self.send(node, Command::RegisterNode(self.record(node)));
        }
        if self.plane.tick >= self.plane.machines[node].stale_until {
            copies.iter().for_each(|copy| self.offer(node, copy));
        }
        let view: Rc<Catalogue> = Rc::clone(&self.engine(node).view);
        if std::mem::replace(&mut self.engine(node).told, view.applied) == view.applied {
            return;
        }
        self.cluster
            .tell(node, CoreCommand::AvoidLeading(view.is_permitted(node_id(node))));
        for group in view.groups().filter(|group| group.volume.is_some()) {
            self.cluster.tell(
                node,
                CoreCommand::UpdateMembers {
                    group: group.id,
                    revision: group.changes.revision,
                    voters: group.members,
                },
            );
        }
    }

    /// Drops a fenced replica of the meta group, or founds the next generation.
    pub(super) fn follow_salvage(&mut self, node: usize) {
        let engine = self.engine(node);
        let (view, has_replica): (Rc<Catalogue>, bool) =
            (Rc::clone(&engine.view), engine.groups.contains_key(&GroupId::META));
        let is_restored: bool = engine.own.applied >= view.applied;
        if has_replica && view.fences(engine.generation) {
            self.note("replicas of a lost meta group dropped", node);
            self.cluster.tell(node, CoreCommand::DropGroup(GroupId::META));
        } else if let (Some(own), Some(cluster)) = (salvage::founding(&view, node_id(node)), &view.cluster) {
            if !has_replica {
                let (spec, replica) = (cluster.meta_spec(), own.replica);
                self.cluster.tell(node, CoreCommand::CreateGroup { spec, replica });
            } else if self.leads(node) && !is_restored {
                self.write_state(node, &view);
            }
        }
    }
}

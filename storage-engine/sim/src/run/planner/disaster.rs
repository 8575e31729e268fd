//! Disaster recovery: the meta group loses its quorum and is salvaged as the manual describes, and then the lost nodes return.
//!
//! The survivors may have been offline for a while, and may have lost their copies of the catalogue. The other nodes either lose power, or
//! are only partitioned and continue as a separate cluster (split brain). Some never return. Two independent salvages are not simulated:
//! their clusters never merge.

use std::rc::Rc;
use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_catalogue::{Catalogue, Command, Remains, SalvageCommand, VolumePhase, VolumeRecord, salvage};
use cairn_core::event::GroupStatus;
use cairn_core::event::{Command as CoreCommand, Member, MemberChange};

use super::TICKS_PER_S;
use super::events::{Drain, Sequel};
use crate::cluster::{disk_id, node_id};
use crate::run::FOR_GOOD;
use crate::run::ScenarioRun;
use crate::scenario::Direction;
use cairn_history::register::History;

impl ScenarioRun<'_> {
    /// One disaster, until the network is whole again.
    pub(super) fn disaster(&mut self) {
        self.await_engines();
        let survivors: Vec<usize> = self.choose_survivors();
        self.leave_behind(&survivors);
        let lost: Vec<usize> = self
            .present()
            .into_iter()
            .filter(|node| !survivors.contains(node))
            .collect();
        self.note("the meta group loses its quorum; there survive", &survivors);
        (self.plane.is_struck, self.cluster.is_salvaged) = (true, true);
        self.partition(&lost, Direction::Both, FOR_GOOD);
        if self.rng.chance(60) {
            lost.iter().for_each(|node| self.stop(*node));
        }
        for (place, node) in survivors.iter().copied().enumerate() {
            if place > 0 && self.rng.chance(30) {
                self.stop(node);
                self.plane.machines[node].copy = Rc::default();
                self.note("copies of the catalogue lost in a disaster", node);
            }
            self.start(node);
        }
        if self.salvage_cluster(survivors[0]).is_some() {
            self.go_on(&lost);
        }
        if self.rng.chance(50) {
            lost.iter().for_each(|node| self.start(*node));
            self.keep_working(&lost);
        }
        self.heal_nodes();
        self.note("the lost nodes return", &lost);
    }

    fn await_engines(&mut self) {
        let knows = |run: &Self, node: usize| {
            run.reach(node, node)
                .is_some_and(|own| own.space.is_some() && own.view.cluster.is_some())
        };
        let are_ready =
            |run: &mut Self| run.leader().is_some() && run.present().into_iter().all(|node| knows(run, node));
        assert!(
            self.run_until(Duration::from_secs(60), are_ready),
            "[liveness] the cluster does not recover before a disaster"
        );
    }

    /// A minority of the meta group, perhaps none of it, and some other nodes.
    fn choose_survivors(&mut self) -> Vec<usize> {
        let catalogue: Rc<Catalogue> = self.catalogue();
        let meta = catalogue.group(GroupId::META).unwrap();
        let (mut members, mut survivors): (Vec<usize>, Vec<usize>) =
            self.present().into_iter().partition(|node| meta.is_on(node_id(*node)));
        survivors.retain(|_| self.rng.chance(50));
        let count: usize = self.rng.pick(members.len().div_ceil(2));
        for _ in 0..count.max(usize::from(survivors.is_empty())) {
            survivors.push(members.remove(self.rng.pick(members.len())));
        }
        survivors
    }

    /// The cluster changes while survivors are offline.
    fn leave_behind(&mut self, survivors: &[usize]) {
        let percent: u64 = [100, 100, 50][self.rng.pick(3)];
        for node in survivors {
            if self.rng.chance(30) {
                self.leader().and_then(|leader| self.move_replica(leader));
                self.pass(2);
            }
            if self.rng.chance(percent) {
                self.stop(*node);
            }
        }
        let others: Vec<usize> = self
            .present()
            .into_iter()
            .filter(|node| !survivors.contains(node))
            .collect();
        self.keep_working(&others);
    }

    /// People create, move and delete for a while, at the meta leader of these nodes.
    fn keep_working(&mut self, nodes: &[usize]) {
        for _ in 0..self.rng.between(1, 4) {
            let pause: u64 = self.rng.between(TICKS_PER_S, 4 * TICKS_PER_S);
            self.pass(pause);
            if let Some(leader) = nodes.iter().copied().find(|node| self.is_leader(*node)) {
                match self.rng.below(4) {
                    0 if !self.plane.is_struck => self.change_volume(),
                    0 | 1 => self.create_volume(leader),
                    _ => None,
                };
                self.move_replica(leader);
                self.move_replica(leader);
            }
        }
        let pause: u64 = self.rng.below(2 * TICKS_PER_S);
        self.pass(pause);
    }

    /// The replicas on the nodes of the catalogue that answer.
    fn remains(&self, asker: usize, catalogue: &Catalogue) -> Vec<Remains> {
        let nodes = catalogue.nodes.keys().map(|id| self.number(*id));
        let engines = nodes.filter_map(|node| Some((node, self.reach(asker, node)?)));
        let statuses = engines.flat_map(|(node, engine)| engine.groups.values().map(move |status| (node, status)));
        statuses
            .map(|(node, status)| Remains::of(member(node, status.replica), status, &[]))
            .collect()
    }

    /// Asks for the salvage until the survivors have a meta leader; `None` if it is refused for want of a founder.
    fn salvage_cluster(&mut self, asker: usize) -> Option<()> {
        for _ in 0..30 {
            self.pass(TICKS_PER_S / 2);
            let copies = (0..self.nodes()).filter_map(|node| Some(&self.reach(asker, node)?.view));
            let best: Rc<Catalogue> = Rc::clone(copies.max_by_key(|copy| copy.applied)?);
            let found: Vec<Remains> = self.remains(asker, &best);
            if salvage::meta_quorum(&best, &found).is_none() {
                let mut nodes = best.nodes.keys().map(|id| self.number(*id));
                let founder: usize =
                    nodes.find(|node| self.reach(asker, *node).is_some_and(|own| own.space.is_some()))?;
                let (next, _) = salvage::refound(
                    &best,
                    &found,
                    member(founder, ReplicaId(0)),
                    &found.iter().map(|one| one.spec.group).collect(),
                )?;
                self.note("meta groups salvaged", (founder, best.applied, next.applied));
                if best.applied < self.catalogue().applied {
                    self.note("meta groups salvaged from an old copy", self.catalogue().applied);
                }
                let next: Rc<Catalogue> = Rc::new(next);
                self.plane.history.insert(next.applied, Rc::clone(&next));
                self.offer(founder, &next);
                if self.rng.chance(30) {
                    let pause: u64 = self.rng.below(6);
                    self.pass(pause);
                    self.stop(founder);
                    self.start(founder);
                }
            }
            self.pass(2 * TICKS_PER_S);
            if self.leader().is_some_and(|leader| self.reach(asker, leader).is_some()) {
                return Some(());
            }
        }
        panic!("[liveness] the survivors get no meta leader");
    }

    /// The survivors go on alone: people salvage volumes, remove the lost nodes and add new ones.
    fn go_on(&mut self, lost: &[usize]) {
        let removes: bool = self.rng.chance(50);
        for node in lost.iter().copied() {
            if self.rng.chance(30) && self.has_spare() {
                self.stop(node);
                self.lost.insert(node);
                self.later(0, 5, Sequel::AddMachine);
            }
            if removes {
                self.request(&Command::GiveUpDisk(disk_id(node)));
            }
        }
        for volume in self.catalogue().volumes.values().filter(|volume| !volume.deleting) {
            if self.rng.chance(50) {
                self.salvage_volume(volume);
            }
        }
        for _ in 0..2 {
            self.pass(TICKS_PER_S / 2);
            self.complete_salvages();
        }
        let survivors: Vec<usize> = self.present().into_iter().filter(|node| !lost.contains(node)).collect();
        self.keep_working(&survivors);
    }

    /// Begins a volume's salvage, unless that is refused.
    fn salvage_volume(&mut self, volume: &VolumeRecord) -> Option<()> {
        let (catalogue, leader, group) = (self.catalogue(), self.leader()?, volume.group);
        let found: Vec<Remains> = self.remains(leader, &catalogue);
        let survivor: Member = salvage::choose(&catalogue, volume, &found, None).ok()?.member;
        self.note("volumes salvaged", (group, survivor.replica));
        if let Some(volume) = self.volume_of(group) {
            // Nobody knows what it holds from here on. Its replicas must still come to hold the same.
            self.close_users(volume);
            let own = &mut self.volumes[volume];
            own.load.history = History::with_stamps_after(own.load.history.stamps(0));
            (own.is_salvaged, own.plan.write_percent) = (true, 100);
            own.slots.iter_mut().for_each(|slot| slot.plan.writes = true);
            own.calm();
        }
        self.request(&Command::Salvage(SalvageCommand::Begin { group, survivor }));
        Some(())
    }

    /// Takes each volume's salvage one step further.
    fn complete_salvages(&mut self) -> Option<()> {
        let (catalogue, leader) = (self.catalogue(), self.leader()?);
        for volume in catalogue
            .volumes
            .values()
            .filter(|volume| volume.member_changes.is_salvaging())
        {
            let (group, order) = (volume.group, salvage::order(&catalogue, volume)?);
            let node: usize = self.number(order.survivor.node);
            match self.reach(leader, node).and_then(|engine| engine.groups.get(&group)) {
                Some(status) if status.membership.generation() == order.generation => {
                    let revision: LogIndex = status.membership.revision;
                    self.request(&Command::Salvage(SalvageCommand::Complete {
                        group,
                        revision,
                        snapshots: Vec::new(),
                    }));
                }
                Some(_) => {
                    let change: MemberChange = MemberChange::Salvage(order);
                    self.cluster.tell(node, CoreCommand::ChangeMembers { group, change });
                }
                None => {}
            }
        }
        Some(())
    }

    /// What is left to people once all that will return is back: dead nodes, volumes that have really lost their quorum, and the
    /// deletions and ends of drains that the catalogue has forgotten.
    pub(super) fn clear_up(&mut self) {
        self.complete_salvages();
        let catalogue: Rc<Catalogue> = self.catalogue();
        for record in catalogue.nodes.values() {
            let node: usize = self.number(record.id);
            if self.lost.contains(&node) && !catalogue.is_lost_or_replaced(disk_id(node)) {
                self.request(&Command::GiveUpDisk(disk_id(node)));
            }
            if record.drain.is_requested() {
                self.plane.drains.insert(
                    node,
                    Drain {
                        retires: false,
                        is_granted: false,
                        until: 0,
                    },
                );
            }
        }
        // `cairn cluster add`, where both sides have forgotten each other.
        for node in self.serving() {
            if !catalogue.nodes.contains_key(&node_id(node)) && catalogue.fences(self.engine(node).view.generation()) {
                self.note("returned nodes added by hand", node);
                self.offer(node, &catalogue);
            }
        }
        let is_due =
            |volume: &&VolumeRecord| volume.phase() == VolumePhase::Ready && !volume.member_changes.is_salvaging();
        for volume in catalogue.volumes.values().filter(is_due) {
            let group: GroupId = volume.group;
            let engines = self.plane.machines.iter().filter_map(|machine| machine.engine.as_ref());
            let left: Vec<_> = engines
                .filter_map(|engine| engine.groups.get(&group))
                .filter(|own| !own.is_discarded)
                .collect();
            let has_quorum: bool = self.plane.memberships.get(&group).is_some_and(|members| {
                left.iter().filter(|own| members.is_voter(own.replica)).count() * 2 > members.voters.len()
            });
            // A replica that has left its group can only be exported.
            let has_left = |own: &GroupStatus| {
                self.plane
                    .memberships
                    .get(&group)
                    .is_some_and(|members| members.was_removed(own.replica))
                    && volume.salvageable().iter().all(|known| known.replica != own.replica)
            };
            let lacks_data = |own: &&GroupStatus| {
                own.mirrored.is_some() || has_left(own) || Remains::of(member(0, own.replica), own, &[]).is_empty()
            };
            if self.plane.deleted.contains(&group) || left.iter().all(lacks_data) {
                self.delete_volume(group);
            } else if !has_quorum {
                self.salvage_volume(volume);
            }
        }
    }
}

/// A replica on a node's disk.
pub(super) fn member(node: usize, replica: ReplicaId) -> Member {
    Member::data(replica, node_id(node), disk_id(node))
}

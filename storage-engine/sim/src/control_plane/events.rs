//! Random events: failures, partitions and administrators' requests.
//!
//! Any number of machines may be offline at once. One is lost permanently only if every group can tolerate that.

use std::rc::Rc;

use cairn_api::ids::{DiskId, GroupId};
use cairn_api::limits::VolumeLimits;
use cairn_catalogue::names::DEFAULT_POOL;
use cairn_catalogue::placement::{self, PlacementRequest};
use cairn_catalogue::planner::{Permit, admission};
use cairn_catalogue::{Command, DrainRequest, Group, MaintenanceCommand, MoveStep, PlacementCommand};

use super::{Machine, SPARES, TICKS_PER_S, World};
use crate::cluster::{disk_id, node_id};

const HOLDER: &str = "sim";

/// What follows an event.
#[derive(Debug)]
pub(super) enum Sequel {
    Start(usize),
    Heal,
    SeeAgain,
    AddMachine,
    /// A node that was told that it may stop does.
    Leave(usize),
    /// Somebody calls the group's move off.
    Cancel(GroupId),
    /// The group's leadership goes to a node.
    Lead(GroupId, usize),
    /// A disk that was to be taken out stays.
    KeepDisk(usize),
    /// A disk goes back to the default pool.
    RestorePool(usize),
    /// A command reaches the engine that it was sent to.
    Arrive(usize, Box<Command>),
}

/// Somebody who wants a node to be away.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drain {
    pub(super) retires: bool,
    pub(super) is_granted: bool,
    /// The tick in which he returns the node, because his wait has timed out or he is done.
    pub(super) until: u64,
}

impl World {
    /// Lets something happen in so many seconds, from and to.
    pub(super) fn later(&mut self, from_s: u64, to_s: u64, sequel: Sequel) {
        self.sequels.push((
            self.tick + self.rng.between(from_s * TICKS_PER_S, to_s * TICKS_PER_S),
            sequel,
        ));
    }

    pub(super) fn any_node(&mut self) -> Option<usize> {
        let serving: Vec<usize> = self.serving();
        let any: Option<usize> = serving.get(self.rng.pick(serving.len())).copied();
        self.leader().filter(|_| self.rng.chance(20)).or(any)
    }

    /// One event, if it is possible now.
    pub(super) fn happen(&mut self) -> Option<()> {
        let node: usize = self.any_node()?;
        match self.rng.below(100) {
            0..6 => self.take_disk_out(node)?,
            6..12 => self.change_pool(node)?,
            12..24 => self.fail(node, false),
            24..36 => self.fail(node, self.can_lose(node)),
            36..44 => self.split(node),
            44..49 => {
                self.blind = Some([
                    self.leader().filter(|leader| *leader != node && self.blind.is_none())?,
                    node,
                ]);
                self.note("event: the meta leader alone misses a node", node);
                self.later(5, 20, Sequel::SeeAgain);
            }
            49..68 => (0..=self.rng.below(3)).try_for_each(|_| self.begin_drain())?,
            68..86 => (0..3).for_each(|_| {
                self.leader().and_then(|leader| self.move_replica(leader));
            }),
            86..91 => self.create_volume(self.leader()?)?,
            91..98 => self.change_volume()?,
            _ if self.has_spare() => self.later(0, 0, Sequel::AddMachine),
            _ => {}
        }
        Some(())
    }

    pub(super) fn has_spare(&self) -> bool {
        let ordered = self
            .sequels
            .iter()
            .filter(|(_, sequel)| matches!(sequel, Sequel::AddMachine));
        self.machines.len() + ordered.count() < self.cluster.nodes.len()
    }

    /// Whether every group bears the loss, and the last one was noticed: two at once are taken for an outage, for an hour.
    pub(super) fn can_lose(&self, node: usize) -> bool {
        let catalogue = self.catalogue();
        let dead: Vec<DiskId> = (0..self.machines.len())
            .filter(|other| self.machines[*other].is_dead)
            .map(disk_id)
            .collect();
        let bears = |group: Group<'_>| {
            let has = |disk: &DiskId| group.changes.has_on(&group.members, *disk);
            // One that was declared lost may be removed before its successor votes: until then this would be the second loss.
            let mut leaving = group.changes.moves.iter().flat_map(|own| &own.leaving);
            if leaving.any(|old| self.machines[self.number(old.node)].was_declared_lost) && has(&disk_id(node)) {
                return false;
            }
            !has(&disk_id(node)) || group.members.len().min(group.planned().count()) >= 3 && !dead.iter().any(has)
        };
        self.has_spare()
            && self.leader().is_some()
            && dead.iter().all(|disk| catalogue.is_lost_or_replaced(*disk))
            && catalogue.groups().all(bears)
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.cluster.crash_if_running(node);
        self.cluster.nodes[node].command_replies.clear();
        if let Some(engine) = self.machines[node].engine.take() {
            self.machines[node].copy = engine.view;
        }
    }

    /// A machine fails, or only its disk.
    pub(super) fn fail(&mut self, node: usize, is_for_good: bool) {
        self.stop(node);
        let is_disk: bool = self.rng.chance(30);
        if self.rng.chance(30) {
            self.machines[node].copy = Rc::default();
        }
        if is_disk {
            self.start_engine(node);
        }
        self.machines[node].is_dead = is_for_good;
        let (what, how) = (
            if is_disk { "disk" } else { "node" },
            if is_for_good { "for good" } else { "and returns" },
        );
        self.note(&format!("event: a {what} fails {how}"), node);
        self.later(
            1,
            20,
            if is_for_good {
                Sequel::AddMachine
            } else {
                Sequel::Start(node)
            },
        );
    }

    /// Cuts a node off, with another one or alone.
    pub(super) fn split(&mut self, node: usize) {
        let cut: Vec<usize> = self.any_node().into_iter().chain([node]).collect();
        self.cut_off(&cut);
        self.note("event: the network splits", cut);
        self.later(2, 20, Sequel::Heal);
    }

    pub(super) fn heal(&mut self) {
        self.cluster.heal();
        self.machines.iter_mut().for_each(|machine| machine.is_cut_off = false);
    }

    pub(super) fn cut_off(&mut self, cut: &[usize]) {
        self.cluster.heal();
        for other in 0..self.cluster.nodes.len() {
            if let Some(machine) = self.machines.get_mut(other) {
                machine.is_cut_off = cut.contains(&other);
            }
            for own in cut.iter().filter(|_| !cut.contains(&other)) {
                self.cluster.block_between(*own, other);
            }
        }
    }

    fn begin_drain(&mut self) -> Option<()> {
        let node: usize = self.any_node().filter(|node| !self.drains.contains_key(node))?;
        let retires: bool = self.rng.chance(20) && self.has_spare();
        if retires {
            self.later(0, 10, Sequel::AddMachine);
        }
        let until: u64 = self.tick + self.rng.between(2, 30) * TICKS_PER_S;
        self.drains.insert(
            node,
            Drain {
                retires,
                is_granted: false,
                until,
            },
        );
        self.note("event: a drain begins", (node, retires));
        Some(())
    }

    /// Each who drains asks again.
    pub(super) fn run_drains(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.tick.is_multiple_of(3)) else {
            return;
        };
        let catalogue = self.catalogue();
        for (node, drain) in self.drains.clone() {
            let record = catalogue
                .nodes
                .get(&node_id(node))
                .filter(|record| record.drain.is_requested());
            let request = (self.tick < drain.until).then_some(DrainRequest {
                retires: drain.retires,
                valid_s: 120,
            });
            match (record, request) {
                (None, None) => drop(self.drains.remove(&node)),
                (_, Some(_)) if drain.is_granted => {}
                (Some(record), Some(_)) => {
                    let (seen, now) = (self.observe(leader), self.clock(leader));
                    match self.planner(leader).permit(&catalogue, &seen, record, HOLDER, now) {
                        Permit::Withheld(_) => {}
                        Permit::Due(command) => self.send(leader, *command),
                        Permit::Granted => {
                            self.note(
                                if drain.retires {
                                    "nodes retired"
                                } else {
                                    "permits granted"
                                },
                                node,
                            );
                            self.drains.insert(
                                node,
                                Drain {
                                    is_granted: true,
                                    until: u64::MAX,
                                    ..drain
                                },
                            );
                            self.check_permit(leader, node, &seen);
                            self.later(0, 3, Sequel::Leave(node));
                        }
                    }
                }
                _ => self.request(
                    &MaintenanceCommand::SetDrain {
                        node: node_id(node),
                        holder: HOLDER.to_owned(),
                        request,
                    }
                    .into(),
                ),
            }
        }
    }

    fn leave(&mut self, node: usize) {
        self.stop(node);
        // One that was forgotten meanwhile has registered again, and may hold replicas again.
        let has_retired = self
            .catalogue()
            .nodes
            .get(&node_id(node))
            .is_some_and(|record| record.drain.retires());
        self.drains.remove(&node);
        self.machines[node].is_dead |= has_retired;
        if !has_retired {
            self.later(1, 12, Sequel::Start(node));
            let until: u64 = self.sequels.last().unwrap().0;
            self.drains.insert(
                node,
                Drain {
                    retires: false,
                    is_granted: true,
                    until,
                },
            );
        }
    }

    pub(super) fn create_volume(&mut self, leader: usize) -> Option<()> {
        let (catalogue, seen) = (self.catalogue_of(leader), self.observe(leader));
        let count: usize = [1, 3, 3, 3, 3, 3, 3, self.replicas_max()][self.rng.pick(8)];
        let place = |count: usize| placement::place(&catalogue, &seen, &PlacementRequest::new(count, DEFAULT_POOL));
        let places = place(count).or_else(|_| place(1)).ok()?;
        let name = format!("{}{}", if self.rng.chance(25) { "unused" } else { "v" }, self.tick);
        let size_bytes: u64 = self.rng.between(16, 400) << 20;
        self.propose(
            leader,
            &Command::CreateVolume {
                name,
                size_bytes,
                places,
                limits: VolumeLimits::default(),
                encryption: None,
                source: None,
            },
        );
        Some(())
    }

    /// A cluster ends with no fewer nodes than it began with, and may have more for a while.
    pub(super) fn replicas_max(&self) -> usize {
        if self.cluster.nodes.len() - SPARES >= 5 { 5 } else { 3 }
    }

    fn any_group(&mut self, leader: usize) -> GroupId {
        let groups: Vec<GroupId> = self.catalogue_of(leader).groups().map(|group| group.id).collect();
        groups[self.rng.pick(groups.len())]
    }

    pub(super) fn delete_volume(&mut self, group: GroupId) {
        self.note("event: a volume is deleted", group);
        self.deleted.insert(group);
        self.dismiss_clients(group);
        self.request(&Command::DeleteVolume {
            group,
            snapshots: false,
            keep_snapshots: false,
        });
    }

    /// Deletes a volume that nobody uses, or changes the replica count of another.
    pub(super) fn change_volume(&mut self) -> Option<()> {
        let leader: usize = self.leader()?;
        let (catalogue, seen, group) = (self.catalogue(), self.observe(leader), self.any_group(leader));
        let volume = catalogue.volumes.get(&group)?;
        let beside: Vec<DiskId> = volume.replicas.iter().map(|replica| replica.disk).collect();
        let command: Command = if volume.name.starts_with("unused") {
            self.delete_volume(group);
            return Some(());
        } else if self.has_witnesses {
            self.change_count_beside_witness(volume);
            return Some(());
        } else if beside.len() == 5 {
            let mut members = volume.members();
            members.sort_by_key(|member| seen.serves(member.disk));
            let going = members[..2].iter().map(|member| member.replica).collect();
            PlacementCommand::SetCount {
                group,
                from: None,
                to: 3,
                coming: Vec::new(),
                going,
            }
            .into()
        } else if beside.len() == self.replicas_max() {
            return None;
        } else {
            // Only the count is stored: the planner finds the places, and tries again after a cancellation.
            if self.rng.chance(50) {
                self.later(1, 2, Sequel::Cancel(group));
            }
            let to: u32 = u32::try_from(self.replicas_max()).ok()?;
            PlacementCommand::SetCount {
                group,
                from: None,
                to,
                coming: Vec::new(),
                going: Vec::new(),
            }
            .into()
        };
        self.note("event: a volume gets more or fewer replicas", &command);
        self.request(&command);
        Some(())
    }

    pub(super) fn move_replica(&mut self, leader: usize) -> Option<()> {
        let (catalogue, seen, group) = (self.catalogue_of(leader), self.observe(leader), self.any_group(leader));
        let members = catalogue.group(group)?.members;
        let command: Command = admission::requested_move(
            &catalogue,
            &seen,
            group,
            members[self.rng.pick(members.len())].node,
            None,
        )
        .ok()?;
        self.note("event: a replica is moved", &command);
        self.propose(leader, &command);
        if let Some(leader) = self.cluster.leader(group).filter(|_| self.rng.chance(30)) {
            // It may hear of the move only when that is called off.
            self.machines[leader].stale_until = self.tick + TICKS_PER_S;
        }
        if self.rng.chance(70) {
            self.later(0, 1, Sequel::Cancel(group));
        }
        Some(())
    }

    /// Now and then cancels a move in the moment in which its voters change, which chance alone seldom hits.
    pub(super) fn cancel_late(&mut self) {
        let catalogue = self.catalogue();
        for (group, own) in catalogue.moves().filter(|(_, own)| own.step == MoveStep::Switch) {
            if self.rng.chance(5) {
                let joining = own.joining.replica;
                self.note("event: a move is cancelled late", group);
                self.request(&PlacementCommand::CancelMoves { group, joining }.into());
            }
        }
    }

    /// Calls a move off while one member goes on believing in it, and leads soon.
    fn cancel(&mut self, id: GroupId) -> Option<()> {
        let catalogue = self.catalogue();
        let group = catalogue.group(id)?;
        let own = group.changes.moves.first()?;
        let joining = own.joining.replica;
        self.request(&if !group.can_cancel(own) {
            PlacementCommand::CancelMoves { group: id, joining }.into()
        } else {
            MaintenanceCommand::CancelMove { group: id, joining }.into()
        });
        self.note("event: a move is called off", id);
        let place: usize = self.rng.pick(group.members.len());
        let node: usize = self.number(group.members[place].node);
        self.machines[node].stale_until = self.tick + 5 * TICKS_PER_S;
        self.later(1, 3, Sequel::Lead(id, node));
        Some(())
    }

    pub(super) fn run_sequels(&mut self) {
        let due: Vec<(u64, Sequel)> = self.sequels.extract_if(.., |(at, _)| *at <= self.tick).collect();
        for (_, sequel) in due {
            if self.is_printing {
                eprintln!("{:>5} {sequel:?}", self.tick);
            }
            match sequel {
                Sequel::Start(node) => self.start(node),
                Sequel::AddMachine => {
                    self.machines.push(Machine::default());
                    self.start(self.machines.len() - 1);
                }
                Sequel::Heal => self.heal(),
                Sequel::KeepDisk(node) => self.request(&PlacementCommand::CancelEmptying(disk_id(node)).into()),
                Sequel::RestorePool(node) => self.machines[node].is_in_other_pool = false,
                Sequel::SeeAgain => self.blind = None,
                Sequel::Leave(node) => self.leave(node),
                Sequel::Cancel(group) => drop(self.cancel(group)),
                Sequel::Lead(group, node) => {
                    if let Some(volume) = self.catalogue().volumes.get(&group) {
                        self.cluster.transfer_leader(&volume.present_spec(), node);
                    }
                }
                Sequel::Arrive(node, command) => self.propose(node, &command),
            }
        }
    }

    pub(super) fn start(&mut self, node: usize) {
        if !self.machines[node].is_dead && !self.cluster.nodes[node].is_running() {
            self.stop(node);
            self.cluster.start(node);
            self.start_engine(node);
        }
    }
}

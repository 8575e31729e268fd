//! Administrators' requests, and machines that come and go. One is lost permanently only if every group can tolerate that.

use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::names::DEFAULT_POOL;
use cairn_catalogue::placement::{self, PlacementRequest};
use cairn_catalogue::planner::{Permit, admission};
use cairn_catalogue::shape::WITNESS_COUNT;
use cairn_catalogue::{Command, DrainRequest, Group, MaintenanceCommand, MoveStep, PlacementCommand};

use super::volumes::{ADDED, UNUSED, creation, recount};
use super::{Machine, TICKS_PER_S};
use crate::cluster::{disk_id, node_id};
use crate::run::ScenarioRun;
use crate::scenario::Fault;

const HOLDER: &str = "sim";

/// What follows an event.
#[derive(Debug)]
pub(super) enum Sequel {
    Start(usize),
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

impl ScenarioRun<'_> {
    /// Lets something happen in so many seconds, from and to.
    pub(super) fn later(&mut self, from_s: u64, to_s: u64, sequel: Sequel) {
        self.plane.sequels.push((
            self.plane.tick + self.rng.between(from_s * TICKS_PER_S, to_s * TICKS_PER_S),
            sequel,
        ));
    }

    pub(super) fn any_node(&mut self) -> Option<usize> {
        let serving: Vec<usize> = self.serving();
        serving.get(self.rng.pick(serving.len().max(1))).copied()
    }

    /// One request, if it is possible now.
    pub(in crate::run) fn administer_planned(&mut self, fault: &Fault) -> Option<()> {
        let leader: usize = self.scenario.planner.and_then(|_| self.leader())?;
        match *fault {
            Fault::RemoveDisk { node } => self.take_disk_out(self.running(node)?),
            Fault::ChangePool { node } => self.change_pool(self.running(node)?),
            Fault::Blind { node } => {
                self.plane.blind = Some([
                    leader,
                    self.running(node)
                        .filter(|node| *node != leader && self.plane.blind.is_none())?,
                ]);
                self.later(5, 20, Sequel::SeeAgain);
                Some(())
            }
            Fault::Drain { node, retires } => {
                self.begin_drain(self.running(node)?, retires)?;
                // Drains that compete for their approvals.
                for _ in 0..self.rng.below(2) {
                    self.any_node().and_then(|other| self.begin_drain(other, false));
                }
                Some(())
            }
            Fault::Replace { .. } => self.move_replica(leader),
            Fault::AddVolume => self.create_volume(leader),
            Fault::ChangeVolume => self.change_volume(),
            Fault::AddNode => self.has_spare().then(|| self.later(0, 0, Sequel::AddMachine)),
            _ => None,
        }
    }

    /// Ends the events that are under way.
    pub(in crate::run) fn calm_down(&mut self) {
        // A node that leaves plans its return.
        for _ in 0..2 {
            self.plane.sequels.iter_mut().for_each(|(at, _)| *at = 0);
            self.run_sequels();
        }
        self.plane.drains.values_mut().for_each(|drain| drain.until = 0);
        self.plane
            .machines
            .iter_mut()
            .for_each(|machine| machine.stale_until = 0);
    }

    pub(super) fn has_spare(&self) -> bool {
        let ordered = self
            .plane
            .sequels
            .iter()
            .filter(|(_, sequel)| matches!(sequel, Sequel::AddMachine));
        self.plane.machines.len() + ordered.count() < self.cluster.nodes.len()
    }

    /// Whether every group bears the loss, and the last one was noticed: two at once are taken for an outage, for an hour. If so, a
    /// machine is ordered.
    pub(in crate::run) fn order_successor(&mut self, node: usize) -> bool {
        let may_lose: bool = self.scenario.planner.is_some() && !self.lost.contains(&node) && self.can_lose(node);
        if may_lose {
            self.later(1, 20, Sequel::AddMachine);
        }
        may_lose
    }

    fn can_lose(&self, node: usize) -> bool {
        let catalogue = self.catalogue();
        let dead: Vec<DiskId> = self.lost.iter().copied().map(disk_id).collect();
        let bears = |group: Group<'_>| {
            let has = |disk: &DiskId| group.changes.has_on(&group.members, *disk);
            // One that was declared lost may be removed before its successor votes: until then this would be the second loss.
            let mut leaving = group.changes.moves.iter().flat_map(|own| &own.leaving);
            if leaving.any(|old| self.plane.machines[self.number(old.node)].was_declared_lost) && has(&disk_id(node)) {
                return false;
            }
            // A demotion leaves the catalogue as it is.
            let has_voters: bool = self
                .plane
                .memberships
                .get(&group.id)
                .is_some_and(|known| known.voters.len() >= 3);
            let may_be_demoted: bool = self.scenario.has_small_disks() && group.all().any(|member| member.is_witness());
            !has(&disk_id(node))
                || has_voters
                    && !may_be_demoted
                    && group.members.len().min(group.planned().count()) >= 3
                    && !dead.iter().any(has)
        };
        self.has_spare()
            && self.leader().is_some()
            && dead.iter().all(|disk| catalogue.is_lost_or_replaced(*disk))
            && catalogue.groups().all(bears)
    }

    /// A machine loses power, with its engine.
    pub(super) fn stop(&mut self, node: usize) {
        self.power_off(node);
        if let Some(engine) = self.plane.machines[node].engine.take() {
            self.plane.machines[node].copy = engine.view;
        }
    }

    fn begin_drain(&mut self, node: usize, retires: bool) -> Option<()> {
        if self.plane.drains.contains_key(&node) {
            return None;
        }
        let retires: bool = retires && self.has_spare();
        if retires {
            self.later(0, 10, Sequel::AddMachine);
        }
        let until: u64 = self.plane.tick + self.rng.between(2, 30) * TICKS_PER_S;
        self.plane.drains.insert(
            node,
            Drain {
                retires,
                is_granted: false,
                until,
            },
        );
        self.note("a drain begins", (node, retires));
        Some(())
    }

    /// Each who drains asks again.
    pub(super) fn run_drains(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.plane.tick.is_multiple_of(3)) else {
            return;
        };
        let catalogue = self.catalogue();
        for (node, drain) in self.plane.drains.clone() {
            let record = catalogue
                .nodes
                .get(&node_id(node))
                .filter(|record| record.drain.is_requested());
            let request = (self.plane.tick < drain.until).then_some(DrainRequest {
                retires: drain.retires,
                valid_s: 120,
            });
            match (record, request) {
                (None, None) => drop(self.plane.drains.remove(&node)),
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
                            self.plane.drains.insert(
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

    fn leave_drained(&mut self, node: usize) {
        self.stop(node);
        // One that was forgotten meanwhile has registered again, and may hold replicas again.
        let has_retired = self
            .catalogue()
            .nodes
            .get(&node_id(node))
            .is_some_and(|record| record.drain.retires());
        self.plane.drains.remove(&node);
        self.lost.extend(has_retired.then_some(node));
        if !has_retired {
            self.later(1, 12, Sequel::Start(node));
            let until: u64 = self.plane.sequels.last().unwrap().0;
            self.plane.drains.insert(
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
        let name = format!(
            "{}{}",
            if self.rng.chance(25) { UNUSED } else { ADDED },
            self.plane.tick
        );
        let blocks: u64 = (self.scenario.disk_mib << 20) / BLOCK_BYTES * self.rng.between(1, 24) / 16;
        self.propose_to(leader, &creation(name, blocks, places, None));
        Some(())
    }

    /// A cluster ends with no fewer nodes than it began with, and may have more for a while.
    const fn replicas_max(&self) -> usize {
        if self.scenario.nodes >= 5 { 5 } else { 3 }
    }

    fn any_group(&mut self, leader: usize) -> GroupId {
        let groups: Vec<GroupId> = self.catalogue_of(leader).groups().map(|group| group.id).collect();
        groups[self.rng.pick(groups.len())]
    }

    pub(super) fn delete_volume(&mut self, group: GroupId) {
        self.note("a volume is deleted", group);
        self.plane.deleted.insert(group);
        self.volume_of(group)
            .into_iter()
            .for_each(|volume| self.end_users(volume));
        self.request(&Command::DeleteVolume {
            group,
            snapshots: true,
            keep_snapshots: false,
        });
    }

    /// Deletes a volume that nobody uses, or changes the replica count of another.
    pub(super) fn change_volume(&mut self) -> Option<()> {
        let (catalogue, group) = (self.catalogue(), self.leader().map(|leader| self.any_group(leader))?);
        if catalogue.volumes.get(&group)?.name.starts_with(UNUSED) {
            self.delete_volume(group);
            return Some(());
        }
        if self.rng.chance(30) {
            self.later(1, 2, Sequel::Cancel(group));
        }
        let to: usize = [1, WITNESS_COUNT, WITNESS_COUNT, 3, 3, self.replicas_max()][self.rng.pick(6)];
        self.note("a volume gets another replica count", (group, to));
        self.request(&recount(group, to));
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
        self.note("a replica is moved", &command);
        self.propose_to(leader, &command);
        if let Some(leader) = self.cluster.leader(group).filter(|_| self.rng.chance(30)) {
            // It may hear of the move only when that is called off.
            self.plane.machines[leader].stale_until = self.plane.tick + TICKS_PER_S;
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
                self.note("a move is cancelled late", group);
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
        self.note("a move is called off", id);
        let place: usize = self.rng.pick(group.members.len());
        let node: usize = self.number(group.members[place].node);
        self.plane.machines[node].stale_until = self.plane.tick + 5 * TICKS_PER_S;
        self.later(1, 3, Sequel::Lead(id, node));
        Some(())
    }

    pub(super) fn run_sequels(&mut self) {
        let due: Vec<(u64, Sequel)> = self
            .plane
            .sequels
            .extract_if(.., |(at, _)| *at <= self.plane.tick)
            .collect();
        for (_, sequel) in due {
            self.cluster.trace.say(self.cluster.now, format_args!("=== {sequel:?}"));
            match sequel {
                Sequel::Start(node) => self.start(node),
                Sequel::AddMachine => {
                    self.plane.machines.push(Machine::default());
                    self.start(self.plane.machines.len() - 1);
                }
                Sequel::KeepDisk(node) => self.request(&PlacementCommand::CancelEmptying(disk_id(node)).into()),
                Sequel::RestorePool(node) => self.plane.machines[node].is_in_other_pool = false,
                Sequel::SeeAgain => self.plane.blind = None,
                Sequel::Leave(node) => self.leave_drained(node),
                Sequel::Cancel(group) => drop(self.cancel(group)),
                Sequel::Lead(group, node) => {
                    if let Some(volume) = self.catalogue().volumes.get(&group) {
                        self.cluster.transfer_leader(&volume.present_spec(), node);
                    }
                }
                Sequel::Arrive(node, command) => self.propose_to(node, &command),
            }
        }
    }
}

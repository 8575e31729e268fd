//! The real control plane: the catalogue in a real meta group, the failure vote, the planner, drain approvals, membership steps and
//! disks' duties. It creates, moves and rebuilds the run's volumes, under all of its faults.
//!
//! | file | content |
//! |---|---|
//! | `engine` | a stand-in for the daemon, which passes facts to those decisions and executes the results |
//! | `copies` | propagation of the catalogue between engines |
//! | `volumes` | the run's volumes, snapshots and clones in the catalogue |
//! | `events` | administrators' requests: drains, retirements, and the creation and moves of volumes |
//! | `disks` | disk removal, and moves to another pool |
//! | `disaster` | quorum loss and salvage of the meta group, and the return of its old members |
//! | `donors` | former replicas, which supply blocks until they may be dropped |
//! | `bin` | a volume that is deleted and undeleted amid failures |
//! | `checks` | the invariants during a run and at its end |
//!
//! gRPC and the daemon's tasks are not simulated. A call between engines is answered at once or not at all, but its proposal may be
//! delayed, and copies of the catalogue may be stale. Each node has one disk.

mod bin;
mod checks;
mod copies;
mod disaster;
mod disks;
mod donors;
mod engine;
mod events;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_catalogue::{Catalogue, Command, DiskRecord, Domain, NodeRecord, codec};
use cairn_core::event::{GroupSpec, Member};
use cairn_core::membership::Membership;

use self::engine::Engine;
use self::events::{Drain, Sequel};
use super::ScenarioRun;
use super::agenda::Act;
use crate::cluster::{SECOND, commands, disk_id, node_id};
use crate::scenario::PlannerPlan;

/// Engines act once in a tick.
const TICKS_PER_S: u64 = 10;
/// Machines that can come for those that go.
pub(super) const SPARES: usize = 3;

/// A machine beside its core.
#[derive(Default)]
pub(super) struct Machine {
    /// While it runs; its disk may have failed.
    engine: Option<Engine>,
    /// The catalogue in its data directory, while the engine does not run.
    copy: Rc<Catalogue>,
    /// Its disk is not in the default pool.
    is_in_other_pool: bool,
    /// The planner has taken it for lost at some time.
    was_declared_lost: bool,
    /// Until this tick it learns nothing new of the catalogue.
    stale_until: u64,
    /// The last tick in which the meta leader might not have reached its disk.
    absent_at: u64,
}

/// The state of the control plane. Without the planner it has no machines.
#[derive(Default)]
pub(super) struct Plane {
    tick: u64,
    /// The engines act. They do not while the replicas are compared.
    is_ticking: bool,
    /// Those that were ever started.
    pub(super) machines: Vec<Machine>,
    zones: usize,
    /// Two engines that do not reach each other's control API.
    blind: Option<[usize; 2]>,
    /// The catalogue at each index, as the first engine that applied it had it.
    history: BTreeMap<LogIndex, Rc<Catalogue>>,
    /// The first members of each volume, and the group and place of each replica, as the first catalogue that had its number says.
    founders: BTreeMap<GroupId, Vec<Member>>,
    replicas: BTreeMap<ReplicaId, (GroupId, Member)>,
    /// The newest members of each group that any core has ever had.
    memberships: BTreeMap<GroupId, Membership>,
    /// Volumes whose deletion somebody has asked for.
    deleted: BTreeSet<GroupId>,
    /// There was a disaster.
    is_struck: bool,
    /// What is still to happen, with its tick.
    sequels: Vec<(u64, Sequel)>,
    drains: BTreeMap<usize, Drain>,
}

impl ScenarioRun<'_> {
    pub(super) fn found(&mut self, plan: PlannerPlan) {
        let nodes: usize = self.scenario.nodes;
        let meta: GroupSpec = self.cluster.create_group(GroupId::META, 0, plan.meta_voters);
        (nodes..nodes + SPARES).for_each(|spare| self.cluster.kill(spare));
        self.plane = Plane {
            is_ticking: true,
            machines: (0..nodes).map(|_| Machine::default()).collect(),
            zones: plan.zones,
            history: BTreeMap::from([(LogIndex(0), Rc::default())]),
            ..Plane::default()
        };
        (0..nodes).for_each(|node| self.start_engine(node));
        self.inspect();
        let found = Command::FoundCluster {
            id: self.cluster.nodes[0].config.cluster,
            name: "sim".to_owned(),
            nodes: (0..nodes).map(|node| self.record(node)).collect(),
            members: meta.members,
        };
        self.request_until(&found, |catalogue| catalogue.cluster.is_some());
    }

    /// What may happen to a cluster whose replicas have been compared.
    pub(super) fn end_planned(&mut self, plan: PlannerPlan) {
        for _ in 0..plan.disasters {
            self.resume_planned();
            self.disaster();
            self.finish_planned();
        }
        if plan.undeletes && plan.disasters == 0 {
            self.resume_planned();
            self.delete_and_undelete();
            self.finish_planned();
        }
    }

    fn resume_planned(&mut self) {
        self.plane.is_ticking = true;
        for volume in 0..self.volumes.len() {
            // Here it is the catalogue that is tested.
            self.volumes[volume].slots.truncate(1);
            self.volumes[volume]
                .slots
                .iter_mut()
                .for_each(|slot| slot.plan.gap_us = 400_000);
            self.resume_users(volume);
        }
    }

    /// The cluster becomes whole, with equal replicas and all that was acknowledged.
    fn finish_planned(&mut self) {
        self.become_whole();
        (0..self.volumes.len()).for_each(|volume| self.end_users(volume));
        for volume in 0..self.volumes.len() {
            let group: GroupId = self.group_of(volume);
            if self.catalogue().group(group).is_some() {
                // Their snapshots may be gone with the salvage.
                if !self.volumes[volume].is_salvaged {
                    self.read_all(volume);
                }
                self.cluster.quiesce(&self.volumes[volume].load.spec);
            }
        }
    }

    fn record(&self, node: usize) -> NodeRecord {
        NodeRecord {
            id: node_id(node),
            name: format!("n{node}"),
            disks: vec![DiskRecord {
                id: disk_id(node),
                path: "/dev/sdb".to_owned(),
                size_bytes: self.cluster.nodes[node].disk.size_bytes(),
                pool: self.pool(node).to_owned(),
            }],
            configured: Domain {
                zone: format!("z{}", node % self.plane.zones),
                rack: String::new(),
            },
            ..NodeRecord::default()
        }
    }

    /// The newest catalogue that anybody has.
    fn catalogue(&self) -> Rc<Catalogue> {
        Rc::clone(self.plane.history.last_key_value().unwrap().1)
    }

    /// A machine's own clock.
    fn clock(&self, node: usize) -> Duration {
        Duration::from_nanos(self.cluster.nodes[node].clock.read(self.cluster.now).as_nanos())
    }

    fn propose_to(&mut self, leader: usize, command: &Command) {
        self.cluster
            .tell(leader, commands::propose(codec::encode_command(0, command)));
    }

    /// What a person asks for; lost if nobody leads.
    fn request(&mut self, command: &Command) {
        if let Some(leader) = self.leader() {
            self.propose_to(leader, command);
        }
    }

    /// Repeats a request until it has had its effect.
    fn request_until(&mut self, command: &Command, is_done: impl Fn(&Catalogue) -> bool) {
        let end: u64 = self.plane.tick + 120 * TICKS_PER_S;
        while !is_done(&self.catalogue()) {
            assert!(self.plane.tick < end, "[durable] {command:?} has no effect");
            self.request(command);
            self.pass(3);
        }
    }

    fn pass(&mut self, ticks: u64) {
        self.run_to(self.cluster.now + ticks * SECOND / TICKS_PER_S);
    }

    pub(super) fn tick(&mut self) {
        if self.plane.is_ticking {
            self.plane.tick += 1;
            self.run_engines();
            self.run_drains();
            self.cancel_late();
            self.run_sequels();
            self.follow_catalogue();
        }
        self.after_us(1_000_000 / TICKS_PER_S, Act::Inspect);
    }
}

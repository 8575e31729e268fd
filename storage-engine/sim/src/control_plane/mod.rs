//! Simulation of the control plane: the real catalogue in a real meta group, on real cores.
//!
//! The failure vote, the planner, drain approvals, membership steps and disks' duties are the real ones too.
//!
//! | file | content |
//! |---|---|
//! | `engine` | a stand-in for the daemon, which passes facts to those decisions and executes the results |
//! | `copies` | propagation of the catalogue between engines |
//! | `events` | machine and disk failures, partitions, drains, retirements, and the creation and moves of volumes |
//! | `disks` | disk removal, and moves to another pool |
//! | `disaster` | quorum loss and salvage of the meta group, and the return of its old members |
//! | `witnesses` | changes to and from two replicas |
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
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_catalogue::{Catalogue, Command, DiskRecord, Domain, NodeRecord, codec};
use cairn_core::event::{Command as CoreCommand, GroupSpec, Member};
use cairn_core::membership::Membership;
use cairn_history::rng::Rng;

use self::engine::Engine;
use self::events::{Drain, Sequel};
use crate::check::{Counts, Violation, catching};
use crate::cluster::{Cluster, Notice, Setup, disk_id, node_id};
use crate::workload::Workload;

/// Engines and clients act once in a tick.
const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_S: u64 = 10;
/// Machines that can come for those that go.
const SPARES: usize = 3;
const DISK_BYTES: u64 = 256 << 20;
const EVENTS: usize = 16;
/// Runs that end in a disaster, in percent, and the events before it: such a run costs about as much as another.
const DISASTERS: u64 = 40;
const EVENTS_BEFORE_DISASTER: usize = 5;

/// A machine beside its core.
#[derive(Default)]
struct Machine {
    /// While it runs; its disk may have failed.
    engine: Option<Engine>,
    /// The catalogue in its data directory, while the engine does not run.
    copy: Rc<Catalogue>,
    /// Its disk is not in the default pool.
    is_in_other_pool: bool,
    /// Its data will never be back.
    is_dead: bool,
    /// The planner has taken it for lost at some time.
    was_declared_lost: bool,
    /// It reaches only those that are cut off, too.
    is_cut_off: bool,
    /// Until this tick it learns nothing new of the catalogue.
    stale_until: u64,
    /// The last tick in which the meta leader could not have reached its disk by any way.
    absent_at: u64,
}

struct World {
    cluster: Cluster,
    rng: Rng,
    tick: u64,
    /// Those that were ever started.
    machines: Vec<Machine>,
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
    /// Volumes that may have lost acknowledged writes to a salvage.
    salvaged: BTreeSet<GroupId>,
    /// There was a disaster.
    is_struck: bool,
    /// Volumes get two replicas and a witness, and other counts again.
    has_witnesses: bool,
    /// What is still to happen, with its tick.
    sequels: Vec<(u64, Sequel)>,
    drains: BTreeMap<usize, Drain>,
    workloads: BTreeMap<GroupId, Workload>,
    workloads_last: u64,
    counts: Counts,
    is_printing: bool,
}

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool) -> Result<Counts, Violation> {
    run_world(seed, is_printing, false)
}

/// Runs one seed, in which volumes change to and from two replicas.
pub fn run_with_witnesses(seed: u64, is_printing: bool) -> Result<Counts, Violation> {
    run_world(seed, is_printing, true)
}

fn run_world(seed: u64, is_printing: bool, has_witnesses: bool) -> Result<Counts, Violation> {
    catching(|| {
        let mut world = World::found(seed, is_printing);
        world.has_witnesses = has_witnesses;
        for _ in 0..6 {
            world.pass(4);
            world.leader().and_then(|leader| world.create_volume(leader));
        }
        if has_witnesses {
            world.ask_for_witnesses();
        }
        let is_doomed: bool = world.rng.chance(DISASTERS);
        for _ in 0..if is_doomed { EVENTS_BEFORE_DISASTER } else { EVENTS } {
            let pause: u64 = world.rng.between(TICKS_PER_S, 9 * TICKS_PER_S);
            world.pass(pause);
            world.happen();
        }
        if is_doomed {
            world.disaster();
            if world.rng.chance(20) {
                world.become_whole();
                world.disaster();
            }
        }
        world.finish();
        if !is_doomed && world.rng.chance(30) && world.delete_and_undelete().is_some() {
            world.finish();
        }
        world
            .counts
            .insert("simulated seconds".to_owned(), world.tick / TICKS_PER_S);
        world.counts
    })
}

impl World {
    fn found(seed: u64, is_printing: bool) -> Self {
        let mut rng = Rng::new(seed ^ 0x504C_414E);
        let nodes: usize = 4 + rng.pick(4);
        let mut setup = Setup {
            nodes: nodes + SPARES,
            disk_bytes: DISK_BYTES,
            compares: true,
            ..Setup::new(seed)
        };
        setup.limits.log_kept_max = [20, 100, 65_536][rng.pick(3)];
        // Slowly enough, in some runs, for things to happen in the middle of a move.
        setup.limits.catch_up_rate = [32 << 10, 128 << 20][rng.pick(2)];
        let mut cluster = Cluster::new(setup);
        let meta: GroupSpec = cluster.create_group(GroupId::META, 0, if nodes > 4 && rng.chance(50) { 5 } else { 3 });
        cluster.takes_notice = true;
        (nodes..nodes + SPARES).for_each(|spare| cluster.kill(spare));
        let machines = (0..nodes).map(|_| Machine {
            engine: Some(Engine::default()),
            ..Machine::default()
        });
        let mut world = Self {
            cluster,
            zones: 1 + rng.pick(4),
            rng,
            tick: 0,
            machines: machines.collect(),
            blind: None,
            history: BTreeMap::from([(LogIndex(0), Rc::default())]),
            founders: BTreeMap::new(),
            replicas: BTreeMap::new(),
            memberships: BTreeMap::new(),
            deleted: BTreeSet::new(),
            salvaged: BTreeSet::new(),
            is_struck: false,
            has_witnesses: false,
            sequels: Vec::new(),
            drains: BTreeMap::new(),
            workloads: BTreeMap::new(),
            workloads_last: 0,
            counts: Counts::new(),
            is_printing,
        };
        let found = Command::FoundCluster {
            id: world.cluster.nodes[0].config.cluster,
            name: "sim".to_owned(),
            nodes: (0..nodes).map(|node| world.record(node)).collect(),
            members: meta.members,
        };
        while world.catalogue().cluster.is_none() {
            assert!(world.tick < 60 * TICKS_PER_S, "[stuck] the cluster is not founded");
            world.request(&found);
            world.pass(1);
        }
        world
    }

    fn record(&self, node: usize) -> NodeRecord {
        NodeRecord {
            id: node_id(node),
            name: format!("n{node}"),
            disks: vec![DiskRecord {
                id: disk_id(node),
                path: "/dev/sdb".to_owned(),
                size_bytes: DISK_BYTES,
                pool: self.pool(node).to_owned(),
            }],
            configured: Domain {
                zone: format!("z{}", node % self.zones),
                rack: String::new(),
            },
            ..NodeRecord::default()
        }
    }

    /// The newest catalogue that anybody has.
    fn catalogue(&self) -> Rc<Catalogue> {
        Rc::clone(self.history.last_key_value().unwrap().1)
    }

    /// A machine's own clock.
    fn clock(&self, node: usize) -> Duration {
        Duration::from_nanos(self.cluster.nodes[node].clock.read(self.cluster.now).as_nanos())
    }

    fn note(&mut self, what: &str, detail: impl std::fmt::Debug) {
        if self.is_printing {
            eprintln!("{:>5} {what}: {detail:?}", self.tick);
        }
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    fn propose(&mut self, leader: usize, command: &Command) {
        let data = codec::encode_command(0, command).into();
        self.cluster.start_command(
            leader,
            CoreCommand::Propose {
                group: GroupId::META,
                data,
            },
        );
    }

    /// What a person asks for; lost if nobody leads.
    fn request(&mut self, command: &Command) {
        if let Some(leader) = self.leader() {
            self.propose(leader, command);
        }
    }

    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.tick += 1;
            self.run_cores(TICK);
            self.run_engines();
            self.run_drains();
            self.cancel_late();
            self.run_sequels();
            self.run_clients();
        }
    }

    /// Clients hear of replies at once, so that what was acknowledged is looked for on the media at that moment.
    fn run_cores(&mut self, duration: Duration) {
        let end: u64 = self.cluster.now + u64::try_from(duration.as_nanos()).unwrap();
        while self.cluster.next_at().is_some_and(|at| at <= end) {
            self.cluster.step();
            for notice in std::mem::take(&mut self.cluster.notices) {
                match notice {
                    Notice::Replied { node, device, tag } => {
                        self.workloads
                            .values_mut()
                            .for_each(|workload| workload.on_reply(&mut self.cluster, node, device, tag));
                    }
                    Notice::DiskFailed { node, why, .. } => panic!("[disk] node {node} gives its disk up: {why}"),
                    _ => {}
                }
            }
        }
        self.cluster.advance_to(end);
    }

    /// Ends the work on a volume, and what is known of its contents.
    fn dismiss_clients(&mut self, group: GroupId) {
        if let Some(mut workload) = self.workloads.remove(&group) {
            while !workload.clients.is_empty() {
                workload.close(&mut self.cluster, 0);
            }
        }
    }

    /// Each volume has a client, which goes to another node when its own dies.
    fn run_clients(&mut self) {
        let catalogue: Rc<Catalogue> = self.catalogue();
        let serving: Vec<usize> = self.serving();
        for volume in catalogue.volumes.values().filter(|volume| {
            volume.has_majority() && !volume.name.starts_with("unused") && !self.deleted.contains(&volume.group)
        }) {
            let workload = self.workloads.entry(volume.group).or_insert_with(|| {
                self.workloads_last += 1;
                let stamp: u64 = self.workloads_last << 32;
                let mut workload = Workload::with_stamps_after(volume.spec(), self.rng.draw(), stamp);
                (workload.window_blocks, workload.blocks_max) = (64, 4);
                if self.salvaged.contains(&volume.group) {
                    // Nobody knows what it holds now. Its replicas must still come to hold the same.
                    workload.mix.write = 100;
                }
                workload
            });
            workload.spec = volume.present_spec();
            // While the number of replicas changes, the smaller majority may be the one that counts.
            workload.liars = volume
                .replicas
                .len()
                .saturating_sub(volume.replicas_planned())
                .div_ceil(2)
                + usize::from(volume.replicas_planned() > volume.replicas.len());
            if self.has_witnesses {
                // Between two counts a volume may have three, four or five members. Two copies are promised unless one count is 1.
                let counts: [usize; 2] = [volume.shape().data, volume.replicas_wanted()];
                let copies: usize = if counts.contains(&1) { 1 } else { 2 };
                workload.liars = (volume.replicas.len() / 2 + 1).saturating_sub(copies);
            }
            if self.is_struck {
                // The catalogue may be wrong about their number.
                workload.liars = volume.replicas.len() / 2;
            }
            workload.drop_crashed(&self.cluster);
            match workload.clients.first() {
                _ if serving.is_empty() || !self.rng.chance(25) => {}
                None => workload.open(&mut self.cluster, serving[self.rng.pick(serving.len())]),
                Some(client) if client.under_way() > 0 => {}
                Some(client) if client.refused.is_some() => workload.close(&mut self.cluster, 0),
                Some(_) => {
                    workload.submit_one(&mut self.cluster, 0);
                }
            }
        }
    }
}

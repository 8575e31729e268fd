//! Faults that meet hibernating volumes, with no client to wake them.
//!
//! Each round waits until all replicas hibernate, and makes one node fail. Soon afterwards every volume must have a leader elsewhere,
//! and the real planner must refuse to let a second node go. Then the node heals, and all that was written must be there.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::observation::{Observation, ReplicaReport};
use cairn_catalogue::planner::{Permit, Planner};
use cairn_catalogue::{Catalogue, NodeRecord, ReplicaRecord, VolumeRecord};
use cairn_core::event::{Command, DeviceId, GroupSpec, GroupStatus};
use cairn_history::rng::Rng;

use crate::check::{Counts, Violation, catching};
use crate::cluster::{Cluster, SECOND, Setup, disk_id, node_id, ops};
use crate::mutant::Mutant;

const VOLUMES: u64 = 5;
const ROUNDS: u8 = 6;
const FOREVER: u64 = 3600 * SECOND;
/// An election timeout, a beat, and the time for which a follower counts as live after its last answer.
const NOTICED_WITHIN: Duration = Duration::from_millis(2500);
/// With many split votes.
const ELECTED_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Crash,
    Pause,
    Partition,
    /// The node can send, but receives nothing.
    Deafness,
    Hang,
    /// Its replicas are dropped, and its disk keeps beating.
    Drop,
    /// The same, and its links break before it can say so.
    SilentDrop,
}

struct World {
    cluster: Cluster,
    rng: Rng,
    /// With the byte that each holds.
    volumes: Vec<(GroupSpec, u8)>,
    counts: Counts,
}

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool, mutant: Mutant) -> Result<Counts, Violation> {
    catching(|| {
        let mut rng: Rng = Rng::new(seed);
        let mut setup: Setup = Setup {
            mutant,
            nodes: [3, 3, 5][rng.pick(3)],
            disk_bytes: 128 << 20,
            drift_ppm_max: 20_000,
            ..Setup::new(seed)
        };
        setup.timing.idle_ticks = [3, 20, 200][rng.pick(3)];
        setup.link_latency.1 *= [1, 60][rng.pick(2)];
        let mut world: World = World {
            cluster: Cluster::new(setup),
            rng,
            volumes: Vec::new(),
            counts: Counts::new(),
        };
        world.cluster.trace.is_printing |= is_printing;
        for number in 0..VOLUMES {
            let mut members: Vec<usize> = world.nodes().collect();
            members.rotate_left(world.rng.pick(3));
            let spec: GroupSpec = world.cluster.create_group_on(GroupId(2 + number), 16, &members);
            world.volumes.push((spec, 0));
        }
        for round in 1..=ROUNDS {
            let fault: Fault = [
                Fault::Crash,
                Fault::Pause,
                Fault::Partition,
                Fault::Deafness,
                Fault::Hang,
            ][world.rng.pick(5)];
            let victim: usize = world.fail(fault);
            world.use_one(victim, round);
            if fault == Fault::Crash {
                world.await_hibernation();
                world.check(victim);
            }
            world.heal(victim);
        }
        let fault: Fault = [Fault::Drop, Fault::SilentDrop][world.rng.pick(2)];
        let victim: usize = world.fail(fault);
        (0..VOLUMES).for_each(|_| world.use_one(victim, 0));
        world.counts
    })
}

impl World {
    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.cluster.nodes.len()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.volumes.iter().map(|(spec, _)| spec.group).collect()
    }

    fn await_hibernation(&mut self) {
        let groups: Vec<GroupId> = self.groups();
        let hibernate = |cluster: &Cluster| {
            cluster
                .nodes
                .iter()
                .flat_map(|node| &node.core)
                .all(|core| groups.iter().all(|group| core.is_hibernating(*group)))
        };
        assert!(
            self.cluster.run_until(Duration::from_secs(60), hibernate),
            "[liveness] idle volumes do not hibernate"
        );
        self.cluster.run(Duration::from_nanos(self.rng.below(3 * SECOND)));
    }

    /// Makes a node fail, and returns it.
    fn fail(&mut self, fault: Fault) -> usize {
        self.await_hibernation();
        let victim: usize = self.rng.pick(self.nodes().len());
        let others: Vec<usize> = self.nodes().filter(|node| *node != victim).collect();
        *self.counts.entry(format!("{fault:?} during hibernation")).or_default() += 1;
        match fault {
            Fault::Crash => self.cluster.crash(victim),
            Fault::Pause => self.cluster.pause(victim, 40 * SECOND),
            Fault::Partition => {
                self.cluster.isolate(victim);
                // A node that answers late messages has not failed yet.
                self.cluster.deafen(victim);
            }
            Fault::Deafness => self.cluster.deafen(victim),
            Fault::Hang => {
                self.cluster.hang_disk(victim, FOREVER, true);
                // Only a disk that has something to do can be seen to hang.
                self.cluster.start_command(victim, Command::Checkpoint);
            }
            Fault::Drop | Fault::SilentDrop => {
                for other in others.iter().filter(|_| fault == Fault::SilentDrop) {
                    self.cluster.break_link(victim, *other);
                }
                for group in self.groups() {
                    self.cluster.start_command(victim, Command::DropGroup(group));
                }
            }
        }
        self.cluster.run(NOTICED_WITHIN);
        self.check(victim);
        victim
    }

    fn check(&mut self, victim: usize) {
        for (spec, _) in self.volumes.clone() {
            let is_led = |cluster: &Cluster| cluster.claimants(spec.group).iter().any(|node| *node != victim);
            if !is_led(&self.cluster) {
                assert!(
                    self.cluster.run_until(ELECTED_WITHIN, is_led),
                    "[liveness] group {} gets no new leader",
                    spec.group
                );
                self.cluster.run(NOTICED_WITHIN);
            }
            let permit: Permit = self.permit(&spec, victim);
            assert!(
                matches!(permit, Permit::Withheld(_)),
                "[error] a drain is approved although node {victim} has failed"
            );
        }
    }

    /// Asks for a drain that leaves a quorum only with the victim, whose engine claims that all is well.
    fn permit(&mut self, spec: &GroupSpec, victim: usize) -> Permit {
        let (mut catalogue, mut seen): (Catalogue, Observation) = Default::default();
        let count: usize = self.nodes().len();
        for node in self.nodes() {
            let status: Option<GroupStatus> = (node != victim).then(|| self.cluster.status(node, spec.group));
            seen.replicas.insert(
                ReplicaId(node as u64 + 1),
                status.as_ref().map(ReplicaReport::of).unwrap_or_default(),
            );
            seen.capacities.insert(disk_id(node), 1);
            let mut record: NodeRecord = NodeRecord {
                id: node_id(node),
                ..NodeRecord::default()
            };
            record.drain.is_permitted = count == 5 && node == (victim + 2) % count;
            catalogue.nodes.insert(record.id, record);
        }
        let replicas: Vec<ReplicaRecord> = spec.members.iter().copied().map(ReplicaRecord::made).collect();
        catalogue.volumes.insert(
            spec.group,
            VolumeRecord {
                group: spec.group,
                replicas,
                ..VolumeRecord::default()
            },
        );
        Planner::default().permit(
            &catalogue,
            &seen,
            &catalogue.nodes[&node_id((victim + 1) % count)],
            "",
            Duration::ZERO,
        )
    }

    /// Checks a volume's content, and overwrites it.
    fn use_one(&mut self, victim: usize, byte: u8) {
        let (node, volume): (usize, usize) = ((victim + 1) % self.nodes().len(), self.rng.pick(self.volumes.len()));
        let (spec, held) = &mut self.volumes[volume];
        let device: DeviceId = self.cluster.open(node, spec);
        let found: Bytes = self.cluster.read(node, device, 0, 4096);
        assert_eq!(
            found[0],
            std::mem::replace(held, byte),
            "[content] of group {}",
            spec.group
        );
        let write: BlockOp = ops::write(0, vec![byte; 4096]);
        assert_eq!(
            self.cluster.call(node, device, write),
            Ok(BlockReply::Done),
            "[error] a write"
        );
        self.cluster.close(node, device);
    }

    /// Afterwards all replicas are equal, and none is reported as silent.
    fn heal(&mut self, victim: usize) {
        self.cluster.heal();
        self.cluster.heal_disk(victim);
        self.cluster.start_if_down(victim);
        self.cluster.run(Duration::from_nanos(
            self.cluster.nodes[victim].paused_until.saturating_sub(self.cluster.now) + 6 * SECOND,
        ));
        self.await_hibernation();
        for (spec, _) in self.volumes.clone() {
            self.cluster.quiesce(&spec);
            let permit: Permit = self.permit(&spec, (self.cluster.claimants(spec.group)[0] + 1) % self.nodes().len());
            assert!(
                matches!(permit, Permit::Due(_)),
                "[liveness] all is well, but a drain is {permit:?}"
            );
        }
    }
}

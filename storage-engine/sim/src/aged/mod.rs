//! Simulation of used disks: unevenly and nearly filled, and overwritten until garbage collection never rests.
//!
//! Up to twelve volumes with one or three replicas share four disks, and each has a writer of 4 KiB to 1 MiB (`volume`). The load
//! continues through all `events`, and after them. The checks:
//!
//! - No overwrite fails, and none waits for longer than [`volume::ANSWERED_WITHIN`] while its volume has a quorum.
//! - No checkpoint lacks a segment, and no disk exceeds its capacity.
//! - Every replica catches up under load, unless the ledger of its disk shows that the volume does not fit.
//! - Every block reads back as it was last written, after a power failure of all nodes, and an export has the same.
//!
//! Damaged disks and networks are left to [`crate::run`].

mod events;
mod volume;

use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex};
use cairn_core::event::SpaceStatus;
use cairn_history::rng::Rng;

use crate::check::{Counts, Violation, catching};
use crate::cluster::{Cluster, SECOND, Setup};
use volume::{MIB, Volume};

const NODES: usize = 4;
const EVENTS: usize = 5;
/// Writers act once in a step.
const STEP: Duration = Duration::from_millis(10);
/// The blocks a second that all writers together ask for: between events, and to fill and age the disks.
const CALM_RATE: u64 = MIB;
const BUSY_RATE: u64 = 64 * MIB;
const CATCHES_UP_WITHIN_S: u64 = 120;
/// A paused transfer waits 5 s for an offer, and is then rolled back.
const SURPLUS_RETURNS_WITHIN: u64 = 7 * SECOND;

struct World {
    cluster: Cluster,
    rng: Rng,
    volumes: Vec<Volume>,
    /// Of each disk, in blocks.
    capacity: u64,
    groups: u64,
    counts: Counts,
}

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool) -> Result<Counts, Violation> {
    catching(|| {
        let mut world: World = World::new(seed, is_printing);
        world.fill();
        if world.rng.chance(50) {
            world.note("disks aged");
            world.overwrite(world.capacity / 2);
        }
        for _ in 0..EVENTS {
            world.happen();
            world.await_replicas();
        }
        world.cut_power();
        for volume in &mut world.volumes {
            volume.verify(&mut world.cluster);
        }
        (0..NODES).for_each(|node| _ = world.cluster.check_exports(node));
        let Cluster { space, now, .. } = world.cluster;
        let totals: [(&str, u64); 3] = [
            ("checkpoints", space.checkpoints),
            ("blocks moved", space.moved),
            ("simulated seconds", now / SECOND),
        ];
        world
            .counts
            .extend(totals.map(|(what, count)| (what.to_owned(), count)));
        world.counts
    })
}

fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.pick(choices.len())]
}

impl World {
    fn new(seed: u64, is_printing: bool) -> Self {
        let mut rng: Rng = Rng::new(seed ^ 0xA6ED_D15C);
        let (segments, segment_mib): (u64, u64) = choose(
            &mut rng,
            &[(32, 2), (48, 2), (64, 2), (32, 4), (32, 4), (64, 4), (32, 8), (160, 2)],
        );
        let mut more: Rng = Rng::new(seed ^ 0x20E5_0000);
        // From this size on, the burst pool has as many spare segments as the reserve.
        let segments: u64 = if segments == 160 && more.chance(30) {
            256
        } else {
            segments
        };
        let mut setup: Setup = Setup {
            nodes: NODES,
            disk_bytes: (segments * segment_mib) << 20,
            segment_bytes: segment_mib << 20,
            compares: true,
            ..Setup::new(seed)
        };
        setup.limits.scrub.bytes_per_s = 0;
        setup.limits.log_kept_max = choose(&mut rng, &[100, 65_536]);
        setup.limits.map_bytes_max = choose(&mut rng, &[0, setup.disk_bytes / 4096, setup.disk_bytes / 1024]);
        setup.limits.space.zones = choose(&mut more, &[None, None, Some(4), Some(32)]);
        setup.limits.space.discards = more.chance(30);
        let mut cluster: Cluster = Cluster::new(setup);
        cluster.trace.is_printing = is_printing;
        cluster.await_recovery();
        Self {
            capacity: cluster.space_of(0).capacity_blocks,
            cluster,
            rng,
            volumes: Vec::new(),
            groups: GroupId::META.get(),
            counts: Counts::new(),
        }
    }

    fn note(&mut self, what: &str) {
        let space: String = self.cluster.describe_space();
        self.cluster
            .trace
            .say(self.cluster.now, format_args!("=== {what}: {space}"));
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    fn next_group(&mut self) -> GroupId {
        self.groups += 1;
        GroupId(self.groups)
    }

    fn draw_members(&mut self) -> Vec<usize> {
        let (first, count): (usize, usize) = (self.rng.pick(NODES), choose(&mut self.rng, &[1, 3, 3]));
        (first..first + count).map(|node| node % NODES).collect()
    }

    /// Creates the volumes, and writes them until the fullest disk is as full as the seed wants it.
    fn fill(&mut self) {
        let count: u64 = self.rng.between(2, 12);
        let plans: Vec<(Vec<usize>, u64)> = (0..count)
            .map(|_| (self.draw_members(), self.rng.between(1, 8)))
            .collect();
        let weight_on = |node: usize| -> u64 {
            plans
                .iter()
                .filter(|(members, _)| members.contains(&node))
                .map(|(_, weight)| weight)
                .sum()
        };
        let heaviest: u64 = (0..NODES).map(weight_on).max().unwrap();
        let filled: u64 = self.capacity * choose(&mut self.rng, &[60, 80, 90, 95, 100]) / 100;
        for (members, weight) in &plans {
            let (group, length): (GroupId, u64) = (self.next_group(), choose(&mut self.rng, &[1, 1, 8, MIB]));
            let mut volume: Volume = Volume::create(&mut self.cluster, group, self.capacity, members, length);
            volume.grow_by(filled * weight / heaviest);
            self.volumes.push(volume);
        }
        self.await_growth(0);
    }

    /// Lets one step pass, in which the writers together overwrite `rate` blocks a second. Returns how many were acknowledged.
    fn step(&mut self, rate: u64) -> u64 {
        let each: f64 = rate as f64 * STEP.as_secs_f64() / self.volumes.len() as f64;
        let written: u64 = self
            .volumes
            .iter_mut()
            .map(|volume| volume.act(&mut self.cluster, &mut self.rng, each))
            .sum();
        self.cluster.run(STEP);
        written
    }

    fn pass(&mut self, nanos: u64) {
        let end: u64 = self.cluster.now + nanos;
        while self.cluster.now < end {
            self.step(CALM_RATE);
        }
    }

    /// Overwrites so many blocks quickly, or as many as can be in ten seconds.
    fn overwrite(&mut self, mut blocks: u64) {
        let end: u64 = self.cluster.now + 10 * SECOND;
        while blocks > 0 && self.cluster.now < end {
            blocks = blocks.saturating_sub(self.step(BUSY_RATE));
        }
    }

    fn await_growth(&mut self, rate: u64) {
        while self.volumes.iter().any(Volume::is_growing) {
            self.step(rate);
        }
    }

    /// Waits under load until all replicas have what is committed now. A volume that does not fit a disk is trimmed until it does.
    fn await_replicas(&mut self) {
        for number in 0..self.volumes.len() {
            let (group, members): (GroupId, Vec<usize>) =
                (self.volumes[number].spec.group, self.volumes[number].members.clone());
            let committed = members.iter().map(|node| self.cluster.status(*node, group).committed);
            let target: LogIndex = committed.max().unwrap();
            let mut waited_s: u64 = 0;
            while let Some(node) = members
                .iter()
                .find(|node| self.cluster.status(**node, group).applied < target)
            {
                assert!(
                    waited_s < CATCHES_UP_WITHIN_S,
                    "[liveness] node {node} does not catch up: {:?}; {}",
                    self.cluster.status(*node, group),
                    self.cluster.describe_space()
                );
                let has_reported: bool = self.cluster.space_of(*node).starved > 0;
                if has_reported && !self.cluster.short_of_room(&members, group).is_empty() {
                    self.note("volumes trimmed to fit a replica's disk");
                    self.volumes[number].trim_half(&mut self.cluster);
                }
                self.pass(SECOND);
                waited_s += 1;
            }
        }
        (0..NODES).for_each(|node| self.check_capacity(node));
    }

    /// A replica that a quorum needs may overdraw by 1/32. A transfer pauses only once it is beyond that, and must then give its
    /// surplus back.
    fn check_capacity(&mut self, node: usize) {
        let groups: Vec<GroupId> = self
            .volumes
            .iter()
            .filter(|volume| volume.members.contains(&node))
            .map(|volume| volume.spec.group)
            .collect();
        let end: u64 = self.cluster.now + SURPLUS_RETURNS_WITHIN;
        let mut was_receiving: bool = false;
        loop {
            let space: SpaceStatus = self.cluster.space_of(node);
            if space.used_blocks() <= self.capacity + self.capacity / 32 {
                return;
            }
            was_receiving |= groups
                .iter()
                .any(|group| self.cluster.status(node, *group).catch_up.is_some());
            assert!(
                was_receiving && self.cluster.now < end,
                "[ledger] node {node} exceeds its capacity: {space:?}"
            );
            self.pass(SECOND / 10);
        }
    }
}

//! Generates a scenario from a seed, by swarm testing (Groce et al., 2012).
//!
//! Each feature is drawn independently, and most are off in any one seed. Enabling everything at once would hide the bugs that need
//! something to be absent: a cluster that crashes constantly never gets far enough to meet them. A feature of volumes that is on is
//! given to the first volume, so that features meet there, and to each other volume by chance.

use cairn_format::superblock::Geometry;
use cairn_history::rng::Rng;

use super::{ClientPlan, Direction, Fate, PlannerPlan, Scenario, VolumePlan, schedule};
use crate::capped::Hardware;
use crate::trials::Trial;

pub(super) const MS: u64 = 1_000;
pub(super) const S: u64 = 1_000_000;

/// A feature of volumes: the percentage of seeds that have it, and how a volume gets it.
type VolumeFeature = (u64, fn(&mut Rng, &mut VolumePlan));

const VOLUME_FEATURES: [VolumeFeature; 5] = [
    (30, |rng, volume| {
        (volume.witness, volume.goes_alone) = (volume.members.len() == 3, rng.chance(50));
    }),
    (35, |_, volume| volume.encrypted = true),
    (30, |_, volume| (volume.snapshots, volume.clones) = (true, true)),
    (15, |_, volume| volume.restored = true),
    (20, |_, volume| volume.rests = true),
];

impl Scenario {
    /// The scenario of a seed.
    pub fn draw(seed: u64) -> Self {
        let rng: &mut Rng = &mut Rng::new(seed ^ 0x5CE7_A210);
        let [planned, aged, full, capped, blocked, reverts, loses]: [bool; 7] =
            [15, 15, 20, 15, 30, 25, 20].map(|percent| rng.chance(percent));
        // More nodes than replicas, where a lost one can be replaced.
        let nodes: usize = pick(rng, if planned { &[4, 4, 5, 6, 7] } else { &[3, 3, 3, 4, 4, 5] });
        let mut scenario: Self = Self {
            seed,
            hardware: capped.then(|| pick(rng, &[Hardware::Lan, Hardware::Cloud, Hardware::HardDisk])),
            planner: planned.then(|| PlannerPlan {
                zones: 1 + rng.pick(4),
                meta_voters: if nodes > 4 && rng.chance(50) { 5 } else { 3 },
                disasters: pick(rng, &[0, 0, 0, 0, 1, 1, 2]),
                undeletes: rng.chance(25),
            }),
            volumes: (0..pick(rng, &[1, 1, 2, 3, 4]))
                .map(|_| draw_volume(rng, nodes))
                .collect(),
            heal_at_us: rng.between(30 * S, 50 * S),
            heal_order: shuffled(rng, nodes),
            corrupts_structures: loses && rng.chance(50),
            trial: Trial::draw(rng),
            ..draw_settings(rng, nodes)
        };
        for (percent, give) in VOLUME_FEATURES {
            let is_on: bool = rng.chance(percent);
            for (number, volume) in scenario.volumes.iter_mut().enumerate().filter(|_| is_on) {
                if number == 0 || rng.chance(60) {
                    give(rng, volume);
                }
            }
        }
        let busy: u64 = 1 + scenario.volumes.len() as u64;
        for volume in &mut scenario.volumes {
            (volume.snapshots, volume.points) = (volume.snapshots || reverts, reverts && rng.chance(60));
            volume.clients.iter_mut().for_each(|client| client.gap_us *= busy);
        }
        if scenario.volumes[0].rests {
            scenario.idle_ticks = Some(pick(rng, &[3, 20]));
        }
        scenario.strand(rng, blocked);
        if aged || full {
            scenario.fill_disks(rng, aged, full);
            if reverts && scenario.volumes[0].witness && rng.chance(70) {
                scenario.crowd_witness();
            }
        } else if rng.chance(20) {
            scenario.come_round();
        }
        scenario.faults = schedule::draw(rng, &scenario, (reverts, loses));
        scenario
    }

    /// Chooses the fate of the nodes that heal last. If `blocks`, those are so many that volumes lose their quorum beside one that keeps it.
    fn strand(&mut self, rng: &mut Rng, blocks: bool) {
        let failures: [Fate; 6] = [
            Fate::PoweredOff,
            Fate::PoweredOff,
            Fate::Paused,
            Fate::Hung,
            Fate::Isolated(Direction::Both),
            Fate::Isolated(Direction::In),
        ];
        self.fate = match rng.below(10) {
            0..5 if !blocks => Fate::Unchanged,
            5 if !blocks => Fate::Emptied {
                is_silent: rng.chance(50),
            },
            _ => pick(rng, &failures),
        };
        if blocks {
            let healed: usize = 1 + rng.pick(self.nodes - 2);
            let mut bystander: VolumePlan = draw_volume(rng, self.nodes);
            bystander.members = self.heal_order[..if healed > 1 { 3 } else { 1 }].to_vec();
            bystander.clients.truncate(1);
            bystander.clients[0].gap_us = 200 * MS;
            self.volumes.push(bystander);
            self.healed_first = Some(healed);
        }
    }

    /// Small disks, unevenly filled. If `is_full`, the fullest has next to nothing left, or the clients are about to fill it.
    fn fill_disks(&mut self, rng: &mut Rng, is_aged: bool, is_full: bool) {
        (self.disk_mib, self.segment_mib) = pick(rng, &[(48, 2), (48, 2), (64, 2), (64, 2), (96, 2), (80, 4)]);
        let geometry: Geometry = Geometry::for_device(self.disk_mib << 20, self.segment_mib << 20).unwrap();
        let percent: u64 = pick(rng, if is_full { &[85, 95, 100] } else { &[55, 65, 75] });
        let filled: u64 = cairn_core::capacity::capacity_blocks(&geometry) * percent / 100;
        for node in 0..self.nodes {
            let ballast = VolumePlan {
                members: vec![node],
                ..VolumePlan::default()
            };
            self.volumes.extend(rng.chance(30).then_some(ballast));
        }
        let weights: Vec<u64> = self.volumes.iter().map(|_| rng.between(1, 8)).collect();
        let weight_on = |node: usize| {
            let weighted = self.volumes.iter().zip(&weights);
            weighted
                .filter(|(volume, _)| volume.members.contains(&node))
                .map(|(_, weight)| weight)
                .sum()
        };
        let heaviest: u64 = (0..self.nodes).map(weight_on).max().unwrap();
        for (volume, weight) in self.volumes.iter_mut().zip(weights) {
            volume.filled_blocks = filled * weight / heaviest;
            volume.blocks = volume.filled_blocks * pick(rng, if is_full { &[100, 150, 200] } else { &[100] }) / 100;
            volume.ageing_writes = u64::from(is_aged) * volume.filled_blocks / 8;
            (volume.blocks_max, volume.write_percent) = (pick(rng, &[8, 40, 256]), 60);
            if rng.chance(70) {
                (volume.trim_percent, volume.zero_percent) = (0, 0);
            }
        }
    }

    /// The first volume leaves its replicas space for its snapshots, and ballast takes what it was given of its witness's disk. One
    /// of its replicas heals last.
    fn crowd_witness(&mut self) {
        let (mut ballast, first) = (VolumePlan::default(), &mut self.volumes[0]);
        (ballast.blocks, ballast.filled_blocks) = (first.filled_blocks, first.filled_blocks);
        (ballast.members, ballast.blocks_max) = (vec![first.members[2]], 256);
        (first.blocks, first.filled_blocks) = (ballast.blocks / 3, ballast.blocks / 3);
        let last: usize = first.members[1];
        self.heal_order.sort_by_key(|node| *node == last);
        self.healed_first = Some(self.nodes - 1);
        self.volumes.push(ballast);
    }

    /// Small volumes on small disks: the log comes round to where it began.
    fn come_round(&mut self) {
        (self.disk_mib, self.segment_mib) = (52, 2);
        for volume in &mut self.volumes {
            (volume.blocks, volume.blocks_max, volume.write_percent) = (volume.blocks.min(700), 40, 60);
            volume.clients.iter_mut().for_each(|client| client.depth = 8);
        }
    }
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.pick(choices.len())]
}

pub(super) fn signed(rng: &mut Rng, max: i64) -> i64 {
    i64::try_from(rng.below(2 * max.unsigned_abs() + 1)).unwrap() - max
}

/// The nodes in a random order.
fn shuffled(rng: &mut Rng, nodes: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..nodes).collect();
    order.sort_by_cached_key(|_| rng.draw());
    order
}

fn draw_settings(rng: &mut Rng, nodes: usize) -> Scenario {
    let drift_max: i64 = pick(rng, &[0, 2_000, 20_000]);
    Scenario {
        nodes,
        segment_mib: pick(rng, &[2, 4, 4, 16]),
        write_latency_us: (60, pick(rng, &[200, 900, 900, 8_000])),
        read_latency_us: (40, pick(rng, &[300, 2_000])),
        link_latency_us: pick(rng, &[(20, 300), (20, 300), (200, 4_000), (20, 40_000)]),
        drift_ppm: (0..nodes).map(|_| signed(rng, drift_max)).collect(),
        link_bytes_max: pick(rng, &[512 << 10, 16 << 20]),
        card_mib_per_s: pick(rng, &[None, None, Some(114)]),
        ignores_grants: rng.chance(12),
        log_lacked_bytes_max: pick(rng, &[0, 0, 0, 16 << 30]),
        headers_kept_max: pick(rng, &[32, 4096]),
        move_leadership: rng.chance(50),
        scrub_mib_per_s: pick(rng, &[0, 0, 4, 64]),
        log_kept_max: pick(rng, &[20, 20, 100, 400, 65_536]),
        catch_up_mib_per_s: pick(rng, &[0, 1, 8, 64]),
        flatten_kib_per_s: pick(rng, &[0, 512, 512, 4_096]),
        window_segments_max: pick(rng, &[0, 2, 3, 8]),
        collects_always: rng.chance(50),
        zones: pick(rng, &[None, Some(2), Some(8)]),
        discards: rng.chance(30),
        has_caches: rng.chance(50),
        idle_ticks: pick(rng, &[None, None, None, Some(1), Some(4)]),
        puts_in_order: rng.chance(30),
        // So little that next to nothing stays, or some leaves, or all.
        map_bytes_max: pick(rng, &[1, 1, 24 << 10, 0]),
        ..Scenario::default()
    }
}

fn draw_volume(rng: &mut Rng, nodes: usize) -> VolumePlan {
    let mut members: Vec<usize> = shuffled(rng, nodes);
    members.truncate(match rng.below(100) {
        0..6 => 1,
        6..40 if nodes >= 5 => 5,
        _ => 3,
    });
    let client = |rng: &mut Rng, node: usize, writes: bool| ClientPlan {
        node,
        writes,
        depth: pick(rng, &[1, 4, 8]),
        gap_us: pick(rng, &[5 * MS, 12 * MS, 40 * MS]),
    };
    let home: usize = rng.pick(nodes);
    let mut clients: Vec<ClientPlan> = vec![client(rng, home, true)];
    if rng.chance(30) {
        // Somebody reads everywhere: whoever believes to lead is asked.
        clients.extend((0..nodes.min(5)).map(|node| client(rng, node, false)));
    }
    // Readers anywhere, writers beside the first one; writers elsewhere seldom, since they mostly wait and are refused.
    for _ in 0..pick(rng, &[0, 1, 1, 2]) {
        let node: usize = if rng.chance(30) { home } else { rng.pick(nodes) };
        let writes: bool = node == home || rng.chance(10);
        clients.push(client(rng, node, writes));
    }
    VolumePlan {
        blocks: pick(rng, &[40, 256, 700, 1_500, 4_096]),
        hot_blocks: pick(rng, &[1, 2, 8, 40]),
        blocks_max: pick(rng, &[8, 24, 24, 40]),
        members,
        write_percent: pick(rng, &[20, 40, 60]),
        unaligned_percent: pick(rng, &[0, 12, 20]),
        trim_percent: pick(rng, &[0, 3, 6]),
        zero_percent: pick(rng, &[0, 4]),
        clients,
        snapshots: rng.chance(40),
        ..VolumePlan::default()
    }
}

//! Simulates recovery points and reverts: a volume is changed, grows, and goes back to points and snapshots, while its replicas crash,
//! lag and lose their links.
//!
//! During a revert, others try to attach it, read it, take a snapshot and delete the target. Afterwards the volume must be exactly the
//! target, or what it was before if the revert was cancelled. Replicas and offline exports must agree.

mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::block::BlockOp;
use cairn_api::history::{Point, Revert};
use cairn_api::ids::SnapshotId;
use cairn_core::event::{Command, CommandReply, DeviceId, HistoryStep};
use cairn_history::rng::Rng;

use self::volume::{Content, GROUP, Volume};
use crate::check::{Counts, Violation, catching};
use crate::cluster::{Cluster, MILLISECOND, Setup};
use crate::mutant::Mutant;

const ROUNDS: usize = 5;
const NODES: usize = 3;

struct World {
    volume: Volume,
    rng: Rng,
    /// Points and snapshots, as they were taken.
    moments: BTreeMap<SnapshotId, Content>,
    last_id: SnapshotId,
    unix_s: u64,
    counts: Counts,
    is_printing: bool,
}

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool, mutant: Mutant) -> Result<Counts, Violation> {
    catching(|| {
        let mut rng: Rng = Rng::new(seed);
        let mut setup: Setup = Setup {
            mutant,
            disk_bytes: 128 << 20,
            segment_bytes: 2 << 20,
            ..Setup::new(seed)
        };
        setup.limits.map_bytes_max = [0, 16 << 10][rng.pick(2)];
        setup.read_latency.1 = [1, 30][rng.pick(2)] * MILLISECOND;
        let volume: Volume = Volume::new(Cluster::new(setup), 1024 << rng.below(4));
        let mut world: World = World {
            volume,
            rng,
            moments: BTreeMap::new(),
            last_id: SnapshotId(0),
            unix_s: 1 << 30,
            counts: Counts::new(),
            is_printing,
        };
        (0..ROUNDS).for_each(|_| world.round());
        world.volume.cluster.quiesce(&world.volume.spec);
        (0..NODES).for_each(|node| _ = world.volume.cluster.check_exports(node));
        world.counts
    })
}

impl World {
    #[expect(clippy::print_stdout, reason = "the trace that was asked for")]
    fn note(&mut self, what: &str) {
        if self.is_printing {
            println!("{} ms: {what}", self.volume.cluster.now / MILLISECOND);
        }
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    fn next_id(&mut self) -> SnapshotId {
        self.last_id = self.last_id.next();
        self.last_id
    }

    fn step(&mut self, step: HistoryStep) -> bool {
        matches!(
            self.volume.insist(&Command::History(GROUP, step)),
            CommandReply::Committed(_)
        )
    }

    fn detach(&self) -> Command {
        Command::Detach {
            spec: self.volume.spec.clone(),
            force: true,
        }
    }

    fn round(&mut self) {
        let node: usize = self.rng.pick(NODES);
        if self.rng.chance(40) {
            self.note("a replica away");
            self.volume.cluster.crash((node + 1) % NODES);
        }
        let mut devices: Vec<DeviceId> = Vec::new();
        for _ in 0..self.rng.between(2, 4) {
            self.take_moment();
            devices.push(self.volume.change(node, &mut self.rng));
        }
        let (target, snapshot): (SnapshotId, SnapshotId) = (self.choose(), self.next_id());
        let refused: HistoryStep = HistoryStep::Revert { snapshot, target };
        assert!(!self.step(refused.clone()), "[history] an attached volume is reverted");
        devices
            .into_iter()
            .for_each(|device| self.volume.cluster.close(node, device));
        self.volume.insist(&self.detach());
        assert!(!self.step(refused), "[history] a refused revert begins later");
        self.revert(target);
        self.volume.verify(node, None, &self.volume.content.clone());
        if self.rng.chance(30) {
            self.volume.blocks += 768;
            self.volume.insist(&Command::Resize {
                group: GROUP,
                size_blocks: self.volume.blocks,
            });
        }
    }

    fn take_moment(&mut self) {
        self.unix_s += [60, 60, 40_000][self.rng.pick(3)];
        let point: Point = Point {
            unix_s: self.unix_s,
            tag: 0,
        };
        if self.step(HistoryStep::TakePoint {
            point,
            rollouts: Vec::new(),
        }) {
            self.moments.insert(point.id(), self.volume.content.clone());
        }
        if self.last_id.get() == 0 || self.rng.chance(20) {
            let snapshot: SnapshotId = self.next_id();
            self.volume.insist(&Command::CreateSnapshot { group: GROUP, snapshot });
            self.moments.insert(snapshot, self.volume.content.clone());
        }
    }

    /// A snapshot, or a point that it keeps.
    fn choose(&mut self) -> SnapshotId {
        let point: SnapshotId = *self.moments.keys().nth(self.rng.pick(self.moments.len())).unwrap();
        let Some(Point { unix_s, .. }) = Point::of(point) else {
            return point;
        };
        let (snapshot, content): (SnapshotId, Content) = (self.next_id(), self.moments.remove(&point).unwrap());
        if self.step(HistoryStep::Keep { snapshot, point }) {
            self.note("points kept");
            self.moments.insert(snapshot, content);
            return snapshot;
        }
        assert!(unix_s + 3600 < self.unix_s, "[history] a recent point is gone");
        self.note("points expired");
        self.choose()
    }

    /// `None` if no leader knows.
    fn is_reverting(&mut self) -> Option<bool> {
        // A command that changes nothing, and that only a leader which has applied everything completes.
        self.volume.ask(&Command::History(
            GROUP,
            HistoryStep::Keep {
                snapshot: SnapshotId(1),
                point: SnapshotId(1),
            },
        ))?;
        let leader: usize = self.volume.cluster.leader(GROUP)?;
        Some(Revert::of_holder(self.volume.cluster.status(leader, GROUP).holder).is_some())
    }

    fn revert(&mut self, target: SnapshotId) {
        let (snapshot, before): (SnapshotId, Content) = (self.next_id(), self.volume.content.clone());
        let begin: HistoryStep = HistoryStep::Revert { snapshot, target };
        assert!(self.step(begin.clone()), "[error] a revert is refused");
        self.volume.content = self.moments[&target].clone();
        for _ in 0..self.rng.below(5) {
            self.volume.cluster.run(Duration::from_micros(self.rng.below(6000)));
            self.disturb(target, &before);
        }
        self.heal();
        let has_ended = |_| {
            self.volume.cluster.run(Duration::from_millis(100));
            self.is_reverting() == Some(false)
        };
        assert!((0..600).any(has_ended), "[liveness] a revert does not end");
        assert!(
            self.step(begin) && self.is_reverting() != Some(true),
            "[history] a repeated revert begins again"
        );
        self.volume.verify(0, Some(snapshot), &before);
        self.moments.insert(snapshot, before);
        self.note("reverts");
    }

    fn heal(&mut self) {
        let cluster: &mut Cluster = &mut self.volume.cluster;
        cluster.heal();
        for node in 0..NODES {
            if !cluster.nodes[node].is_running() {
                cluster.start(node);
            }
        }
        cluster.await_recovery();
    }

    fn disturb(&mut self, target: SnapshotId, before: &Content) {
        let (Some(true), Some(leader)) = (self.is_reverting(), self.volume.cluster.leader(GROUP)) else {
            return;
        };
        match self.rng.below(7) {
            0 => {
                self.note("power cuts in a revert");
                let running: Vec<usize> = (0..NODES)
                    .filter(|node| self.volume.cluster.nodes[*node].is_running())
                    .collect();
                running.into_iter().for_each(|node| self.volume.cluster.crash(node));
                self.heal();
            }
            1 => {
                self.note("leaders crashed in a revert");
                self.volume.cluster.crash(leader);
                self.heal();
            }
            2 => {
                self.note("leaders isolated in a revert");
                self.volume.cluster.isolate(leader);
                self.volume.cluster.run(Duration::from_millis(self.rng.below(2000)));
                self.heal();
            }
            3 => {
                if self.volume.ask(&Command::History(GROUP, HistoryStep::Cancel)).is_some() {
                    self.note("cancellations");
                    self.volume.content.clone_from(before);
                }
            }
            4 => _ = self.volume.cluster.start_command(leader, Command::Checkpoint),
            _ => self.intrude(
                leader,
                if self.volume.content == *before {
                    self.last_id
                } else {
                    target
                },
            ),
        }
    }

    /// All but the last are answered in the instant at which the leader was found reverting.
    fn intrude(&mut self, leader: usize, target: SnapshotId) {
        self.note("intrusions");
        for command in [
            Command::CreateSnapshot {
                group: GROUP,
                snapshot: self.last_id.next(),
            },
            Command::DeleteSnapshot {
                group: GROUP,
                snapshot: target,
            },
        ] {
            assert_eq!(self.volume.ask(&command), None, "[history] {command:?} during a revert");
        }
        let device: DeviceId = self.volume.cluster.open(leader, &self.volume.spec);
        let is_read: bool = self
            .volume
            .cluster
            .call(
                leader,
                device,
                BlockOp::Read {
                    offset: 0,
                    length: 4096,
                },
            )
            .is_ok();
        self.volume.cluster.close(leader, device);
        self.volume.ask(&self.detach());
        assert!(
            !is_read || self.is_reverting() != Some(true),
            "[history] half a revert is read"
        );
    }
}

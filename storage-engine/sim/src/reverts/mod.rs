//! Simulates recovery points and reverts: a volume is changed, grows, and goes back to points and snapshots, while its replicas crash,
//! lag and lose their links.
//!
//! During a revert, others try to attach it, read it, take a snapshot and delete the target. Afterwards the volume must be exactly the
//! target, or what it was before if the revert was cancelled. Replicas and offline exports must agree.

mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_core::event::{Command, CommandReply, DeviceId, HistoryStep, SpaceStatus};
use cairn_history::rng::Rng;

use self::volume::{Content, GROUP, Volume};
use crate::check::{Counts, Violation, catching};
use crate::cluster::{Cluster, MILLISECOND, Setup, commands, ops};
use crate::mutant::Mutant;

const ROUNDS: usize = 5;
const NODES: usize = 3;
/// A volume gets half of what is left beyond a margin of 512 blocks, and an entry has up to 256.
const FULL_WITHIN_BLOCKS: u64 = 1024;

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
            compares: true,
            ..Setup::new(seed).with_small_disks(128)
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
        commands::detach(&self.volume.spec, true)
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
        Some(self.volume.cluster.status(leader, GROUP).holder.revert().is_some())
    }

    fn revert(&mut self, target: SnapshotId) {
        let (snapshot, before): (SnapshotId, Content) = (self.next_id(), self.volume.content.clone());
        let begin: HistoryStep = HistoryStep::Revert { snapshot, target };
        assert!(self.step(begin.clone()), "[error] a revert is refused");
        self.volume.content = self.moments[&target].clone();
        self.moments.insert(snapshot, before.clone());
        for _ in 0..self.rng.below(5) {
            self.volume.cluster.run(Duration::from_micros(self.rng.below(6000)));
            self.disturb(target, &before);
        }
        self.volume.cluster.heal_and_recover();
        if !self.ends() {
            self.free_space([target, snapshot]);
            assert!(self.ends(), "[liveness] a revert does not end");
        }
        let can_undo: bool = self.moments.contains_key(&snapshot);
        assert!(
            self.step(begin) == can_undo && self.is_reverting() != Some(true),
            "[history] a repeated revert begins again"
        );
        if can_undo {
            self.volume.verify(0, Some(snapshot), &before);
        }
        self.note("reverts");
    }

    /// Waits a minute for the revert to end.
    fn ends(&mut self) -> bool {
        (0..600).any(|_| {
            self.volume.cluster.run(Duration::from_millis(100));
            self.is_reverting() == Some(false)
        })
    }

    /// Only a disk that snapshots have filled may hold up a revert. Deletes those that it does not need, as a user would.
    fn free_space(&mut self, needed: [SnapshotId; 2]) {
        let is_full = |node: usize| {
            let space: SpaceStatus = self.volume.cluster.space_of(node);
            space.live_blocks + space.charged_blocks + FULL_WITHIN_BLOCKS > space.capacity_blocks
        };
        assert!((0..NODES).any(is_full), "[liveness] a revert does not end");
        let points: Option<u64> = self.volume.cluster.status(0, GROUP).history.oldest_point_unix_s;
        assert_eq!(points, None, "[liveness] points do not give way to a revert");
        self.note("reverts that filled a disk");
        let (kept, others): (BTreeMap<SnapshotId, Content>, _) = std::mem::take(&mut self.moments)
            .into_iter()
            .partition(|(id, _)| needed.contains(id));
        self.moments = kept;
        for snapshot in others.into_keys().filter(|id| Point::of(*id).is_none()) {
            self.volume.insist(&Command::DeleteSnapshot { group: GROUP, snapshot });
        }
    }

    fn disturb(&mut self, target: SnapshotId, before: &Content) {
        let (Some(true), Some(leader)) = (self.is_reverting(), self.volume.cluster.leader(GROUP)) else {
            return;
        };
        match self.rng.below(7) {
            0 => {
                self.note("power cuts in a revert");
                (0..NODES).for_each(|node| self.volume.cluster.crash_if_running(node));
                self.volume.cluster.heal_and_recover();
            }
            1 => {
                self.note("leaders crashed in a revert");
                self.volume.cluster.crash(leader);
                self.volume.cluster.heal_and_recover();
            }
            2 => {
                self.note("leaders isolated in a revert");
                self.volume.cluster.isolate(leader);
                self.volume.cluster.run(Duration::from_millis(self.rng.below(2000)));
                self.volume.cluster.heal_and_recover();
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

    /// Whether a command that a revert forbids was done. The revert may have ended since the leader was asked.
    fn comes_after_the_end(&mut self, command: &Command) -> bool {
        let is_done: bool = self.volume.ask(command).is_some();
        let cluster: &mut Cluster = &mut self.volume.cluster;
        let leader: Option<usize> = cluster.leader(GROUP);
        let has_ended = |leader: usize| cluster.status(leader, GROUP).holder.revert().is_none();
        assert!(
            !is_done || leader.is_some_and(has_ended),
            "[history] {command:?} during a revert"
        );
        is_done
    }

    fn intrude(&mut self, leader: usize, target: SnapshotId) {
        self.note("intrusions");
        let snapshot: SnapshotId = self.last_id.next();
        if self.comes_after_the_end(&Command::CreateSnapshot { group: GROUP, snapshot }) {
            let content: Content = self.volume.content.clone();
            self.volume.verify(leader, Some(snapshot), &content);
            self.moments.insert(snapshot, content);
            self.last_id = snapshot;
            return;
        }
        let snapshot: SnapshotId = target;
        if self.comes_after_the_end(&Command::DeleteSnapshot { group: GROUP, snapshot }) {
            self.moments.remove(&snapshot);
            return;
        }
        let device: DeviceId = self.volume.cluster.open(leader, &self.volume.spec);
        let is_read: bool = self.volume.cluster.call(leader, device, ops::read(0, 4096)).is_ok();
        self.volume.cluster.close(leader, device);
        self.volume.ask(&self.detach());
        assert!(
            !is_read || self.is_reverting() != Some(true),
            "[history] half a revert is read"
        );
    }
}

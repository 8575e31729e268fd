//! A cluster of four nodes on capped hardware, with closed-loop clients. Volumes start on the first three, and node 0 leads them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, Tag};
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::config::Limits;
use cairn_core::event::{DeviceId, GroupSpec, GroupStatus, Member, MemberChange, MemberKind};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, MICROSECOND, MILLISECOND, SECOND, Setup, commands, member, ops};
use crate::disk::timing::DiskCaps;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
/// What may be queued to a link without a fault: one window, and a long request of each of 16 gateways.
const QUEUE_BYTES_MAX: usize = 36 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Hardware {
    /// 1 GbE, and SSDs whose writes take 3 ms.
    Lan,
    /// 3,000 IOPS and 125 MiB/s, and a round trip of 1.5 ms.
    Cloud,
    /// 180 MiB/s, with 6 ms for a seek and 8 ms for a flush.
    HardDisk,
}

impl Hardware {
    pub const fn card_bytes_per_s(self) -> u64 {
        match self {
            Self::Lan => 114 * MIB,
            Self::Cloud | Self::HardDisk => 1140 * MIB,
        }
    }

    pub const fn disk_caps(self) -> DiskCaps {
        let (mib_per_s, iops, seek_ms, flush_ms): (u64, u64, u64, u64) = match self {
            Self::Lan => (500, 50_000, 0, 0),
            Self::Cloud => (125, 3000, 0, 0),
            Self::HardDisk => (180, 0, 6, 8),
        };
        DiskCaps {
            bytes_per_s: mib_per_s * MIB,
            iops,
            seek_ns: seek_ms * MILLISECOND,
            flush_ns: flush_ms * MILLISECOND,
        }
    }

    pub(crate) fn apply(self, setup: &mut Setup) {
        let micros: [u64; 3] = match self {
            Self::Lan => [3000, 100, 100],
            Self::Cloud => [600, 600, 750],
            Self::HardDisk => [100, 100, 100],
        };
        [setup.write_latency, setup.read_latency, setup.link_latency] =
            micros.map(|mean| ((mean - 50) * MICROSECOND, (mean + 50) * MICROSECOND));
        (setup.card_bytes_per_s, setup.disk_caps) = (Some(self.card_bytes_per_s()), self.disk_caps());
    }
}

/// What a client asks for.
#[derive(Clone, Copy, Debug)]
pub struct Pattern {
    pub bytes: u64,
    pub depth: u64,
    pub is_random: bool,
    pub is_read: bool,
}

impl Pattern {
    pub const DATABASE: Self = Self::database(1);

    /// Pages at random offsets, so many at a time.
    pub const fn database(depth: u64) -> Self {
        Self::writes(8 * KIB, depth).at_random()
    }

    pub const fn writes(bytes: u64, depth: u64) -> Self {
        Self {
            bytes,
            depth,
            is_random: false,
            is_read: false,
        }
    }

    /// The same requests at random offsets.
    pub const fn at_random(mut self) -> Self {
        self.is_random = true;
        self
    }

    /// Reads of the same size and depth.
    pub const fn reading(mut self) -> Self {
        self.is_read = true;
        self
    }

    /// What one request stores or fetches.
    pub const fn stored_bytes(self) -> u64 {
        self.bytes.next_multiple_of(BLOCK_BYTES)
    }
}

/// A volume with its client.
pub struct Volume {
    pub spec: GroupSpec,
    pub node: usize,
    pub device: DeviceId,
    pattern: Pattern,
    /// Requests that it has made, and the number at which it stops.
    made: u64,
    made_max: u64,
    in_flight: BTreeMap<Tag, u64>,
    latencies: Vec<u64>,
}

pub struct World {
    pub cluster: Cluster,
    pub volumes: Vec<Volume>,
    pub hardware: Hardware,
    /// Node 2 is only the witness of new volumes.
    pub has_witness: bool,
    /// Of all completed requests.
    pub done_bytes: u64,
    /// Of those that were still queued when their client was stopped.
    pub(super) trailing_bytes: u64,
    /// Writes are slices of this.
    noise: Bytes,
}

impl World {
    /// An engine's limits, and a log as long as on a large disk.
    pub fn setup(seed: u64) -> Setup {
        let mut setup: Setup = Setup {
            nodes: 4,
            disk_bytes: 3 << 30,
            segment_bytes: 32 * MIB,
            limits: Limits::default(),
            ..Setup::new(seed)
        };
        (setup.limits.space.window_segments_max, setup.limits.scrub.bytes_per_s) = (Some(32), 0);
        setup
    }

    pub fn new(hardware: Hardware, mut setup: Setup) -> Self {
        hardware.apply(&mut setup);
        let mut cluster: Cluster = Cluster::new(setup);
        let noise: Vec<u8> = (0..5 * MIB / 8)
            .flat_map(|_| cluster.rng.draw().to_le_bytes())
            .collect();
        cluster.await_recovery();
        cluster.run(Duration::from_millis(500));
        Self {
            cluster,
            volumes: Vec::new(),
            hardware,
            has_witness: false,
            done_bytes: 0,
            trailing_bytes: 0,
            noise: noise.into(),
        }
    }

    /// Adds a volume that is attached on `node`, and returns its number.
    pub fn add_volume(&mut self, bytes: u64, node: usize) -> usize {
        let number: usize = self.volumes.len();
        let mut spec: GroupSpec = self.cluster.spec(GroupId(2 + number as u64), bytes / BLOCK_BYTES, 3);
        if self.has_witness {
            spec.members[2].kind = MemberKind::Witness;
        }
        self.cluster.create(&spec);
        let device: DeviceId = self.cluster.open(node, &spec);
        self.volumes.push(Volume {
            spec,
            node,
            device,
            pattern: Pattern::DATABASE,
            made: 0,
            made_max: 0,
            in_flight: BTreeMap::new(),
            latencies: Vec::new(),
        });
        self.pass(number..number + 1, Pattern::DATABASE, 1);
        number
    }

    /// Starts the clients of these volumes, each for so many bytes.
    pub fn start(&mut self, numbers: Range<usize>, pattern: Pattern, bytes: u64) {
        for volume in &mut self.volumes[numbers] {
            (volume.pattern, volume.made, volume.made_max) = (pattern, 0, bytes.div_ceil(pattern.stored_bytes()));
            volume.latencies.clear();
        }
    }

    /// The same, and waits until all clients have ended.
    pub fn pass(&mut self, numbers: Range<usize>, pattern: Pattern, bytes: u64) {
        self.start(numbers, pattern, bytes);
        self.run_until("clients end", |world| {
            world
                .volumes
                .iter()
                .all(|volume| volume.made >= volume.made_max && volume.in_flight.is_empty())
        });
    }

    pub fn stop_clients(&mut self) {
        self.volumes.iter_mut().for_each(|volume| volume.made_max = 0);
        self.pass(0..0, Pattern::DATABASE, 0);
    }

    fn submit(&mut self, number: usize) {
        let volume: &mut Volume = &mut self.volumes[number];
        let Pattern {
            bytes,
            depth,
            is_random,
            is_read,
        }: Pattern = volume.pattern;
        let places: u64 = volume.spec.size_blocks * BLOCK_BYTES / volume.pattern.stored_bytes();
        while volume.made < volume.made_max && (volume.in_flight.len() as u64) < depth {
            let offset: u64 = if is_random {
                self.cluster.rng.below(places)
            } else {
                volume.made % places
            } * volume.pattern.stored_bytes();
            let (length, from): (u32, usize) = (bytes.try_into().unwrap(), 8 * self.cluster.rng.pick(1 << 17));
            let op: BlockOp = if is_read {
                BlockOp::Read { offset, length }
            } else {
                ops::write(offset, self.noise.slice(from..from + length as usize))
            };
            volume
                .in_flight
                .insert(self.cluster.submit(volume.node, volume.device, op), self.cluster.now);
            volume.made += 1;
        }
    }

    /// Lets so many nanoseconds pass, and returns the clients' bytes a second.
    pub fn run(&mut self, nanos: u64) -> u64 {
        let (end, before): (u64, u64) = (self.cluster.now + nanos, self.done_bytes);
        (0..self.volumes.len()).for_each(|number| self.submit(number));
        while self.cluster.next_at().is_some_and(|at| at <= end) {
            self.cluster.step();
            while let Some(((device, tag), result)) =
                self.cluster.nodes.iter_mut().find_map(|node| node.replies.pop_first())
            {
                assert!(result.is_ok(), "[error] {result:?}");
                let number: usize = self.volumes.iter().position(|volume| volume.device == device).unwrap();
                let volume: &mut Volume = &mut self.volumes[number];
                volume
                    .latencies
                    .push(self.cluster.now - volume.in_flight.remove(&tag).unwrap());
                self.done_bytes += volume.pattern.stored_bytes();
                self.trailing_bytes += volume.pattern.stored_bytes() * u64::from(volume.made_max == 0);
                self.submit(number);
                self.check_queues();
            }
        }
        self.cluster.advance_to(end);
        (self.done_bytes - before) * 1000 / (nanos / MILLISECOND)
    }

    fn check_queues(&self) {
        for (from, to) in [(0, 1), (0, 2), (3, 0)] {
            let bytes: usize = self.cluster.queued_bytes(from, to);
            assert!(
                bytes <= QUEUE_BYTES_MAX,
                "[efficiency] node {from} has {bytes} bytes queued for node {to}"
            );
        }
    }

    /// Runs until something holds, and returns the nanoseconds that it took.
    pub fn run_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> u64 {
        let since: u64 = self.cluster.now;
        while !holds(self) {
            assert!(
                self.cluster.now - since < 30 * SECOND,
                "[efficiency] not within 30 s: {what} ({})",
                self.describe()
            );
            self.run(20 * MILLISECOND);
        }
        self.cluster.now - since
    }

    /// The latencies of a volume's requests since this was last asked, sorted.
    pub fn take_latencies(&mut self, number: usize) -> Vec<u64> {
        let mut latencies: Vec<u64> = std::mem::take(&mut self.volumes[number].latencies);
        latencies.sort_unstable();
        latencies
    }

    /// What the leader says of a volume.
    pub fn status(&mut self, number: usize) -> GroupStatus {
        self.cluster.status(0, self.volumes[number].spec.group)
    }

    /// Stops the client of each volume whose members are all up to date, so that its later writes do not count as catch-up. Returns
    /// whether those are all volumes.
    pub fn stop_healthy_volumes(&mut self) -> bool {
        let mut are_all_healthy: bool = true;
        for number in 0..self.volumes.len() {
            let status: GroupStatus = self.status(number);
            if status.behind.is_empty()
                && status.silent.is_empty()
                && status.backlogs.is_empty()
                && status.matched.iter().all(|(_, matched)| matched.get() > 0)
            {
                self.volumes[number].made_max = 0;
            } else {
                are_all_healthy = false;
            }
        }
        are_all_healthy
    }

    /// Gives each volume a learner on node 3.
    pub fn add_learners(&mut self) {
        let member: Member = member(3);
        for Volume { spec, .. } in &mut self.volumes {
            self.cluster.add_replica(3, spec, member.replica);
            self.cluster.start_command(
                0,
                commands::change_members(spec.group, MemberChange::AddLearner(member)),
            );
            spec.members.push(member);
        }
        self.run_until("learners are added", |world| {
            (0..world.volumes.len()).all(|number| world.status(number).matched.len() == 3)
        });
    }

    /// Those beyond the first of each volume.
    pub fn needless_elections(&self) -> u64 {
        self.cluster.nodes.iter().map(|node| node.elections_won).sum::<u64>() - self.volumes.len() as u64
    }

    pub fn compare_replicas(&mut self) {
        self.stop_clients();
        for volume in &self.volumes {
            self.cluster.quiesce(&volume.spec);
        }
    }

    pub fn describe(&self) -> String {
        let Pattern { bytes, depth, .. }: Pattern = self.volumes[0].pattern;
        format!(
            "{:?}, {} volumes, {bytes} bytes at depth {depth}",
            self.hardware,
            self.volumes.len()
        )
    }
}

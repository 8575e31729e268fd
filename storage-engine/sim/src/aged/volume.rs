//! A volume with one writer, on the node of its first replica, and a model of what each block must hold.
//!
//! Payloads are slices of one buffer of numbered blocks, so a full disk takes no memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, Tag};
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{DeviceId, GroupSpec};
use cairn_history::rng::Rng;

use super::STEP;
use crate::cluster::{Cluster, ops};

/// Blocks in a MiB, which is the longest write.
pub(super) const MIB: u64 = 256;
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_secs(30);
const DEPTH: usize = 32;
const PATTERNS: u64 = 1024;
/// The length of the writes by which a volume grows.
const GROWTH_BLOCKS: u64 = 64;

static PAYLOAD: LazyLock<Bytes> = LazyLock::new(|| {
    (1..=PATTERNS + MIB)
        .flat_map(|number| number.to_le_bytes().repeat(BLOCK_SIZE as usize / 8))
        .collect()
});

struct Write {
    blocks: Range<u64>,
    /// That of its first block. The others count on from it.
    pattern: u64,
    since: u64,
}

pub(super) struct Volume {
    pub(super) spec: GroupSpec,
    pub(super) members: Vec<usize>,
    device: Option<DeviceId>,
    /// Blocks in each overwrite.
    length: u64,
    /// The pattern of each block in the part that is written; `None` after a write without an answer.
    model: Vec<Option<u64>>,
    /// That part is to grow to so many blocks.
    target: u64,
    in_flight: BTreeMap<Tag, Write>,
    /// Blocks that the writer may overwrite now.
    budget: f64,
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

fn payload(pattern: u64, blocks: u64) -> Bytes {
    PAYLOAD.slice(index(pattern * BLOCK_BYTES)..index((pattern + blocks) * BLOCK_BYTES))
}

impl Volume {
    pub(super) fn create(cluster: &mut Cluster, group: GroupId, size: u64, members: &[usize], length: u64) -> Self {
        let spec: GroupSpec = cluster.create_group_on(group, size, members);
        Self {
            device: Some(cluster.open(members[0], &spec)),
            spec,
            members: members.to_vec(),
            length,
            model: Vec::new(),
            target: 0,
            in_flight: BTreeMap::new(),
            budget: 0.0,
        }
    }

    fn written(&self) -> u64 {
        self.model.len() as u64
    }

    /// The writer appends so many blocks, or until it is refused.
    pub(super) fn grow_by(&mut self, blocks: u64) {
        self.target = (self.written() + blocks).min(self.spec.size_blocks);
    }

    pub(super) fn is_growing(&self) -> bool {
        self.device.is_some() && self.written() < self.target
    }

    pub(super) fn node_failed(&mut self, node: usize) {
        if node == self.members[0] {
            self.device = None;
            for lba in std::mem::take(&mut self.in_flight)
                .into_values()
                .flat_map(|write| write.blocks)
            {
                self.model.get_mut(index(lba)).map(Option::take);
            }
        }
    }

    fn device(&mut self, cluster: &mut Cluster) -> DeviceId {
        *self
            .device
            .get_or_insert_with(|| cluster.open(self.members[0], &self.spec))
    }

    /// Takes the replies, and sends what `budget` more blocks allow. Returns the blocks that were acknowledged.
    pub(super) fn act(&mut self, cluster: &mut Cluster, rng: &mut Rng, budget: f64) -> u64 {
        if !cluster.nodes[self.members[0]].is_running() {
            return 0;
        }
        let acknowledged: u64 = self.take_replies(cluster);
        let written: u64 = self.written();
        if self.is_growing() {
            self.submit(cluster, rng, written..self.target.min(written + GROWTH_BLOCKS));
        }
        let length: u64 = self.length.min(written);
        self.budget = (self.budget + budget).min(MIB as f64);
        while length > 0 && self.budget >= length as f64 && self.in_flight.len() < DEPTH {
            self.budget -= length as f64;
            let lba: u64 = rng.below(written - length + 1);
            self.submit(cluster, rng, lba..lba + length);
        }
        acknowledged
    }

    /// Sends a write, unless it overlaps one in flight.
    fn submit(&mut self, cluster: &mut Cluster, rng: &mut Rng, blocks: Range<u64>) {
        if self
            .in_flight
            .values()
            .any(|other| other.blocks.start < blocks.end && blocks.start < other.blocks.end)
        {
            return;
        }
        let (device, pattern): (DeviceId, u64) = (self.device(cluster), rng.below(PATTERNS));
        let op: BlockOp = ops::write(blocks.start * BLOCK_BYTES, payload(pattern, blocks.end - blocks.start));
        let tag: Tag = cluster.submit(self.members[0], device, op);
        self.in_flight.insert(
            tag,
            Write {
                blocks,
                pattern,
                since: cluster.now,
            },
        );
    }

    fn take_replies(&mut self, cluster: &mut Cluster) -> u64 {
        let (device, group): (DeviceId, GroupId) = (self.device(cluster), self.spec.group);
        let mut acknowledged: u64 = 0;
        for (tag, write) in std::mem::take(&mut self.in_flight) {
            let blocks: Range<u64> = write.blocks.clone();
            match cluster.take_reply(self.members[0], device, tag) {
                Some(Ok(_)) => {
                    acknowledged += blocks.end - blocks.start;
                    self.model.resize(self.model.len().max(index(blocks.end)), None);
                    blocks
                        .zip(write.pattern..)
                        .for_each(|(lba, pattern)| self.model[index(lba)] = Some(pattern));
                }
                Some(Err(BlockError::NoSpace)) if blocks.start >= self.written() => self.target = 0,
                Some(Err(error)) => panic!(
                    "[error] blocks {blocks:?} of group {group}: {error}; {}",
                    cluster.describe_space()
                ),
                None => {
                    assert!(
                        Duration::from_nanos(cluster.now - write.since) < ANSWERED_WITHIN,
                        "[stuck] blocks {blocks:?} of group {group} on {:?} are not written; {}",
                        self.members,
                        cluster.describe_space()
                    );
                    self.in_flight.insert(tag, write);
                }
            }
        }
        acknowledged
    }

    pub(super) fn trim_half(&mut self, cluster: &mut Cluster) {
        while !self.in_flight.is_empty() {
            cluster.run(STEP);
            self.take_replies(cluster);
        }
        self.model.truncate(self.model.len() / 2);
        self.target = 0;
        let (device, offset): (DeviceId, u64) = (self.device(cluster), self.written() * BLOCK_BYTES);
        let length: u64 = self.spec.size_blocks * BLOCK_BYTES - offset;
        cluster
            .call(self.members[0], device, BlockOp::Trim { offset, length })
            .unwrap();
    }

    /// Reads the volume back, and checks every replica's blocks on its disk. Nothing may be in flight.
    pub(super) fn verify(&mut self, cluster: &mut Cluster) {
        let (device, group): (DeviceId, GroupId) = (self.device(cluster), self.spec.group);
        for (first, patterns) in (0..).step_by(index(MIB)).zip(self.model.chunks(index(MIB))) {
            let length: u32 = u32::try_from(patterns.len()).unwrap() * BLOCK_SIZE;
            let data: Bytes = cluster.read(self.members[0], device, first * BLOCK_BYTES, length);
            for ((lba, pattern), block) in (first..).zip(patterns).zip(data.chunks(BLOCK_SIZE as usize)) {
                let is_right: bool = pattern.is_none_or(|pattern| payload(pattern, 1) == block);
                assert!(
                    is_right,
                    "[history] block {lba} of group {group} is not what was last written"
                );
            }
        }
        for node in cluster.quiesce(&self.spec) {
            cluster.load_maps(node);
            cluster.check_applied_is_durable(node, group);
        }
    }
}

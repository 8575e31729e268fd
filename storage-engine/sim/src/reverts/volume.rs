//! The volume of a simulation of reverts: its client, its control plane, and the model of its content.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{Command, CommandId, CommandReply, DeviceId, GroupSpec};
use cairn_history::rng::Rng;

use crate::cluster::{Cluster, ops};

pub(super) const GROUP: GroupId = GroupId(2);
const READ_BLOCKS: u32 = 256;

/// The stamp of each block that is not zeros.
pub(super) type Content = BTreeMap<u64, u64>;

pub(super) struct Volume {
    pub(super) cluster: Cluster,
    pub(super) spec: GroupSpec,
    pub(super) blocks: u64,
    pub(super) content: Content,
    stamp: u64,
}

impl Volume {
    pub(super) fn new(mut cluster: Cluster, blocks: u64) -> Self {
        let spec: GroupSpec = cluster.create_group(GROUP, blocks, 3);
        Self {
            cluster,
            spec,
            blocks,
            content: Content::new(),
            stamp: 0,
        }
    }

    /// Asks whoever seems to lead, once.
    pub(super) fn ask(&mut self, command: &Command) -> Option<CommandReply> {
        self.cluster
            .run_until(Duration::from_secs(3), |cluster| cluster.leader(GROUP).is_some());
        let node: usize = self.cluster.leader(GROUP)?;
        let id: CommandId = self.cluster.start_command(node, command.clone());
        self.cluster.run_until(Duration::from_secs(3), |cluster| {
            cluster.nodes[node].command_replies.contains_key(&id)
        });
        self.cluster.nodes[node].command_replies.remove(&id)?.ok()
    }

    /// Repeats a command until it is done.
    pub(super) fn insist(&mut self, command: &Command) -> CommandReply {
        let attempt = |_| {
            self.ask(command).or_else(|| {
                self.cluster.run(Duration::from_millis(200));
                None
            })
        };
        (0..100)
            .find_map(attempt)
            .unwrap_or_else(|| panic!("[liveness] {command:?} is refused"))
    }

    /// Writes, zeroes and trims through a node, which keeps the volume attached.
    pub(super) fn change(&mut self, node: usize, rng: &mut Rng) -> DeviceId {
        let device: DeviceId = self.cluster.open_sized(node, &self.spec, self.blocks);
        for _ in 0..rng.between(1, 150) {
            let (first, longest): (u64, u64) = (rng.below(self.blocks), if rng.chance(2) { 700 } else { 4 });
            let blocks = first..(first + rng.between(1, longest)).min(self.blocks);
            let (offset, length): (u64, u64) = (first * BLOCK_BYTES, (blocks.end - first) * BLOCK_BYTES);
            blocks.clone().for_each(|block| _ = self.content.remove(&block));
            let op: BlockOp = match rng.below(10) {
                0 => BlockOp::Trim { offset, length },
                1 => ops::write_zeroes(offset, length, true),
                _ => {
                    let stamped = |block: u64| {
                        self.stamp += 1;
                        self.content.insert(block, self.stamp);
                        self.stamp.to_le_bytes().repeat(512)
                    };
                    ops::write(offset, Vec::from_iter(blocks.map(stamped)).concat())
                }
            };
            assert_eq!(
                self.cluster.call(node, device, op),
                Ok(BlockReply::Done),
                "[error] a write"
            );
        }
        device
    }

    pub(super) fn verify(&mut self, node: usize, snapshot: Option<SnapshotId>, expected: &Content) {
        let device: DeviceId = self.cluster.open_as(node, &self.spec, self.blocks, snapshot);
        for first in (0..self.blocks).step_by(READ_BLOCKS as usize) {
            let bytes: Bytes = self.cluster.read(node, device, first * BLOCK_BYTES, READ_BLOCKS * 4096);
            for (block, data) in (first..).zip(bytes.chunks(4096)) {
                let stamp: [u8; 8] = expected.get(&block).unwrap_or(&0).to_le_bytes();
                assert!(
                    data.starts_with(&stamp) && data.ends_with(&stamp),
                    "[history] block {block} of {snapshot:?} has {:?}, not {stamp:?}",
                    &data[..8]
                );
            }
        }
        self.cluster.close(node, device);
    }
}

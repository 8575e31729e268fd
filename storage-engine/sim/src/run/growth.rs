//! The control plane's part in volume expansion, and in changes of I/O limits.
//!
//! Every running gateway is told the new size and limits at once, as if by the catalogue. The leader is then asked to resize, repeatedly,
//! until some replica has applied the size. Clients use the new range from the start. Their reads and writes there are checked like all
//! others, and rejecting them as out of range is a violation.

use cairn_api::limits::VolumeLimits;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::Command;

use crate::scenario::Kind;

use super::ScenarioRun;
use super::agenda::Act;

impl ScenarioRun<'_> {
    /// A volume is to have so many blocks more.
    pub(super) fn grow(&mut self, volume: usize, blocks: u64) -> Option<()> {
        let own = &mut self.volumes[volume];
        let size_blocks = own.load.window_blocks + blocks;
        if own.load.window_blocks < own.created.size_blocks {
            return None;
        }
        own.load.window_blocks = size_blocks;
        self.cluster.trace.say(
            self.cluster.now,
            format_args!("=== volume {volume} is to have {size_blocks} blocks"),
        );
        // Limits come and go with it; who waits for them waits beside every fault.
        let limits = VolumeLimits {
            iops: self.rng.chance(30).then_some(50),
            bytes_per_s: self.rng.chance(30).then_some(1 << 20),
            ..VolumeLimits::default()
        };
        let update = Command::UpdateVolume {
            writer: cairn_core::event::Writer::default(),
            group: self.group_of(volume),
            size_bytes: size_blocks * BLOCK_BYTES,
            limits,
        };
        for node in 0..self.nodes() {
            if self.cluster.nodes[node].is_running() {
                self.cluster.tell(node, update.clone());
            }
        }
        let is_driven = std::mem::replace(&mut self.volumes[volume].is_growing, true);
        if !is_driven {
            self.drive_growth(volume);
        }
        Some(())
    }

    /// Asks whoever leads, until the size is applied somewhere.
    pub(super) fn drive_growth(&mut self, volume: usize) {
        let group = self.group_of(volume);
        let size_blocks = self.volumes[volume].load.window_blocks;
        let nodes = 0..self.nodes();
        if self.applied_blocks(volume) >= size_blocks {
            self.volumes[volume].is_growing = false;
            return self.count(Kind::Grow);
        }
        // A control plane that is behind may ask for less, in the middle of it.
        let behind = size_blocks - self.rng.below(size_blocks - self.volumes[volume].created.size_blocks);
        for node in nodes {
            if self.cluster.nodes[node].leads(group) {
                for size_blocks in [size_blocks, behind] {
                    self.cluster.tell(node, Command::Resize { group, size_blocks });
                }
            }
        }
        self.within_ms(200, Act::Grow(volume));
    }

    /// The size that a volume has for sure: what is applied somewhere is committed.
    pub(super) fn applied_blocks(&self, volume: usize) -> u64 {
        let group = self.group_of(volume);
        let cores = self.cluster.nodes.iter().filter_map(|node| node.core.as_ref());
        let sizes = cores.filter_map(|core| Some(core.map(group)?.size_blocks()));
        sizes.fold(self.volumes[volume].created.size_blocks, u64::max)
    }
}

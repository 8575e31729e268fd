//! Superblocks on simulated disks. Most runs have none; a node that has them starts with the geometry that they give, as an engine does.

use cairn_api::units::BLOCK_SIZE;
use cairn_core::event::IoId;
use cairn_format::superblock::{self, Geometry, Superblock, second_copy_offset};

use super::{Cluster, Node, disk_id};
use crate::disk::SimDisk;

impl Cluster {
    /// Writes both superblocks to the disk of a node that does not run.
    pub fn write_superblocks(&mut self, number: usize) {
        let (size_bytes, segment_bytes): (u64, u64) = (self.setup.disk_bytes, self.setup.segment_bytes);
        let own: Superblock = Superblock::unclaimed(disk_id(number), size_bytes, segment_bytes, 0).unwrap();
        let node: &mut Node = &mut self.nodes[number];
        assert!(!node.is_running(), "node {number} runs");
        for offset in [0, second_copy_offset(size_bytes)] {
            node.disk.submit(IoId(0), offset, vec![own.encode()]);
            node.disk.complete_all(&mut self.rng);
        }
        node.has_superblocks = true;
    }
}

impl Node {
    /// What a start would find.
    pub(super) fn geometry(&self) -> Geometry {
        match self.has_superblocks {
            true => read(&self.disk).geometry,
            false => self.config.geometry,
        }
    }
}

/// The newer of the two copies.
pub(super) fn read(disk: &SimDisk) -> Superblock {
    let first = disk.read(0, BLOCK_SIZE).unwrap_or_default();
    let size_bytes: u64 = Superblock::decode(&first).map_or(disk.size_bytes(), |own| own.device_size);
    let second = disk
        .read(second_copy_offset(size_bytes), BLOCK_SIZE)
        .unwrap_or_default();
    superblock::choose(&first, &second).expect("[superblock] neither copy is whole")
}

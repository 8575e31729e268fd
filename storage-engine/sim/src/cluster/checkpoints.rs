//! Checks that a segment is reused only if the last durable checkpoint lists it as free.
//!
//! The check runs at the first write to a segment, and reads the checkpoint from the disk alone; disks with injected damage are exempt.
//! If it did not hold, recovery after a crash would follow that checkpoint, or the log after it, to overwritten data.
//!
//! Also recounts the pages of checkpoints, because a start trusts their stored block counts.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::anchor::{ANCHOR_BYTES, ANCHOR_OFFSETS, Anchor};
use cairn_format::chunk;
use cairn_format::counts::{Counts, SlotCount};
use cairn_format::directory::DirectoryChunk;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::{LEAF_SLOTS, LeafKey, LeafPage, PageSlots};
use cairn_format::superblock::Geometry;
use cairn_format::table::{Table, TableSnapshot};
use serde::Serialize;

use super::Cluster;
use crate::disk::SimDisk;

/// What checkpoints and collection have done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct SpaceCounts {
    /// Checkpoints that became durable.
    pub checkpoints: u64,
    /// Segments that they freed.
    pub freed: u64,
    /// Segments that collection has emptied.
    pub emptied: u64,
    /// Blocks that it has moved.
    pub moved: u64,
    /// Of those, the ones that were put in order.
    pub ordered: u64,
    /// Segments that were begun behind a checkpoint, and held against it.
    pub begun: u64,
    /// Leaves of maps that were read back.
    pub read: u64,
}

impl AddAssign for SpaceCounts {
    fn add_assign(&mut self, other: Self) {
        self.checkpoints += other.checkpoints;
        self.freed += other.freed;
        self.emptied += other.emptied;
        self.moved += other.moved;
        self.ordered += other.ordered;
        self.begun += other.begun;
        self.read += other.read;
    }
}

impl Cluster {
    /// The table of a node's last durable checkpoint, if it has one that can be read.
    pub fn last_table(&self, number: usize) -> Option<Table> {
        last_table(&self.nodes[number].disk)
    }

    /// A node has opened its disk. It must have rewritten both anchors, or a delayed write could still replace one.
    pub(super) fn check_anchors(&self, number: usize) {
        let disk: &SimDisk = &self.nodes[number].disk;
        let [first, second]: [Option<Bytes>; 2] = ANCHOR_OFFSETS.map(|offset| disk.read(offset, BLOCK_SIZE).ok());
        assert!(
            disk.was_harmed || first == second,
            "[checkpoint] node {number} serves without having rewritten its anchors"
        );
    }

    /// A node writes the first bytes of a segment.
    pub(super) fn check_begun(&mut self, number: usize, segment: u32) {
        let node = &self.nodes[number];
        // What was done to the disk may have changed what it says.
        if node.disk.was_harmed {
            return;
        }
        let Some(table) = last_table(&node.disk) else { return };
        let is_free = |(first, count): &(u32, u32)| (*first..first + count).contains(&segment);
        assert!(
            table.free.iter().any(is_free),
            "[checkpoint] node {number} begins segment {segment}, which its last durable checkpoint does not call free"
        );
        self.space.begun += 1;
    }

    /// A node's checkpoint is durable. Its first ones are recounted, and then a sample.
    pub(super) fn check_counts(&self, number: usize, generation: u64) {
        let disk: &SimDisk = &self.nodes[number].disk;
        if !disk.was_harmed
            && (generation < 8 || generation.is_multiple_of(8))
            && let Some(table) = last_table(disk).filter(|table| table.counts.is_some())
        {
            assert_eq!(
                table.counts.clone().map(|counts| Counts {
                    uses: Vec::new(),
                    ..counts
                }),
                recount(disk, &self.nodes[number].geometry(), &table),
                "[checkpoint] node {number} stores other counts than its pages have"
            );
        }
    }
}

/// The sums over a table's pages; `None` if one of them is not there.
fn recount(disk: &SimDisk, geometry: &Geometry, table: &Table) -> Option<Counts> {
    // The disk may have grown since the table was made.
    let segments: usize = table
        .counts
        .as_ref()?
        .live_blocks
        .len()
        .min(geometry.segment_count as usize);
    let mut live_blocks: Vec<u32> = vec![0; segments];
    let mut slots: BTreeMap<(GroupId, u64, u64), u64> = BTreeMap::new();
    let read = |chunk: &DirectoryChunk| disk.read(chunk.block * BLOCK_BYTES, chunk.blocks * BLOCK_SIZE).ok();
    let leaves: BTreeMap<LeafKey, StoredLeaf> = match &table.directory {
        Some(directory) => {
            Some(directory.leaves(|_| true, read))
                .filter(|(_, is_intact)| *is_intact)?
                .0
        }
        None => table.leaves.iter().map(|leaf| (leaf.key, leaf.page.into())).collect(),
    };
    for (key, StoredLeaf { page, patch, summary }) in &leaves {
        let snapshots: &[TableSnapshot] = &table.groups.iter().find(|group| group.group == key.group)?.snapshots;
        let bytes: Bytes = disk
            .read(
                page.block * BLOCK_BYTES,
                u32::from(page.at + page.bytes).next_multiple_of(BLOCK_SIZE),
            )
            .ok()?;
        let found: LeafPage = LeafPage::decode(&bytes[page.at.into()..][..page.bytes.into()])
            .ok()
            .filter(|found| found.key == *key)?;
        for block in patch.displaced(&found) {
            live_blocks[geometry.segment_of(block * BLOCK_BYTES)? as usize] += 1;
        }
        let mut data_slots: usize = 0;
        for run in patch.runs(&found) {
            assert!(
                run.birth <= summary.birth_max(),
                "[checkpoint] {key:?} is younger than its summary says"
            );
            if let PageSlots::Data { block, crcs } = run.slots {
                data_slots += crcs.len();
                let interval: u64 = snapshots
                    .iter()
                    .map(|snapshot| snapshot.at)
                    .find(|at| *at >= run.birth)
                    .unwrap_or(u64::MAX);
                *slots.entry((key.group, key.owner, interval)).or_default() += crcs.len() as u64;
                live_blocks[geometry.segment_of(block * BLOCK_BYTES)? as usize] += u32::try_from(crcs.len()).ok()?;
            }
        }
        assert!(
            !summary.is_full() || data_slots == usize::from(LEAF_SLOTS),
            "[checkpoint] {key:?} is not full"
        );
    }
    let slots: Vec<SlotCount> = slots
        .into_iter()
        .map(|((group, owner, interval), slots)| SlotCount {
            group,
            owner,
            interval,
            slots,
        })
        .collect();
    Some(Counts {
        live_blocks,
        slots,
        uses: Vec::new(),
    })
}

/// The table of the last checkpoint that is durable; none if there is none, or if it cannot be read.
fn last_table(disk: &SimDisk) -> Option<Table> {
    let anchors = ANCHOR_OFFSETS.into_iter().filter_map(|offset| {
        let bytes = disk.read(offset, BLOCK_SIZE).ok()?;
        Anchor::decode(&bytes[..ANCHOR_BYTES]).ok()
    });
    let place = anchors.max_by_key(|anchor| anchor.generation)?.checkpoint?.table;
    let mut pieces: Vec<Bytes> = Vec::new();
    let (mut block, mut blocks) = (place.block, place.blocks);
    while block != 0 {
        let bytes = disk.read(block * BLOCK_BYTES, blocks * BLOCK_SIZE).ok()?;
        let (info, body) = chunk::decode(&bytes).ok()?;
        pieces.push(body);
        (block, blocks) = (info.previous_block, info.previous_blocks);
    }
    let mut all = BytesMut::new();
    pieces.iter().rev().for_each(|piece| all.extend_from_slice(piece));
    Table::decode(&all.freeze()).ok()
}

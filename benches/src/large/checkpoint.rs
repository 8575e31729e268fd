//! Rewrites a disk's last checkpoint, so that its empty volume gets the leaves and segments of a [`Layout`].

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::map::LEAF_SLOTS;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor, CheckpointPlace, TablePlace};
use cairn_format::checksum::crc32c;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind};
use cairn_format::counts::{Counts, SegmentUse, SlotCount};
use cairn_format::directory::{Directory, DirectoryChunk, SweepPosition};
use cairn_format::listing::{Encoder, StoredLeaf};
use cairn_format::page::LeafKey;
use cairn_format::segment::HeadKind;
use cairn_format::table::{Table, TableGroup};

use super::layout::{self, APPLIED, Layout, SPARE_SEGMENTS, VOLUME};
use crate::solo::{DISK, Disk};

/// As long as the chunks that a core writes.
const CHUNK_BLOCKS: u64 = 64;
const BODY_BYTES: usize = (256 << 10) - chunk::CHUNK_HEAD_BYTES;
/// The predecessor of a chunk that has none.
const NO_CHUNK: TablePlace = TablePlace {
    block: 0,
    blocks: 0,
    chunks: 0,
};

/// Writes the directory, the table and the anchors. Other groups keep their state.
pub(super) fn age(disk: &mut impl Disk, layout: &Layout) {
    let anchors: [Anchor; 2] =
        ANCHOR_OFFSETS.map(|offset| Anchor::decode(&disk.read(offset, BLOCK_SIZE)).expect("an anchor"));
    let mut anchor: Anchor = anchors
        .into_iter()
        .max_by_key(|anchor| anchor.generation)
        .expect("two anchors");
    let place: &mut CheckpointPlace = anchor.checkpoint.as_mut().expect("a checkpoint");
    let (mut block, mut blocks, mut bodies): (u64, u32, Vec<Bytes>) =
        (place.table.block, place.table.blocks, Vec::new());
    while block != 0 {
        let (info, body): (ChunkInfo, Bytes) =
            chunk::decode(&disk.read(block * BLOCK_BYTES, blocks * BLOCK_SIZE)).expect("a chunk");
        bodies.insert(0, body);
        (block, blocks) = (info.previous_block, info.previous_blocks);
    }
    let mut table: Table = Table::decode(&bodies.concat().into()).expect("a table");
    let group: &mut TableGroup = table
        .groups
        .iter_mut()
        .find(|group| group.group == VOLUME)
        .expect("the volume");
    assert_eq!(group.size_blocks, layout.blocks, "the layout is of this volume");
    assert!(table.leaves.is_empty(), "no volume was written to");
    (group.applied.index, group.hard_state.commit) = (APPLIED, APPLIED);
    group.begins_after = group.applied;
    for (first, count) in &mut table.free {
        *count = (*count).min(layout.data.start - *first);
    }
    let mut written: u64 = 0;
    table.directory = Some(write_directory(disk, layout, anchor.generation, &mut written));
    let used = |segment: u32| {
        Some(SegmentUse {
            head: layout.head(segment)?,
            epoch: 1,
            sequence: layout.filled_at(segment),
        })
    };
    table.counts = Some(Counts {
        live_blocks: (0..disk.geometry().segment_count)
            .map(|segment| layout.live_blocks(segment))
            .collect(),
        uses: (0..disk.geometry().segment_count).map(used).collect(),
        slots: vec![SlotCount {
            group: VOLUME,
            owner: 0,
            interval: u64::MAX,
            slots: layout.blocks,
        }],
    });
    place.table = NO_CHUNK;
    for body in table.encode().chunks(BODY_BYTES) {
        place.table = write_chunk(
            disk,
            (ChunkKind::Table, anchor.generation),
            body,
            place.table,
            &mut written,
        );
    }
    for offset in ANCHOR_OFFSETS {
        disk.write(offset, &[anchor.encode()]);
    }
}

fn write_directory(disk: &mut impl Disk, layout: &Layout, generation: u64, written: &mut u64) -> Directory {
    let (mut entries, mut chunks): (Encoder, Vec<DirectoryChunk>) = (Encoder::new(BODY_BYTES), Vec::new());
    let leaves: u64 = layout.blocks / LEAF_SLOTS;
    for leaf in 0..leaves {
        let (key, stored): (LeafKey, StoredLeaf) = layout.entry(leaf);
        entries.push(key, Some(&stored));
        if leaf + 1 == leaves {
            entries.close();
        }
        while let Some((body, last)) = entries.pop() {
            let TablePlace { block, blocks, .. } =
                write_chunk(disk, (ChunkKind::Directory, generation), &body, NO_CHUNK, written);
            let until: SweepPosition = SweepPosition {
                round: 0,
                key: LeafKey {
                    leaf: last.leaf + 1,
                    ..last
                },
            };
            chunks.push(DirectoryChunk {
                generation,
                block,
                blocks,
                crc: crc32c(&body),
                until,
            });
        }
    }
    Directory {
        since: BTreeMap::from([(VOLUME, generation)]),
        next: SweepPosition {
            round: 0,
            key: LeafKey::FIRST,
        },
        chunks,
    }
}

/// Writes a chunk to the spare segments, which have `written` already.
fn write_chunk(
    disk: &mut impl Disk,
    (kind, generation): (ChunkKind, u64),
    body: &[u8],
    previous: TablePlace,
    written: &mut u64,
) -> TablePlace {
    let in_each: u64 = (disk.geometry().segment_blocks() - 1) / CHUNK_BLOCKS;
    let spare: Option<u32> = u32::try_from(*written / in_each)
        .ok()
        .filter(|spare| *spare < SPARE_SEGMENTS);
    let segment: u32 = disk.geometry().segment_count - SPARE_SEGMENTS + spare.expect("enough spare segments");
    let offset: u64 = disk.geometry().segment_offset(segment);
    if written.is_multiple_of(in_each) {
        disk.write(offset, &[layout::header(segment, HeadKind::Index)]);
    }
    let block: u64 = offset / BLOCK_BYTES + 1 + *written % in_each * CHUNK_BLOCKS;
    *written += 1;
    let info: ChunkInfo = ChunkInfo {
        disk: DISK,
        block,
        epoch: 1,
        kind,
        generation,
        previous_block: previous.block,
        previous_blocks: previous.blocks,
    };
    disk.write(block * BLOCK_BYTES, &[chunk::encode(&info, body)]);
    TablePlace {
        block,
        blocks: chunk::chunk_blocks(body.len()),
        chunks: previous.chunks + 1,
    }
}

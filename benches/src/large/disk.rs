//! A modelled disk of any size: a [`Layout`], under a sparse file with the segments that were written since.
//!
//! Client data is zeros, which are not stored. The file keeps the model out of the process's memory, which is measured.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use cairn_api::ids::LogIndex;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::config::Limits;
use cairn_core::map::LEAF_SLOTS;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor, CheckpointPlace, TablePlace};
use cairn_format::chunk::{self, ChunkInfo, ChunkKind};
use cairn_format::counts::{Counts, SlotCount};
use cairn_format::segment::HeadKind;
use cairn_format::superblock::Geometry;
use cairn_format::table::{Table, TableGroup};

use super::layout::{self, Layout, SPARE_SEGMENTS, VOLUME};
use crate::solo::{DISK, Disk, DiskModel, Solo};

/// The entries that the volume has applied: above every birth of the layout.
const APPLIED: LogIndex = LogIndex(1 << 40);
pub(super) static ZEROS: [u8; BLOCK_SIZE as usize] = [0; BLOCK_SIZE as usize];

/// Writes are lost while it is off.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Power {
    On,
    FailsAtAnchor,
    Off,
}

pub(super) struct AgedDisk {
    geometry: Geometry,
    layout: Option<Layout>,
    file: File,
    /// Where each written segment is in the file, and where the next one will be. What precedes the segments is at its own offset.
    places: HashMap<u32, u64>,
    end: u64,
    pub(super) power: Cell<Power>,
    pub(super) reads: u64,
    read_bytes: u64,
    pub(super) written_bytes: u64,
}

impl AgedDisk {
    /// A core creates the volume and writes a checkpoint, which then gets the layout's leaves.
    pub(super) fn new(geometry: Geometry, path: &Path) -> Self {
        let file: File = File::create_new(path).expect("a new file");
        fs::remove_file(path).expect("the file is kept open");
        file.set_len(geometry.segments_start).expect("a sparse file");
        let mut disk: Self = Self {
            geometry,
            layout: None,
            file,
            places: HashMap::new(),
            end: geometry.segments_start,
            power: Cell::new(Power::On),
            reads: 0,
            read_bytes: 0,
            written_bytes: 0,
        };
        for offset in ANCHOR_OFFSETS {
            disk.write(offset, &[Anchor::formatted(DISK).encode()]);
        }
        let mut solo: Solo<Self> = Solo::on(disk, Limits::default(), DiskModel::INSTANT).0;
        let layout: Layout = Layout::new(geometry, &solo.space());
        solo.create_volume(VOLUME, layout.blocks);
        solo.open(VOLUME, layout.blocks);
        solo.checkpoint();
        let mut disk: Self = solo.into_disk();
        disk.age(&layout);
        Self {
            layout: Some(layout),
            ..disk
        }
    }

    /// The volume's size.
    pub(super) fn blocks(&self) -> u64 {
        self.layout.as_ref().map_or(0, |layout| layout.blocks)
    }

    fn age(&mut self, layout: &Layout) {
        let anchors: [Anchor; 2] =
            ANCHOR_OFFSETS.map(|offset| Anchor::decode(&self.read(offset, BLOCK_SIZE)).expect("an anchor"));
        let mut anchor: Anchor = anchors
            .into_iter()
            .max_by_key(|anchor| anchor.generation)
            .expect("two anchors");
        let place: &mut CheckpointPlace = anchor.checkpoint.as_mut().expect("a checkpoint");
        let (mut block, mut blocks, mut bodies): (u64, u32, Vec<Bytes>) =
            (place.table.block, place.table.blocks, Vec::new());
        while block != 0 {
            let (info, body): (ChunkInfo, Bytes) =
                chunk::decode(&self.read(block * BLOCK_BYTES, blocks * BLOCK_SIZE)).expect("a chunk");
            bodies.insert(0, body);
            (block, blocks) = (info.previous_block, info.previous_blocks);
        }
        let mut table: Table = Table::decode(&bodies.concat().into()).expect("a table");
        let group: &mut TableGroup = &mut table.groups[0];
        (group.applied.index, group.hard_state.commit) = (APPLIED, APPLIED);
        group.begins_behind = group.applied;
        table.free = vec![(1, layout.data.start - 1)];
        table.leaves = (0..layout.blocks / LEAF_SLOTS).map(|leaf| layout.leaf(leaf)).collect();
        table.counts = Some(Counts {
            live_blocks: (0..self.geometry.segment_count)
                .map(|segment| layout.live_blocks(segment))
                .collect(),
            slots: vec![SlotCount {
                group: VOLUME,
                owner: 0,
                interval: u64::MAX,
                slots: layout.blocks,
            }],
        });
        place.table = self.write_table(&table.encode(), anchor.generation);
        self.write(anchor.offset(), &[anchor.encode()]);
    }

    fn write_table(&mut self, table: &[u8], generation: u64) -> TablePlace {
        let mut last: TablePlace = TablePlace {
            block: 0,
            blocks: 0,
            chunks: 0,
        };
        let mut bodies = table.chunks(chunk::CHUNK_BODY_BYTES_MAX);
        for segment in self.geometry.segment_count - SPARE_SEGMENTS..self.geometry.segment_count {
            let offset: u64 = self.geometry.segment_offset(segment);
            self.write(offset, &[layout::header(segment, HeadKind::Index)]);
            let stride: u64 = chunk::CHUNK_BLOCKS_MAX.into();
            for (number, body) in (0..(self.geometry.segment_blocks() - 1) / stride).zip(&mut bodies) {
                let block: u64 = offset / BLOCK_BYTES + 1 + number * stride;
                let info: ChunkInfo = ChunkInfo {
                    disk: DISK,
                    block,
                    epoch: 1,
                    kind: ChunkKind::Table,
                    generation,
                    previous_block: last.block,
                    previous_blocks: last.blocks,
                };
                self.write(block * BLOCK_BYTES, &[chunk::encode(&info, body)]);
                last = TablePlace {
                    block,
                    blocks: chunk::chunk_blocks(body.len()),
                    chunks: last.chunks + 1,
                };
            }
        }
        assert!(
            bodies.next().is_none(),
            "the table needs more than {SPARE_SEGMENTS} segments"
        );
        last
    }

    /// The place in the file, or else the segment of the layout.
    fn locate(&self, offset: u64) -> Result<u64, u32> {
        self.geometry.segment_of(offset).map_or(Ok(offset), |segment| {
            Ok(self.places.get(&segment).ok_or(segment)? + offset - self.geometry.segment_offset(segment))
        })
    }
}

impl Disk for AgedDisk {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    fn write(&mut self, offset: u64, buffers: &[Bytes]) {
        if self.power.get() == Power::FailsAtAnchor && ANCHOR_OFFSETS.contains(&offset) {
            self.power.set(Power::Off);
        }
        if self.power.get() == Power::Off {
            return;
        }
        if let Some(segment) = self
            .geometry
            .segment_of(offset)
            .filter(|segment| self.geometry.segment_offset(*segment) == offset)
        {
            self.places.insert(segment, self.end);
            self.end += self.geometry.segment_size;
            self.file.set_len(self.end).expect("a sparse file");
        }
        let mut at: u64 = self.locate(offset).expect("a segment is written from its start");
        for buffer in buffers {
            if *buffer != ZEROS[..] {
                self.file.write_all_at(buffer, at).expect("space for the file");
            }
            at += buffer.len() as u64;
            self.written_bytes += buffer.len() as u64;
        }
    }

    fn read(&mut self, offset: u64, length: u32) -> Bytes {
        self.reads += 1;
        self.read_bytes += u64::from(length);
        let mut buffer: Vec<u8> = vec![0; length as usize];
        match (self.locate(offset), &self.layout) {
            (Ok(at), _) => self.file.read_exact_at(&mut buffer, at).expect("a readable file"),
            (Err(segment), Some(layout)) => {
                layout.read(segment, offset - self.geometry.segment_offset(segment), &mut buffer);
            }
            (Err(_), None) => {}
        }
        buffer.into()
    }
}

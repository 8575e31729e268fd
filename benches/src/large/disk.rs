//! A modelled disk of any size: a [`Layout`], under a sparse file with the segments that were written since.
//!
//! Client data is zeros, which are not stored. The file keeps the model out of the process's memory, which is measured.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::config::Limits;
use cairn_core::map::LEAF_SLOTS;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor, CheckpointPlace, TablePlace};
use cairn_format::checksum::crc32c;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind};
use cairn_format::counts::{Counts, SegmentUse, SlotCount};
use cairn_format::directory::{Directory, DirectoryChunk, SweepPosition};
use cairn_format::listing::{Encoder, StoredLeaf};
use cairn_format::page::LeafKey;
use cairn_format::segment::HeadKind;
use cairn_format::superblock::Geometry;
use cairn_format::table::{Table, TableGroup};

use super::layout::{self, APPLIED, Layout, SPARE_SEGMENTS, VOLUME};
use crate::solo::{DISK, Disk, DiskModel, Solo};

/// As long as the chunks that a core writes.
const CHUNK_BLOCKS: u64 = 64;
const BODY_BYTES: usize = (256 << 10) - chunk::CHUNK_HEAD_BYTES;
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
    pub(super) fn new(geometry: Geometry, limits: &Limits, path: &Path) -> Self {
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
        let layout: Layout = Layout::new(geometry, &solo.space(), limits);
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
        let mut written: u64 = 0;
        table.directory = Some(self.write_directory(layout, anchor.generation, &mut written));
        let used = |segment: u32| {
            Some(SegmentUse {
                head: layout.head(segment)?,
                epoch: 1,
                sequence: 1,
            })
        };
        table.counts = Some(Counts {
            live_blocks: (0..self.geometry.segment_count)
                .map(|segment| layout.live_blocks(segment))
                .collect(),
            uses: (0..self.geometry.segment_count).map(used).collect(),
            slots: vec![SlotCount {
                group: VOLUME,
                owner: 0,
                interval: u64::MAX,
                slots: layout.blocks,
            }],
        });
        place.table = TablePlace {
            block: 0,
            blocks: 0,
            chunks: 0,
        };
        for body in table.encode().chunks(BODY_BYTES) {
            place.table = self.write_chunk((ChunkKind::Table, anchor.generation), body, place.table, &mut written);
        }
        for offset in ANCHOR_OFFSETS {
            self.write(offset, &[anchor.encode()]);
        }
    }

    fn write_directory(&mut self, layout: &Layout, generation: u64, written: &mut u64) -> Directory {
        let (mut entries, mut chunks): (Encoder, Vec<DirectoryChunk>) = (Encoder::new(BODY_BYTES), Vec::new());
        let leaves: u64 = layout.blocks / LEAF_SLOTS;
        for leaf in 0..leaves {
            let (key, stored): (LeafKey, StoredLeaf) = layout.entry(leaf);
            entries.push(key, Some(&stored));
            if leaf + 1 == leaves {
                entries.close();
            }
            while let Some((body, last)) = entries.pop() {
                let none: TablePlace = TablePlace {
                    block: 0,
                    blocks: 0,
                    chunks: 0,
                };
                let TablePlace { block, blocks, .. } =
                    self.write_chunk((ChunkKind::Directory, generation), &body, none, written);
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
        &mut self,
        (kind, generation): (ChunkKind, u64),
        body: &[u8],
        previous: TablePlace,
        written: &mut u64,
    ) -> TablePlace {
        let in_each: u64 = (self.geometry.segment_blocks() - 1) / CHUNK_BLOCKS;
        let spare: Option<u32> = u32::try_from(*written / in_each)
            .ok()
            .filter(|spare| *spare < SPARE_SEGMENTS);
        let segment: u32 = self.geometry.segment_count - SPARE_SEGMENTS + spare.expect("enough spare segments");
        let offset: u64 = self.geometry.segment_offset(segment);
        if written.is_multiple_of(in_each) {
            self.write(offset, &[layout::header(segment, HeadKind::Index)]);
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
        self.write(block * BLOCK_BYTES, &[chunk::encode(&info, body)]);
        TablePlace {
            block,
            blocks: chunk::chunk_blocks(body.len()),
            chunks: previous.chunks + 1,
        }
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

//! Reads anchors and checkpoint tables. A table is read one chunk at a time: most of it locates the pages of other volumes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, Bytes, BytesMut};
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_format::chunk::{self, CHUNK_BLOCKS_MAX, ChunkInfo, ChunkKind};
use cairn_format::directory::DirectoryChunk;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::LeafKey;
use cairn_format::table::{LEAF_BYTES, LeafPlace, Table};

use crate::source::{NewerFormat, Source, Window, intact};

/// A chunk's first block and its length in blocks.
type ChunkPlace = (u64, u32);

/// A leaf of a map, and where it is stored.
pub(crate) type Leaf = (LeafKey, StoredLeaf);

/// A checkpoint whose table is intact; the default is the state of a disk that was just formatted.
#[derive(Default)]
pub(crate) struct Checkpoint {
    pub(crate) generation: u64,
    /// The checkpoint table, without its list of leaves.
    pub(crate) table: Table,
    /// The locations of the table's chunks, first to last.
    chunks: Vec<ChunkPlace>,
    /// Where the leaves start in the table, in bytes.
    leaves_at: usize,
}

/// The intact anchors, the newest first.
pub(crate) fn anchors(source: Source<'_>) -> Result<Vec<Anchor>, NewerFormat> {
    let mut found: Vec<Anchor> = Vec::new();
    for offset in ANCHOR_OFFSETS {
        if let Some(block) = source.read(offset / BLOCK_BYTES, 1) {
            found.extend(intact(Anchor::decode(&block))?.filter(|anchor| anchor.disk == source.disk));
        }
    }
    found.sort_by_key(|anchor| std::cmp::Reverse(anchor.generation));
    Ok(found)
}

fn table_chunk(source: Source<'_>, (block, blocks): ChunkPlace) -> Option<(ChunkInfo, Bytes)> {
    let bytes: Bytes = source.read(block, blocks.min(CHUNK_BLOCKS_MAX) as usize)?;
    let is_own = |info: &ChunkInfo| (info.disk, info.block, info.kind) == (source.disk, block, ChunkKind::Table);
    chunk::decode(&bytes).ok().filter(|(info, _)| is_own(info))
}

impl Checkpoint {
    /// Reads the checkpoint that an anchor points to; `None` if its table is corrupt.
    pub(crate) fn of_anchor(source: Source<'_>, anchor: &Anchor) -> Result<Option<Self>, NewerFormat> {
        match anchor.checkpoint {
            Some(place) => Self::read(source, anchor.generation, (place.table.block, place.table.blocks)),
            None => Ok(Some(Self::default())),
        }
    }

    /// Scans these segments for the newest checkpoint with an intact table, whether or not an anchor still points to
    /// it.
    pub(crate) fn search(source: Source<'_>, segments: &[u32]) -> Result<Option<Self>, NewerFormat> {
        let mut chunks: BTreeSet<(u64, ChunkPlace)> = BTreeSet::new();
        // The chunks that another chunk points back to, which therefore cannot end a table.
        let mut inner: BTreeSet<(u64, u64)> = BTreeSet::new();
        for segment in segments {
            let mut window = Window::new(source, *segment);
            for block in source.blocks_of(*segment) {
                let blocks: Option<u32> = window.block(block).and_then(|first| chunk::table_blocks_of(&first));
                if let Some(blocks) = blocks
                    && let Some((info, _)) = table_chunk(source, (block, blocks))
                {
                    chunks.insert((info.generation, (block, blocks)));
                    inner.insert((info.generation, info.previous_block));
                }
            }
        }
        for (generation, last) in chunks.into_iter().rev() {
            if !inner.contains(&(generation, last.0))
                && let Some(found) = Self::read(source, generation, last)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn read(source: Source<'_>, generation: u64, last: ChunkPlace) -> Result<Option<Self>, NewerFormat> {
        let (mut chunks, mut seen): (Vec<ChunkPlace>, BTreeSet<u64>) = Default::default();
        let (mut next, mut table_bytes): (ChunkPlace, usize) = (last, 0);
        while next.0 != 0 {
            let chunk: Option<(ChunkInfo, Bytes)> = table_chunk(source, next);
            let Some((info, body)) = chunk.filter(|(info, _)| info.generation == generation && seen.insert(next.0))
            else {
                return Ok(None);
            };
            chunks.push(next);
            table_bytes += body.len();
            next = (info.previous_block, info.previous_blocks);
        }
        chunks.reverse();
        let mut head: Vec<u8> = Vec::new();
        for place in &chunks {
            let Some((_, body)) = table_chunk(source, *place) else {
                break;
            };
            head.extend_from_slice(&body);
            if let Some((table, leaves)) = intact(Table::decode_head(&Bytes::copy_from_slice(&head)))? {
                return Ok((leaves.end == table_bytes).then_some(Self {
                    generation,
                    table,
                    chunks,
                    leaves_at: leaves.start,
                }));
            }
        }
        Ok(None)
    }

    /// The leaves of a group's map, by their numbers, and whether the directory is intact; `None` if the table cannot be read any more.
    pub(crate) fn pages_of(&self, source: Source<'_>, group: GroupId) -> Option<(Vec<Leaf>, bool)> {
        let (mut pages, is_intact): (Vec<Leaf>, bool) = match &self.table.directory {
            Some(directory) => {
                let read =
                    |chunk: &DirectoryChunk| source.read(chunk.block, chunk.blocks.min(CHUNK_BLOCKS_MAX) as usize);
                let (leaves, is_intact): (BTreeMap<LeafKey, StoredLeaf>, bool) =
                    directory.leaves(|own| own == group, read);
                (leaves.into_iter().collect(), is_intact)
            }
            None => (self.in_table(source, group)?, true),
        };
        pages.sort_unstable_by_key(|(key, _)| key.leaf);
        Some((pages, is_intact))
    }

    fn in_table(&self, source: Source<'_>, group: GroupId) -> Option<Vec<Leaf>> {
        let (mut pages, mut rest): (Vec<Leaf>, BytesMut) = Default::default();
        let mut skip: usize = self.leaves_at;
        for place in &self.chunks {
            let (_, body): (ChunkInfo, Bytes) = table_chunk(source, *place)?;
            rest.extend_from_slice(body.get(skip..).unwrap_or_default());
            skip = skip.saturating_sub(body.len());
            while rest.len() >= LEAF_BYTES {
                let LeafPlace { key, page } = LeafPlace::decode(&rest[..LEAF_BYTES]).ok()?;
                pages.extend((key.group == group).then(|| (key, page.into())));
                rest.advance(LEAF_BYTES);
            }
        }
        Some(pages)
    }
}

//! The directory of a table of version 3: where each leaf is stored, as a log that successive checkpoints append to.
//!
//! A checkpoint appends chunks of [entries](crate::listing) for the leaves that have changed, and for the next slice of
//! a *sweep* over all keys. A chunk is dropped from the front of the log once the sweep has repeated all its entries.
//! So the log has an entry for every leaf. If a leaf has several, the newest wins. Entries older than their group's
//! current map are ignored.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::GroupId;

use crate::checksum::crc32c;
use crate::chunk;
use crate::error::FormatError;
use crate::listing::{self, Entry, StoredLeaf};
use crate::page::LeafKey;
use crate::table::{put_count, take_list};
use crate::wire::{Reader, put_fields};

/// Bytes of an encoded [`DirectoryChunk`].
pub const DIRECTORY_CHUNK_BYTES: usize = 56;

/// A position of the sweep that cyclically rewrites all directory entries. Later positions compare greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SweepPosition {
    /// How often the sweep has wrapped around to [`LeafKey::FIRST`].
    pub round: u64,
    /// The next leaf that the sweep will rewrite.
    pub key: LeafKey,
}

/// The location and checksum of one chunk of directory entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirectoryChunk {
    /// The generation of the checkpoint that wrote the chunk.
    pub generation: u64,
    /// The disk block at which the chunk starts.
    pub block: u64,
    /// The chunk's length in blocks.
    pub blocks: u32,
    /// CRC32C of the chunk's body.
    pub crc: u32,
    /// The chunk can be dropped once the sweep has reached this position.
    pub until: SweepPosition,
}

/// The index of where each block map leaf is stored, kept as a log of chunks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    /// For each group, the generation of the first checkpoint that had its present map.
    pub since: BTreeMap<GroupId, u64>,
    /// The position at which the next checkpoint resumes the sweep over all entries.
    pub next: SweepPosition,
    /// The chunks of the directory, oldest first.
    pub chunks: Vec<DirectoryChunk>,
}

impl SweepPosition {
    fn encode_into(&self, buffer: &mut BytesMut) {
        put_fields(buffer, [self.round, self.key.group.0, self.key.owner, self.key.leaf]);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            round: reader.u64("round of the sweep")?,
            key: LeafKey::take(reader)?,
        })
    }
}

impl Directory {
    /// Verifies and decodes one chunk from its `bytes` on disk, and drops the entries of block maps that have since
    /// been replaced.
    pub fn entries(&self, own: &DirectoryChunk, bytes: &Bytes) -> Result<Vec<Entry>, FormatError> {
        let body: Bytes = chunk::decode(bytes)?.1;
        FormatError::compare_crc("directory", "a chunk that the table names", own.crc, crc32c(&body))?;
        let mut entries: Vec<Entry> = listing::decode(&body)?;
        entries.retain(|(key, _)| self.since.get(&key.group).is_some_and(|since| *since <= own.generation));
        Ok(entries)
    }

    /// The leaves of the wanted groups, and whether every chunk was intact. If not, any of them may be out of date or missing.
    pub fn leaves(
        &self,
        is_wanted: impl Fn(GroupId) -> bool,
        mut read: impl FnMut(&DirectoryChunk) -> Option<Bytes>,
    ) -> (BTreeMap<LeafKey, StoredLeaf>, bool) {
        let (mut leaves, mut is_intact): (BTreeMap<LeafKey, StoredLeaf>, bool) = (BTreeMap::new(), true);
        for own in &self.chunks {
            let entries: Option<Vec<Entry>> = read(own).and_then(|bytes| self.entries(own, &bytes).ok());
            is_intact &= entries.is_some();
            for (key, stored) in entries.into_iter().flatten() {
                match stored.filter(|_| is_wanted(key.group)) {
                    Some(stored) => leaves.insert(key, stored),
                    None => leaves.remove(&key),
                };
            }
        }
        (leaves, is_intact)
    }

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        put_count(buffer, self.since.len());
        for (group, generation) in &self.since {
            buffer.put_u64_le(group.0);
            buffer.put_u64_le(*generation);
        }
        self.next.encode_into(buffer);
        put_count(buffer, self.chunks.len());
        for own in &self.chunks {
            buffer.put_u64_le(own.generation);
            buffer.put_u64_le(own.block);
            buffer.put_u32_le(own.blocks);
            buffer.put_u32_le(own.crc);
            own.until.encode_into(buffer);
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let since: Vec<(GroupId, u64)> = take_list(reader, "count of maps", 16, |reader| {
            Ok((GroupId(reader.u64("group")?), reader.u64("generation of a map")?))
        })?;
        if let Some(pair) = since.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
            return Err(reader.out_of_range("group", pair[1].0.0, "in ascending order"));
        }
        Ok(Self {
            since: since.into_iter().collect(),
            next: SweepPosition::take(reader)?,
            chunks: take_list(reader, "count of directory chunks", DIRECTORY_CHUNK_BYTES, |reader| {
                Ok(DirectoryChunk {
                    generation: reader.u64("generation of a chunk")?,
                    block: reader.u64("block of a chunk")?,
                    blocks: reader.u32("length of a chunk")?,
                    crc: reader.u32("checksum of a chunk")?,
                    until: SweepPosition::take(reader)?,
                })
            })?,
        })
    }
}

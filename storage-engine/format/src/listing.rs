//! The body of a chunk of the [directory](crate::directory): a list of entries, each the stored form of one leaf, or its removal.
//!
//! An entry starts with a tag: two flags, and above them the number of patched slots. With the first flag, group, owner and leaf
//! follow. Without it, the entry is of the same owner as the one before, and only the distance to that leaf follows. With the second
//! flag the leaf is removed. Otherwise the page's place, the summary and the patch follow.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::GroupId;

use crate::error::FormatError;
use crate::page::{LeafKey, U48_END};
use crate::patch::{PATCH_SLOT_BYTES, PATCH_SLOTS_MAX, Patch};
use crate::table::PagePlace;
use crate::wire::{Reader, VARINT_BYTES_MAX, put_varint};

const STRUCTURE: &str = "directory entry";
const HAS_KEY: u8 = 1;
const IS_REMOVED: u8 = 2;
const COUNT_SHIFT: u32 = 2;
/// The longest encoded directory entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 9 + 5 * VARINT_BYTES_MAX + PATCH_SLOTS_MAX * PATCH_SLOT_BYTES;

/// What is known about a block map leaf without reading its page. The default value knows nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary(u64);

impl Summary {
    /// Summarises a leaf by its highest write index, of at most 48 bits, and whether all its slots have data.
    pub const fn new(birth_max: u64, is_full: bool) -> Self {
        Self((birth_max + 1) << 1 | is_full as u64)
    }

    /// An upper bound on the Raft index at which any slot of the leaf was written.
    pub const fn birth_max(self) -> u64 {
        (self.0 >> 1).wrapping_sub(1)
    }

    /// Whether every slot is known to hold data.
    pub const fn is_full(self) -> bool {
        self.0 & 1 == 1
    }
}

/// All that is needed to load a leaf.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredLeaf {
    /// The location of the leaf's page on the disk.
    pub page: PagePlace,
    /// The summary of the leaf with its patch applied.
    pub summary: Summary,
    /// The slots that have changed since the page was written.
    pub patch: Patch,
}

impl From<PagePlace> for StoredLeaf {
    fn from(page: PagePlace) -> Self {
        Self {
            page,
            ..Self::default()
        }
    }
}

/// A leaf, and its stored form unless it is removed.
pub type Entry = (LeafKey, Option<StoredLeaf>);

/// Encodes entries into bodies, each of which can be decoded alone.
#[derive(Debug)]
pub struct Encoder {
    body_bytes_max: usize,
    /// The body that is being filled, and its last key.
    open: BytesMut,
    last: Option<LeafKey>,
    closed: VecDeque<(Bytes, LeafKey)>,
}

impl Encoder {
    /// An encoder for bodies of at most `body_bytes_max` bytes, which must be at least [`ENTRY_BYTES_MAX`].
    pub fn new(body_bytes_max: usize) -> Self {
        Self {
            body_bytes_max,
            open: BytesMut::new(),
            last: None,
            closed: VecDeque::new(),
        }
    }

    /// Adds an entry. Any order is valid, but ascending keys encode shortest.
    ///
    /// # Panics
    /// If the page's block needs more than 48 bits, or its offset is not within a block.
    pub fn push(&mut self, key: LeafKey, stored: Option<&StoredLeaf>) {
        if self.open.len() + ENTRY_BYTES_MAX > self.body_bytes_max {
            self.close();
        }
        let is_before = |last: &LeafKey| (last.group, last.owner) == (key.group, key.owner) && last.leaf < key.leaf;
        let (before, body): (Option<LeafKey>, &mut BytesMut) =
            (self.last.replace(key).filter(is_before), &mut self.open);
        #[expect(clippy::cast_possible_truncation, reason = "at most 16")]
        let tag: u8 = stored.map_or(IS_REMOVED, |stored| (stored.patch.slots().len() as u8) << COUNT_SHIFT);
        if let Some(before) = before {
            body.put_u8(tag);
            put_varint(body, key.leaf - before.leaf);
        } else {
            body.put_u8(tag | HAS_KEY);
            for field in [key.group.0, key.owner, key.leaf] {
                put_varint(body, field);
            }
        }
        if let Some(StoredLeaf { page, summary, patch }) = stored {
            assert!(page.block < U48_END && page.at < 4096, "a place on a disk");
            put_varint(body, page.block);
            body.put_u64_le(u64::from(page.at) | u64::from(page.bytes) << 16 | u64::from(page.crc) << 32);
            put_varint(body, summary.0);
            patch.encode_into(body);
        }
    }

    /// Ends the body that is being filled, unless it is empty.
    pub fn close(&mut self) {
        if let Some(last) = self.last.take() {
            self.closed.push_back((self.open.split().freeze(), last));
        }
    }

    /// The length of the first body that is complete.
    pub fn next_bytes(&self) -> Option<usize> {
        self.closed.front().map(|(body, _)| body.len())
    }

    /// Removes the first complete body, and returns it with its last key.
    pub fn pop(&mut self) -> Option<(Bytes, LeafKey)> {
        self.closed.pop_front()
    }
}

/// Decodes the entries in the body of one directory chunk.
pub fn decode(body: &[u8]) -> Result<Vec<Entry>, FormatError> {
    let (mut reader, mut entries): (Reader<'_>, Vec<Entry>) = (Reader::new(STRUCTURE, body), Vec::new());
    while reader.remaining() > 0 {
        let tag: u8 = reader.u8("tag")?;
        let key: LeafKey = match entries.last().filter(|_| tag & HAS_KEY == 0) {
            Some((before, _)) => {
                let distance: u64 = reader.varint("distance")?;
                let leaf: Option<u64> = before.leaf.checked_add(distance);
                let leaf: u64 = leaf.ok_or_else(|| reader.out_of_range("distance", distance, "to a leaf"))?;
                LeafKey { leaf, ..*before }
            }
            None if tag & HAS_KEY == 0 => {
                return Err(reader.out_of_range("tag", tag.into(), "a key in the first entry"));
            }
            None => LeafKey {
                group: GroupId(reader.varint("group")?),
                owner: reader.varint("owner")?,
                leaf: reader.varint("leaf")?,
            },
        };
        let stored: Option<StoredLeaf> = match tag & IS_REMOVED {
            0 => Some(StoredLeaf {
                page: reader
                    .varint("block of the page")
                    .and_then(|block| PagePlace::take(&mut reader, block))?,
                summary: Summary(reader.varint("summary")?),
                patch: Patch::take(&mut reader, (tag >> COUNT_SHIFT).into())?,
            }),
            _ => None,
        };
        entries.push((key, stored));
    }
    Ok(entries)
}

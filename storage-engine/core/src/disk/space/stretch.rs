//! Reads many map pages at once, and coalesces nearby ones into one read.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::error::FormatError;
use cairn_format::page::{LeafKey, LeafPage, PageSlots};
use cairn_format::patch::Patch;
use cairn_format::table::PagePlace;

use crate::map::{BlockMap, DiskRun};

/// Pages with a gap of at most this length between them are fetched with one read.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// The longest read of pages.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The stored form of an evicted leaf, detached from its map.
#[derive(Clone, Debug)]
pub(crate) struct PagedLeaf {
    pub(crate) key: LeafKey,
    pub(crate) page: PagePlace,
    pub(crate) patch: Patch,
}

impl PagedLeaf {
    /// All evicted leaves of a group's map.
    pub(crate) fn all_of(group: GroupId, map: &BlockMap) -> impl Iterator<Item = Self> {
        map.evicted_leaves().map(move |(leaf, stored)| Self {
            key: leaf.page_key(group),
            page: stored.page,
            patch: stored.patch.clone(),
        })
    }

    /// All blocks that count as live because of this leaf, including displaced ones. `page` is the leaf's page.
    pub(crate) fn counted<'a>(&'a self, page: &'a LeafPage) -> impl Iterator<Item = DiskRun> {
        let named = self.patch.runs(page).into_iter().filter_map(|run| match run.slots {
            PageSlots::Data { block, crcs } => Some(DiskRun::new(block, crcs.len() as u64)),
            PageSlots::Zero(_) | PageSlots::Trimmed(_) => None,
        });
        named.chain(self.patch.displaced(page).map(|block| DiskRun::new(block, 1)))
    }
}

/// One coalesced read, and the leaves whose pages it covers.
#[derive(Debug)]
pub(crate) struct Stretch {
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) leaves: Vec<PagedLeaf>,
}

/// Why a page that was read is invalid.
pub(crate) enum Flaw {
    /// The page cannot be decoded.
    Format(FormatError),
    /// The page is valid, but not the expected one.
    Foreign(&'static str),
}

/// The bytes of the disk that a page takes, up to the end of its last block.
pub(crate) fn bytes_of(page: &PagePlace) -> Range<u64> {
    let start = page.block * BLOCK_BYTES;
    let end = start + u64::from(page.at) + u64::from(page.bytes);
    start..end.next_multiple_of(BLOCK_BYTES)
}

/// Coalesces the pages of these leaves into reads, in disk order.
#[allow(clippy::cast_possible_truncation, reason = "bounded by READ_BYTES_MAX")]
pub(crate) fn plan(mut leaves: Vec<PagedLeaf>) -> VecDeque<Stretch> {
    leaves.sort_unstable_by_key(|leaf| (leaf.page.block, leaf.page.at));
    let mut stretches: VecDeque<Stretch> = VecDeque::new();
    for leaf in leaves {
        let Range { start, end } = bytes_of(&leaf.page);
        match stretches.back_mut() {
            Some(last)
                if start <= last.offset + u64::from(last.length) + GAP_BYTES_MAX
                    && end - last.offset <= READ_BYTES_MAX =>
            {
                last.length = last.length.max((end - last.offset) as u32);
                last.leaves.push(leaf);
            }
            _ => stretches.push_back(Stretch {
                offset: start,
                length: (end - start) as u32,
                leaves: vec![leaf],
            }),
        }
    }
    stretches
}

impl Stretch {
    /// Decodes and verifies one leaf's page from the bytes of this read.
    #[allow(clippy::cast_possible_truncation, reason = "places within a read of 1 MiB")]
    pub(crate) fn page(&self, leaf: &PagedLeaf, bytes: &Bytes) -> Result<LeafPage, Flaw> {
        let offset = leaf.page.block * BLOCK_BYTES + u64::from(leaf.page.at);
        let start = (offset - self.offset) as usize;
        let piece = bytes
            .get(start..start + usize::from(leaf.page.bytes))
            .unwrap_or_default();
        let page = LeafPage::decode(piece).map_err(Flaw::Format)?;
        if LeafPage::checksum_in(piece) != Some(leaf.page.crc) {
            return Err(Flaw::Foreign("what is there is a page of another checkpoint"));
        }
        if page.key != leaf.key {
            return Err(Flaw::Foreign("what is there is another leaf's page"));
        }
        Ok(page)
    }
}

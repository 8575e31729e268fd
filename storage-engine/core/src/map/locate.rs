//! Point lookups for small reads. An evicted leaf's content is its patch over its page, so those answer without loading the leaf.

use std::ops::Range;

use cairn_api::units::Lba;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::EncodedRuns;
use cairn_format::patch::Patched;
use cairn_format::table::PagePlace;
use smallvec::{SmallVec, smallvec};

use super::layer::LeafId;
use super::leaf::{Content, SLOTS};
use super::volume::place;
use super::{BlockMap, DiskBlock};
use crate::mutation::mutated;

/// The checksums of a small read.
pub(crate) type Crcs = SmallVec<[u32; 4]>;

/// The verified runs of a page or of a part of it, and the page's place.
pub(crate) type PageAt<'a> = (PagePlace, EncodedRuns<'a>);

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Located {
    Data(DiskBlock, Crcs),
    /// Only this page knows about these slots.
    InPage(LeafId, PagePlace, Range<usize>),
}

impl BlockMap {
    /// Where blocks of the head are, if they are one run of data. `page` is used only if it is still the page of their evicted leaf.
    pub(crate) fn locate(&self, lba: Lba, blocks: usize, page: Option<&PageAt<'_>>) -> Option<Located> {
        let (number, first): (u64, usize) = place(lba.0);
        let slots: Range<usize> = Some(first..first + blocks).filter(|slots| blocks > 0 && slots.end <= SLOTS)?;
        match self.head.leaves.here_or_stored(number)? {
            Ok(leaf) => match leaf.pieces(slots).next()?.content {
                Content::Data { block, crcs } if crcs.len() == blocks => {
                    Some(Located::Data(block, SmallVec::from_slice(crcs)))
                }
                _ => None,
            },
            Err(stored) if stored.patch.lacks(&slots) < blocks && !mutated!(self.seeded, LookupSkipsPatch) => {
                in_patch(stored, slots)
            }
            Err(stored) => match page.filter(|(place, _)| *place == stored.page) {
                Some((_, page)) => page
                    .data_at(&slots)
                    .map(|(block, crcs)| Located::Data(DiskBlock(block), crcs.collect())),
                None => Some(Located::InPage(LeafId::head(number), stored.page, slots)),
            },
        }
    }
}

fn in_patch(stored: &StoredLeaf, slots: Range<usize>) -> Option<Located> {
    let (mut first, mut crcs): (Option<u64>, Crcs) = (None, smallvec![]);
    for (slot, skipped) in slots.zip(0..) {
        match stored.patch.get(slot)?.content() {
            Patched::Data { block, crc } if *first.get_or_insert(block) + skipped == block => crcs.push(crc),
            _ => return None,
        }
    }
    Some(Located::Data(DiskBlock(first?), crcs))
}

//! Point lookups for small reads. An evicted leaf's content is its patch over its page, so those answer without loading the leaf.

use std::ops::Range;

use cairn_api::units::Lba;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::EncodedRuns;
use cairn_format::patch::{Patch, PatchSlot, Patched};
use cairn_format::table::PagePlace;
use smallvec::SmallVec;

use super::layer::LeafId;
use super::leaf::{Content, SLOTS};
use super::volume::place;
use super::{BlockMap, DiskBlock};
use crate::mutation::mutated;

/// The limit on runs that a lookup returns: enough for a database page of 16 KiB, however it was written.
pub(crate) const RUNS_MAX: usize = 4;

/// The checksums of a small read.
pub(crate) type Crcs = SmallVec<u32, 4>;

/// Blocks that are contiguous on the disk.
pub(crate) type Run = (DiskBlock, Crcs);

/// The verified runs of a page or of a part of it, and the page's place.
pub(crate) type PageAt<'a> = (PagePlace, EncodedRuns<'a>);

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Located {
    Data(DiskBlock, Crcs),
    /// Two or more runs, in the volume's order.
    Scattered(Vec<Run>),
    /// The leaf is evicted, and its page must be read to resolve these slots.
    InPage(LeafId, PagePlace, Range<usize>),
}

impl BlockMap {
    /// Where blocks of the head are, if they are one run of data, or up to [`RUNS_MAX`] in an evicted leaf. `page` is used only if it
    /// is still that leaf's page.
    pub(crate) fn locate(&self, lba: Lba, blocks: usize, page: Option<&PageAt<'_>>) -> Option<Located> {
        let (number, first): (u64, usize) = place(lba.0);
        let slots: Range<usize> = Some(first..first + blocks).filter(|slots| blocks > 0 && slots.end <= SLOTS)?;
        match self.head.leaves.here_or_stored(number)? {
            Ok(leaf) => match leaf.pieces(slots).next()?.content {
                Content::Data { block, crcs } if crcs.len() == blocks => {
                    Some(Located::Data(block, SmallVec::from(crcs)))
                }
                _ => None,
            },
            Err(stored) => self.locate_evicted(number, stored, slots, page),
        }
    }

    #[inline(never)]
    fn locate_evicted(
        &self,
        number: u64,
        stored: &StoredLeaf,
        slots: Range<usize>,
        page: Option<&PageAt<'_>>,
    ) -> Option<Located> {
        let is_patched: bool = !mutated!(self.seeded, LookupSkipsPatch);
        let patch: &Patch = if is_patched { &stored.patch } else { &Patch::default() };
        let is_no_data =
            |own: &PatchSlot| slots.contains(&own.slot()) && !matches!(own.content(), Patched::Data { .. });
        match page.filter(|(place, _)| *place == stored.page) {
            Some((_, runs)) => over_page(patch, runs.data_in(slots.clone()), slots),
            None if patch.lacks(&slots) == 0 => over_page(patch, std::iter::empty(), slots),
            None if patch.slots().iter().any(is_no_data) => None,
            None => Some(Located::InPage(LeafId::head(number), stored.page, slots)),
        }
    }
}

/// Resolves slots from the patch, and from the page's data where the patch lacks them.
fn over_page(patch: &Patch, page: impl Iterator<Item = (usize, u64, u32)>, slots: Range<usize>) -> Option<Located> {
    let mut page = page.peekable();
    let mut runs: SmallVec<Run, RUNS_MAX> = SmallVec::new();
    for slot in slots {
        let paged: Option<(usize, u64, u32)> = page.next_if(|data| data.0 == slot);
        let (block, crc): (u64, u32) = match patch.get(slot).map(PatchSlot::content) {
            Some(Patched::Data { block, crc }) => (block, crc),
            Some(_) => return None,
            None => paged.map(|(_, block, crc)| (block, crc))?,
        };
        if let Some((_, crcs)) = runs
            .last_mut()
            .filter(|(first, crcs)| first.0 + crcs.len() as u64 == block)
        {
            crcs.push(crc);
        } else if runs.len() < RUNS_MAX {
            runs.push((DiskBlock(block), SmallVec::from([crc])));
        } else {
            return None;
        }
    }
    match runs.len() {
        1 => runs.pop().map(|(first, crcs)| Located::Data(first, crcs)),
        _ => Some(Located::Scattered(runs.into_vec())),
    }
}

//! The parts of a page: its whole runs in each block of the disk, so that a lookup can read one block instead of up to four.
//!
//! Parts are never stored. They are computed from a page whose checksum is right, and each gets a checksum of its own. So a part that
//! is read later is verified as strictly as the page was, also against a lost or misdirected write.

use std::ops::Range;

use cairn_api::units::BLOCK_SIZE;

use super::{EncodedPage, EncodedRuns, PAGE_BYTES_MAX, PAGE_HEAD_BYTES};
use crate::checksum::crc32c;
use crate::table::PagePlace;

const BLOCK: usize = BLOCK_SIZE as usize;
/// The most disk blocks that a page can span, given that it may begin at the last byte of a block.
const PARTS_MAX: usize = (BLOCK - 1 + PAGE_BYTES_MAX).div_ceil(BLOCK);
const SLOT_BITS: u32 = 10;
const SLOT_MASK: usize = (1 << SLOT_BITS) - 1;

/// The page's tag, and two words for each part: its extent and its checksum. An extent is the first slot, the end of the slots, and
/// the first run's offset in the block. All zeros match no lookup, so a table of these needs no initialisation.
pub type PageParts = [u32; 1 + 2 * PARTS_MAX];

/// The runs of a page that are wholly in one block of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PagePart {
    crc: u32,
    /// The byte offset of the part's first run, from the start of the page's first block.
    offset: u16,
}

/// Identifies a page by checksum and offset. A moved page keeps its checksum, but its parts depend on where it begins.
fn tag(place: PagePlace) -> u32 {
    place.crc ^ u32::from(place.at)
}

/// The bytes from the run at `offset` to the end of its block or of the page, counted from the page's first block.
fn bytes_from(place: PagePlace, offset: usize) -> Range<usize> {
    offset..((offset / BLOCK + 1) * BLOCK).min(usize::from(place.at) + usize::from(place.bytes))
}

impl EncodedPage<'_> {
    /// Splits the page, stored at `place`, into one part per disk block, each with its own checksum.
    #[expect(clippy::cast_possible_truncation, reason = "two slots and an offset have 32 bits")]
    pub fn parts(&self, place: PagePlace) -> PageParts {
        let start: usize = usize::from(place.at) + PAGE_HEAD_BYTES;
        let mut extents: [Option<(Range<usize>, usize)>; PARTS_MAX] = Default::default();
        let mut offset: usize = start;
        for run in self.runs.skim() {
            if offset % BLOCK + run.bytes <= BLOCK
                && let Some(extent) = extents.get_mut(offset / BLOCK)
            {
                extent.get_or_insert((run.slots.clone(), offset)).0.end = run.slots.end;
            }
            offset += run.bytes;
        }
        let mut parts = PageParts::default();
        parts[0] = tag(place);
        for (words, extent) in parts[1..].as_chunks_mut().0.iter_mut().zip(extents) {
            let Some((slots, offset)) = extent else { continue };
            let bytes: Range<usize> = bytes_from(place, offset);
            if let Some(bytes) = self.runs.0.get(bytes.start - start..bytes.end - start) {
                let extent: usize =
                    slots.start | (slots.end & SLOT_MASK) << SLOT_BITS | (offset % BLOCK) << (2 * SLOT_BITS);
                *words = [extent as u32, crc32c(bytes)];
            }
        }
        parts
    }
}

impl PagePart {
    /// Whether `parts` are those of the page at `place`.
    pub fn are_of(parts: &PageParts, place: PagePlace) -> bool {
        parts[0] == tag(place)
    }

    /// The part that has all these slots, if `parts` are those of the page at `place` and one of them does.
    #[expect(clippy::cast_possible_truncation, reason = "an offset in four blocks")]
    pub fn find(parts: &PageParts, place: PagePlace, slots: &Range<usize>) -> Option<Self> {
        let words: &[u32] = Self::are_of(parts, place).then_some(&parts[1..])?;
        words.as_chunks().0.iter().zip(0..).find_map(|(&[extent, crc], block)| {
            let extent: usize = extent as usize;
            let offset: u16 = (block * BLOCK + (extent >> (2 * SLOT_BITS))) as u16;
            (extent & SLOT_MASK <= slots.start && slots.end <= extent >> SLOT_BITS & SLOT_MASK)
                .then_some(Self { crc, offset })
        })
    }

    /// The disk block that contains this part of the page.
    pub fn block(self, place: PagePlace) -> u64 {
        place.block + u64::from(self.offset) / u64::from(BLOCK_SIZE)
    }

    /// The part's runs within `block`; `None` if they fail the part's checksum.
    pub fn open(self, place: PagePlace, block: &[u8]) -> Option<EncodedRuns<'_>> {
        let bytes: Range<usize> = bytes_from(place, self.offset.into());
        let runs: &[u8] = block.get(bytes.start % BLOCK..)?.get(..bytes.len())?;
        (crc32c(runs) == self.crc).then_some(EncodedRuns(runs))
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::super::{LEAF_SLOTS, LeafKey, LeafPage, PageRun, PageSlots};
    use super::*;

    const SLOTS: usize = LEAF_SLOTS as usize;

    /// A page at `at`, in its blocks. Its runs have these lengths in turn. With `is_full` all are data; otherwise some are holes or zeros.
    fn stored(at: u16, lengths: &[u16], is_full: bool, birth: u64) -> (PagePlace, Vec<u8>) {
        let (mut page, crcs): (LeafPage, Vec<u32>) = (LeafPage::new(LeafKey::FIRST), (0..512).collect());
        let mut first: u16 = 0;
        for (length, number) in lengths.iter().cycle().zip(0..u64::from(LEAF_SLOTS)) {
            let count: u16 = (LEAF_SLOTS - first).min(*length);
            let slots: PageSlots<'_> = match is_full || number % 7 != 3 {
                true => PageSlots::Data {
                    block: 1000 * number,
                    crcs: &crcs[first.into()..][..count.into()],
                },
                false => PageSlots::Zero(count),
            };
            if count > 0 && (is_full || number % 5 != 0) {
                page.push(PageRun { first, birth, slots });
            }
            first += count;
        }
        let mut blocks: BytesMut = BytesMut::zeroed(at.into());
        let (bytes, crc): (usize, u32) = page.encode_into(&mut blocks);
        blocks.resize(blocks.len().next_multiple_of(BLOCK), 0xEE);
        let (block, bytes): (u64, u16) = (0, bytes.try_into().unwrap());
        (PagePlace { block, at, bytes, crc }, blocks.to_vec())
    }

    fn whole(place: PagePlace, blocks: &[u8]) -> EncodedPage<'_> {
        EncodedPage::open(&blocks[place.at.into()..][..place.bytes.into()]).unwrap()
    }

    fn block_of(part: PagePart, place: PagePlace, blocks: &[u8]) -> &[u8] {
        &blocks[usize::try_from(part.block(place)).unwrap() * BLOCK..][..BLOCK]
    }

    #[test]
    fn a_part_answers_as_its_page_does_and_few_slots_are_in_none() {
        let answer = |runs: EncodedRuns<'_>, slots: &Range<usize>| Vec::from_iter(runs.data_in(slots.clone()));
        let shapes: [(&[u16], bool); 4] = [(&[1], true), (&[1, 2, 9], false), (&[2], true), (&[512], true)];
        for at in (0..4096).step_by(97).chain([4044, 4064, 4095]) {
            for (lengths, is_full) in shapes {
                let (place, blocks): (PagePlace, Vec<u8>) = stored(at, lengths, is_full, 1);
                let page: EncodedPage<'_> = whole(place, &blocks);
                let parts: PageParts = page.parts(place);
                for slots in (0..SLOTS).flat_map(|slot| [slot..slot + 1, slot..slot + 2]) {
                    if let Some(part) = PagePart::find(&parts, place, &slots) {
                        let runs: EncodedRuns<'_> = part.open(place, block_of(part, place, &blocks)).unwrap();
                        assert_eq!(answer(runs, &slots), answer(page.runs, &slots), "{at}, {slots:?}");
                    }
                }
                let in_none = (0..SLOTS).filter(|slot| PagePart::find(&parts, place, &(*slot..slot + 1)).is_none());
                assert!(lengths != [1] || in_none.count() < PARTS_MAX, "{at}");
            }
        }
    }

    #[test]
    fn another_page_in_the_same_place_and_a_flipped_bit_are_refused() {
        let (place, blocks): (PagePlace, Vec<u8>) = stored(700, &[1], true, 2);
        let (older_place, older): (PagePlace, Vec<u8>) = stored(700, &[1], true, 1);
        let parts: PageParts = whole(place, &blocks).parts(place);
        for slots in [0..1, 300..301, 511..512] {
            assert_eq!(PagePart::find(&parts, older_place, &slots), None);
            assert_eq!(PagePart::find(&parts, PagePlace { at: 90, ..place }, &slots), None);
            assert_eq!(PagePart::find(&[0; 9], PagePlace::default(), &slots), None);
            let part: PagePart = PagePart::find(&parts, place, &slots).unwrap();
            assert!(part.open(place, block_of(part, place, &older)).is_none());
            let mut block: Vec<u8> = block_of(part, place, &blocks).to_vec();
            assert!(part.open(place, &block).is_some() && part.open(place, &block[..100]).is_none());
            block[usize::from(part.offset) % BLOCK + 5] ^= 1;
            assert!(part.open(place, &block).is_none());
        }
    }
}

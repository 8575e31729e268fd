//! A patch: the slots of a leaf that have changed since its page was written.
//!
//! A leaf's content is its page with each patched slot replaced. A patched slot holds the new content itself, so a patch may also be
//! applied to a later page that already contains some of it.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

use crate::error::FormatError;
use crate::page::{LEAF_SLOTS, LeafPage, PageRun, PageSlots, U48_END};
use crate::wire::Reader;

/// Bytes of an encoded [`PatchSlot`].
pub const PATCH_SLOT_BYTES: usize = 18;
/// The most slots that a patch has.
pub const PATCH_SLOTS_MAX: usize = 16;

const KIND_SHIFT: u32 = 9;
const DISPLACES: u16 = 1 << 11;

/// What a patched slot holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Patched {
    /// An unallocated block.
    Hole,
    /// A block of data.
    Data {
        /// The block's address on the disk.
        block: u64,
        /// The block's CRC32C.
        crc: u32,
    },
    /// Allocated zeros.
    Zero,
    /// Zeros that hide a clone's base.
    Trimmed,
}

/// One slot of a patch. A large disk keeps tens of millions in memory, so it is packed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PatchSlot {
    crc: [u32; 1],
    /// 9 bits of slot, 2 of kind, and [`DISPLACES`].
    head: u16,
    block: [u8; 6],
    birth: [u8; 6],
}

const fn narrow(value: u64) -> [u8; 6] {
    let [a, b, c, d, e, f, ..] = value.to_le_bytes();
    [a, b, c, d, e, f]
}

const fn widen([a, b, c, d, e, f]: [u8; 6]) -> u64 {
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

impl PatchSlot {
    /// A patched slot. `displaces` says that it was written without reading the page: see [`Self::displaces`].
    ///
    /// # Panics
    /// If the slot is not in a leaf, or the block or the birth needs more than 48 bits.
    pub fn new(slot: usize, birth: u64, content: Patched, displaces: bool) -> Self {
        let (kind, block, crc): (u16, u64, u32) = match content {
            Patched::Hole => (0, 0, 0),
            Patched::Data { block, crc } => (1, block, crc),
            Patched::Zero => (2, 0, 0),
            Patched::Trimmed => (3, 0, 0),
        };
        let slot: u16 = u16::try_from(slot).unwrap_or(u16::MAX);
        assert!(
            slot < LEAF_SLOTS && block < U48_END && birth < U48_END,
            "a slot of a leaf, with a block and a birth of 48 bits"
        );
        Self {
            crc: [crc],
            head: slot | kind << KIND_SHIFT | if displaces { DISPLACES } else { 0 },
            block: narrow(block),
            birth: narrow(birth),
        }
    }

    /// The slot's number within its leaf.
    pub const fn slot(&self) -> usize {
        (self.head % LEAF_SLOTS) as usize
    }

    /// The Raft index of the entry that wrote the slot; 0 for a hole.
    pub const fn birth(&self) -> u64 {
        widen(self.birth)
    }

    /// The slot's new content.
    pub const fn content(&self) -> Patched {
        match self.head >> KIND_SHIFT & 3 {
            0 => Patched::Hole,
            1 => Patched::Data {
                block: widen(self.block),
                crc: self.crc[0],
            },
            2 => Patched::Zero,
            _ => Patched::Trimmed,
        }
    }

    /// Whether the slot was written without reading the page. The block that the page has in this slot is then
    /// *displaced*: it is garbage, but still counts as live in its segment.
    pub const fn displaces(&self) -> bool {
        self.head & DISPLACES != 0
    }

    fn run(&self) -> Option<PageRun<'_>> {
        let slots: PageSlots<'_> = match self.content() {
            Patched::Hole => return None,
            Patched::Data { block, .. } => PageSlots::Data { block, crcs: &self.crc },
            Patched::Zero => PageSlots::Zero(1),
            Patched::Trimmed => PageSlots::Trimmed(1),
        };
        Some(PageRun {
            first: self.head % LEAF_SLOTS,
            birth: self.birth(),
            slots,
        })
    }
}

/// The slots of a leaf that have changed since its page was written, sorted. An empty patch allocates nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Patch(Box<[PatchSlot]>);

impl Patch {
    /// The patched slots, sorted by slot number.
    pub fn slots(&self) -> &[PatchSlot] {
        &self.0
    }

    /// The patched slot of this number, if there is one.
    pub fn get(&self, slot: usize) -> Option<&PatchSlot> {
        self.0.iter().find(|own| own.slot() == slot)
    }

    /// The number of slots in the range that are not patched.
    pub fn lacks(&self, slots: &Range<usize>) -> usize {
        slots.len() - self.0.iter().filter(|own| slots.contains(&own.slot())).count()
    }

    /// The number of blocks of the page that are overwritten by the patch, but still counted as live.
    pub fn displaced_count(&self) -> usize {
        self.0.iter().filter(|own| own.displaces()).count()
    }

    /// Adds a slot, or replaces the one of its number.
    ///
    /// # Panics
    /// If that makes more than [`PATCH_SLOTS_MAX`].
    pub fn set(&mut self, new: PatchSlot) {
        match self.0.binary_search_by_key(&new.slot(), PatchSlot::slot) {
            Ok(place) => self.0[place] = new,
            Err(place) => {
                assert!(self.0.len() < PATCH_SLOTS_MAX, "a patch within its bound");
                self.0 = [&self.0[..place], &[new], &self.0[place..]].concat().into();
            }
        }
    }

    /// Clears all displacement flags, once the overwritten blocks are no longer counted as live.
    pub fn settle(&mut self) {
        self.0.iter_mut().for_each(|own| own.head &= !DISPLACES);
    }

    /// The runs of the patched page, in no particular order.
    pub fn runs<'a>(&'a self, page: &'a LeafPage) -> Vec<PageRun<'a>> {
        let mut runs: Vec<PageRun<'a>> = Vec::with_capacity(page.run_count() + 2 * self.0.len());
        let mut patched = self.0.iter().map(PatchSlot::slot).peekable();
        for run in page.runs() {
            let mut rest: Range<usize> = run.range();
            while let Some(slot) = patched.next_if(|slot| *slot < rest.end) {
                runs.extend(run.within(rest.start..slot));
                rest.start = rest.start.max(slot + 1);
            }
            runs.extend(run.within(rest));
        }
        runs.extend(self.0.iter().filter_map(PatchSlot::run));
        runs
    }

    /// The disk addresses of the page's blocks that the patch has overwritten, and that still count as live.
    pub fn displaced<'a>(&'a self, page: &'a LeafPage) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|own| own.displaces()).filter_map(|own| {
            match page
                .runs()
                .find_map(|run| run.within(own.slot()..own.slot() + 1))?
                .slots
            {
                PageSlots::Data { block, .. } => Some(block),
                PageSlots::Zero(_) | PageSlots::Trimmed(_) => None,
            }
        })
    }

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        for own in &self.0 {
            let mut bytes: [u8; PATCH_SLOT_BYTES] = [0; PATCH_SLOT_BYTES];
            bytes[..2].copy_from_slice(&own.head.to_le_bytes());
            bytes[2..8].copy_from_slice(&own.block);
            bytes[8..14].copy_from_slice(&own.birth);
            bytes[14..].copy_from_slice(&own.crc[0].to_le_bytes());
            buffer.put_slice(&bytes);
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>, count: usize) -> Result<Self, FormatError> {
        if count > PATCH_SLOTS_MAX {
            return Err(reader.out_of_range("slots of a patch", count as u64, "at most 16"));
        }
        let mut slots: Vec<PatchSlot> = Vec::with_capacity(count);
        for _ in 0..count {
            let own = PatchSlot {
                head: reader.u16("patched slot")?,
                block: narrow(reader.u48("block")?),
                birth: narrow(reader.u48("birth")?),
                crc: [reader.u32("block checksum")?],
            };
            let is_in_order: bool = slots.last().is_none_or(|last| last.slot() < own.slot());
            if !is_in_order || own != PatchSlot::new(own.slot(), own.birth(), own.content(), own.displaces()) {
                return Err(reader.out_of_range("patched slot", own.head.into(), "in order, with unused bits 0"));
            }
            slots.push(own);
        }
        Ok(Self(slots.into()))
    }
}

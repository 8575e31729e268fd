//! The dense form of a leaf, for many short runs: arrays with 16 bytes for each slot.

use std::ops::Range;

use cairn_format::page::PageRun;

use super::extents::{Extent, Extents};
use super::pieces::{Content, content_code};
use super::{HOLE, SLOTS, ZERO, code_of};

/// Block address and birth, 48 bits each, in 12 bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PackedSlot([u32; 3]);

impl PackedSlot {
    #[allow(
        clippy::cast_possible_truncation,
        reason = "cut into its halves; both are at most 48 bits long"
    )]
    const fn new(block: u64, birth: u64) -> Self {
        let high = (block >> 32) as u32 | ((birth >> 32) as u32) << 16;
        Self([block as u32, birth as u32, high])
    }

    const fn block(self) -> u64 {
        self.0[0] as u64 | ((self.0[2] & 0xFFFF) as u64) << 32
    }

    const fn birth(self) -> u64 {
        self.0[1] as u64 | ((self.0[2] >> 16) as u64) << 32
    }
}

/// Exactly 8 KiB: the allocator would round anything more up to 10.
#[derive(Clone)]
struct Arrays {
    places: [PackedSlot; SLOTS],
    crcs: [u32; SLOTS],
}

#[derive(Clone)]
pub(super) struct Dense {
    arrays: Box<Arrays>,
    data_slots: usize,
    /// The number of slots that are not holes.
    filled_slots: usize,
    /// The latest birth that any slot has had.
    birth_max: u64,
}

const _: () = assert!(Dense::HEAP_BYTES == 16 * SLOTS);

impl Dense {
    pub(super) const HEAP_BYTES: usize = size_of::<Arrays>();

    pub(super) fn new() -> Self {
        Self {
            arrays: Box::new(Arrays {
                places: [PackedSlot::new(HOLE, 0); SLOTS],
                crcs: [0; SLOTS],
            }),
            data_slots: 0,
            filled_slots: 0,
            birth_max: 0,
        }
    }

    pub(super) const fn data_slots(&self) -> usize {
        self.data_slots
    }

    pub(super) const fn filled_slots(&self) -> usize {
        self.filled_slots
    }

    pub(super) const fn birth_max(&self) -> u64 {
        self.birth_max
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.filled_slots == 0
    }

    /// Inserts an extent into slots that are holes.
    #[inline]
    pub(super) fn put(&mut self, extent: &Extent, crcs: &[u32]) {
        self.set(extent.range(), extent.block(), extent.birth(), crcs);
        self.data_slots += crcs.len();
        self.filled_slots += extent.range().len();
    }

    /// Inserts a run of a page into slots that are holes.
    #[inline(always)]
    pub(super) fn put_run(&mut self, run: PageRun<'_>) {
        let (code, crcs): (u64, &[u32]) = code_of(run.slots);
        self.set(run.range(), code, run.birth, crcs);
        self.data_slots += crcs.len();
        self.filled_slots += run.slots.count();
    }

    #[inline(always)]
    fn set(&mut self, range: Range<usize>, first: u64, birth: u64, crcs: &[u32]) {
        self.birth_max = self.birth_max.max(birth);
        if let [crc] = crcs {
            // Most runs of a dense leaf are single blocks.
            (self.arrays.crcs[range.start], self.arrays.places[range.start]) = (*crc, PackedSlot::new(first, birth));
        } else if first < ZERO {
            self.arrays.crcs[range.clone()].copy_from_slice(crcs);
            for (place, block) in self.arrays.places[range].iter_mut().zip(first..) {
                *place = PackedSlot::new(block, birth);
            }
        } else {
            self.arrays.crcs[range.clone()].fill(0);
            self.arrays.places[range].fill(PackedSlot::new(first, birth));
        }
    }

    pub(super) fn fill(&mut self, range: Range<usize>, content: Content<'_>, birth: u64) {
        for place in &self.arrays.places[range.clone()] {
            self.data_slots -= usize::from(place.block() < ZERO);
            self.filled_slots -= usize::from(place.block() != HOLE);
        }
        let code = content_code(&content);
        self.filled_slots += if code == HOLE { 0 } else { range.len() };
        let birth = if code == HOLE { 0 } else { birth };
        self.set(range, code, birth, content.crcs());
        self.data_slots += content.crcs().len();
    }

    pub(super) fn block(&self, slot: usize) -> u64 {
        self.arrays.places[slot].block()
    }

    pub(super) fn birth(&self, slot: usize) -> u64 {
        self.arrays.places[slot].birth()
    }

    pub(super) fn crcs(&self, range: Range<usize>) -> &[u32] {
        &self.arrays.crcs[range]
    }

    /// The end of the run that begins at `slot`, but at most `end`. Its slots have one birth index, and are of one kind
    /// or contiguous on the disk.
    #[inline]
    pub(super) fn row_end(&self, slot: usize, end: usize) -> usize {
        let (first, birth) = (self.block(slot), self.birth(slot));
        let mut next = slot + 1;
        while next < end {
            let step = if first < ZERO { (next - slot) as u64 } else { 0 };
            if self.arrays.places[next] != PackedSlot::new(first + step, birth) {
                break;
            }
            next += 1;
        }
        next
    }

    pub(super) fn to_extents(&self) -> Extents {
        let mut leaf = Extents::new();
        let mut slot = 0;
        while slot < SLOTS {
            let end = self.row_end(slot, SLOTS);
            let block = self.block(slot);
            if block != HOLE {
                let crcs = if block < ZERO { self.crcs(slot..end) } else { &[] };
                leaf.push(Extent::new(slot..end, block, self.birth(slot)), crcs);
            }
            slot = end;
        }
        leaf
    }
}

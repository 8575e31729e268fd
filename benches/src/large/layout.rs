//! The content of a disk after years of uniform random writes, as a function of the address. Nothing of it is stored.
//!
//! One volume fills 80% of the capacity with blocks of zeros. They are in cold segments of [`AGES`] ages. Blocks die at a constant rate,
//! so a segment's live part falls exponentially with its age, down to the part at which garbage collection takes it. A multiplication
//! modulo the volume's size scatters the volume over those places, so that every leaf has 512 runs.
//!
//! Patches have all lengths equally often, as in the steady state. They repeat what their pages say.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::config::Limits;
use cairn_core::event::SpaceStatus;
use cairn_core::map::{LEAF_SLOTS, patch_slots_max};
use cairn_format::checksum::crc32c;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind};
use cairn_format::listing::{StoredLeaf, Summary};
use cairn_format::moved::{self, MovedBlocks};
use cairn_format::page::{LeafKey, LeafPage, PageRun, PageSlots};
use cairn_format::patch::{Patch, PatchSlot, Patched};
use cairn_format::segment::{HeadKind, SegmentHeader};
use cairn_format::superblock::Geometry;
use cairn_format::table::{LeafPlace, PagePlace};

use crate::solo::DISK;

pub(super) const VOLUME: GroupId = GroupId::FIRST_VOLUME;
/// The entries that the volume has applied: above every birth.
pub(super) const APPLIED: LogIndex = LogIndex(1 << 40);
const AGES: u32 = 64;
/// A cold chunk has so many blocks of names, and then so many of data.
const NAMES: u64 = 2;
const MOVED: u64 = 256;
const PAGE_BYTES: u16 = 32 + 20 * 512;
/// At the end of the disk, for the directory and the table.
pub(super) const SPARE_SEGMENTS: u32 = 16;

/// The segments of one age. All ages have the same number of live blocks.
struct Age {
    first: u32,
    /// In each chunk.
    live: u64,
}

pub(super) struct Layout {
    geometry: Geometry,
    pub(super) blocks: u64,
    ages: Vec<Age>,
    /// The volume's block `lba` is the live block number `lba × scatter`, and `gather` undoes that.
    scatter: u64,
    gather: u64,
    /// The segments with data, and those with pages.
    pub(super) data: Range<u32>,
    index: Range<u32>,
    zeros_crc: u32,
    patch_slots_max: u64,
}

impl Layout {
    /// For an empty disk with this status. Half of what garbage collection aims at is free beyond the reserve.
    pub(super) fn new(geometry: Geometry, empty: &SpaceStatus, limits: &Limits) -> Self {
        let blocks: u64 = (empty.capacity_blocks * 4 / 5).next_multiple_of(LEAF_SLOTS);
        let low: u32 = limits
            .space
            .free_segments_low(&geometry)
            .try_into()
            .expect("a segment count");
        Self::of_volume(geometry, blocks, empty.reserve.midpoint(low), limits)
    }

    /// For a volume of whole leaves, on a disk with about `free` free segments.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts of segments, and parts of 256"
    )]
    pub(super) fn of_volume(geometry: Geometry, blocks: u64, free: u32, limits: &Limits) -> Self {
        let end: u32 = geometry.segment_count - SPARE_SEGMENTS;
        let index: Range<u32> = end - (blocks / LEAF_SLOTS).div_ceil(pages_per_segment(&geometry)) as u32..end;
        let segments: u32 = index.start - free;
        let mean: f64 = blocks as f64 / (u64::from(segments) * chunks_per_segment(&geometry) * MOVED) as f64;
        let victim: f64 = (0..200).fold(0.0, |part: f64, _| ((part - 1.0) / mean).exp());
        let (mut ages, mut first): (Vec<Age>, u32) = (Vec::new(), index.start);
        for age in 0..AGES {
            let live: u64 =
                (MOVED as f64 * (victim + (1.0 - victim) * (f64::from(age) + 0.5) / f64::from(AGES))).round() as u64;
            first -= (blocks / u64::from(AGES)).div_ceil(live * chunks_per_segment(&geometry)) as u32;
            ages.push(Age { first, live });
        }
        // Near the golden section, multiples spread most evenly.
        let with_inverse = |gather: u64| Some((gather, inverse(gather, blocks)?));
        let (gather, scatter): (u64, u64) = ((blocks as f64 * 0.618_033_988_75) as u64..blocks)
            .find_map(with_inverse)
            .expect("a coprime");
        let zeros_crc: u32 = crc32c(&[0; BLOCK_SIZE as usize]);
        Self {
            geometry,
            blocks,
            ages,
            scatter,
            gather,
            data: first..index.start,
            index,
            zeros_crc,
            patch_slots_max: patch_slots_max(limits.map_bytes_max as usize, (blocks / LEAF_SLOTS) as usize) as u64,
        }
    }

    const fn per_age(&self) -> u64 {
        self.blocks / AGES as u64
    }

    /// The numbers of the live blocks in chunks of a data segment.
    fn live_in(&self, segment: u32, chunks: Range<u64>) -> Range<u64> {
        let place: usize = self.ages.partition_point(|age| age.first > segment);
        let Age { first, live } = self.ages[place];
        let before: u64 = u64::from(segment - first) * chunks_per_segment(&self.geometry);
        let number = |chunk: u64| place as u64 * self.per_age() + ((before + chunk) * live).min(self.per_age());
        number(chunks.start)..number(chunks.end)
    }

    pub(super) fn live_blocks(&self, segment: u32) -> u32 {
        if !self.data.contains(&segment) {
            return 0;
        }
        self.live_in(segment, 0..chunks_per_segment(&self.geometry))
            .count()
            .try_into()
            .expect("a segment's blocks")
    }

    /// The log's sequence when a segment was filled. The last of each age is only partly used. A disk in the steady
    /// state has no such cheap victims, so they are dated into the future, where garbage collection does not pick them.
    pub(super) fn filled_at(&self, segment: u32) -> u64 {
        let is_last: bool = segment + 1 == self.data.end || self.ages.iter().any(|age| age.first == segment + 1);
        if is_last { APPLIED.get() } else { 1 }
    }

    /// Where the live block of a number is on the disk.
    #[expect(clippy::cast_possible_truncation, reason = "an age, and a segment")]
    fn place(&self, number: u64) -> u64 {
        let (age, within): (&Age, u64) = (&self.ages[(number / self.per_age()) as usize], number % self.per_age());
        let (chunk, chunks): (u64, u64) = (within / age.live, chunks_per_segment(&self.geometry));
        let segment: u64 = self.geometry.segment_offset(age.first + (chunk / chunks) as u32) / BLOCK_BYTES;
        segment + 1 + chunk % chunks * (NAMES + MOVED) + NAMES + shuffled(within % age.live)
    }

    /// A leaf's entry in the directory.
    pub(super) fn entry(&self, leaf: u64) -> (LeafKey, StoredLeaf) {
        let (LeafPlace { key, page }, mut patch): (LeafPlace, Patch) = (self.leaf(leaf), Patch::default());
        for (slot, lba) in (leaf * LEAF_SLOTS..leaf * LEAF_SLOTS + leaf % (self.patch_slots_max + 1)).enumerate() {
            let number: u64 = product(lba, self.scatter, self.blocks);
            let (block, crc): (u64, u32) = (self.place(number), self.zeros_crc);
            patch.set(PatchSlot::new(slot, number + 1, Patched::Data { block, crc }, false));
        }
        let summary: Summary = Summary::new(APPLIED.get(), true);
        (key, StoredLeaf { page, summary, patch })
    }

    /// What a segment holds, if anything.
    pub(super) fn head(&self, segment: u32) -> Option<HeadKind> {
        match segment {
            _ if self.data.contains(&segment) => Some(HeadKind::Cold),
            _ => (segment >= self.index.start).then_some(HeadKind::Index),
        }
    }

    /// A leaf's page is given the leaf's number as its checksum, so that it need not be made for this.
    #[expect(clippy::cast_possible_truncation, reason = "a segment, and a place in a block")]
    fn leaf(&self, leaf: u64) -> LeafPlace {
        let pages: u64 = pages_per_segment(&self.geometry);
        let offset: u64 = self.geometry.segment_offset(self.index.start + (leaf / pages) as u32)
            + BLOCK_BYTES
            + leaf % pages * u64::from(PAGE_BYTES);
        LeafPlace {
            key: LeafKey {
                group: VOLUME,
                owner: 0,
                leaf,
            },
            page: PagePlace {
                block: offset / BLOCK_BYTES,
                at: (offset % BLOCK_BYTES) as u16,
                bytes: PAGE_BYTES,
                crc: leaf as u32,
            },
        }
    }

    fn page(&self, leaf: u64) -> Bytes {
        let LeafPlace { key, page: place } = self.leaf(leaf);
        let (mut page, mut bytes): (LeafPage, BytesMut) = (LeafPage::new(key), BytesMut::new());
        let mut number: u64 = product(leaf * LEAF_SLOTS, self.scatter, self.blocks);
        for first in 0..cairn_format::page::LEAF_SLOTS {
            let slots: PageSlots<'_> = PageSlots::Data {
                block: self.place(number),
                crcs: &[self.zeros_crc],
            };
            page.push(PageRun {
                first,
                birth: number + 1,
                slots,
            });
            number = (number + self.scatter) % self.blocks;
        }
        let (length, crc): (usize, u32) = page.encode_into(&mut bytes);
        // The last birth begins 10 bytes before the end. Running the CRC backwards to there gives the bits to flip in it.
        let flips: u32 = (0..80).fold(crc ^ place.crc, |state, _| {
            if state >> 31 == 1 {
                (state ^ 0x82F6_3B78) << 1 | 1
            } else {
                state << 1
            }
        });
        bytes[length - 10..]
            .iter_mut()
            .zip(flips.to_le_bytes())
            .for_each(|(byte, flip)| *byte ^= flip);
        bytes[..4].copy_from_slice(&place.crc.to_le_bytes());
        bytes.freeze()
    }

    /// The head of a cold chunk. Its dead blocks name addresses whose data is elsewhere.
    fn names(&self, segment: u32, chunk: u64, block: u64) -> Bytes {
        let live: Range<u64> = self.live_in(segment, chunk..chunk + 1);
        let name = |slot: u64| {
            let number: u64 = live.start + shuffled(slot);
            let number: u64 = if live.contains(&number) {
                number
            } else {
                number + self.blocks / 3
            };
            MovedBlocks {
                group: VOLUME,
                lba: product(number, self.gather, self.blocks),
                blocks: 1,
            }
        };
        let info: ChunkInfo = ChunkInfo {
            disk: DISK,
            block,
            epoch: 1,
            kind: ChunkKind::Moved,
            generation: 0,
            previous_block: 0,
            previous_blocks: 0,
        };
        chunk::encode(
            &info,
            &moved::encode(&(0..MOVED).map(name).collect::<Vec<MovedBlocks>>()),
        )
    }

    /// Puts into a zeroed buffer what the segment has from byte `at` on. Pages, and names, appear only if they are read whole.
    pub(super) fn read(&self, segment: u32, at: u64, buffer: &mut [u8]) {
        let end: u64 = at + buffer.len() as u64;
        self.pieces(segment, at..end, |place: u64, bytes: Bytes| {
            buffer[usize::try_from(place - at).expect("in the buffer")..][..bytes.len()].copy_from_slice(&bytes);
        });
    }

    /// Gives `put` each header, page and chunk head that lies within these bytes of the segment, with its place there.
    pub(super) fn pieces(&self, segment: u32, Range { start: at, end }: Range<u64>, mut put: impl FnMut(u64, Bytes)) {
        let within = |stride: u64, length: u64| {
            let places = (at.saturating_sub(BLOCK_BYTES).div_ceil(stride)..)
                .map(move |number| (number, BLOCK_BYTES + number * stride));
            places.take_while(move |(_, place)| place + length <= end)
        };
        let head: HeadKind = if self.data.contains(&segment) {
            let chunks: u64 = chunks_per_segment(&self.geometry);
            for (chunk, place) in
                within((NAMES + MOVED) * BLOCK_BYTES, NAMES * BLOCK_BYTES).filter(|(chunk, _)| *chunk < chunks)
            {
                put(
                    place,
                    self.names(
                        segment,
                        chunk,
                        (self.geometry.segment_offset(segment) + place) / BLOCK_BYTES,
                    ),
                );
            }
            HeadKind::Cold
        } else if self.index.contains(&segment) {
            for (page, place) in within(PAGE_BYTES.into(), PAGE_BYTES.into()) {
                put(
                    place,
                    self.page(u64::from(segment - self.index.start) * pages_per_segment(&self.geometry) + page),
                );
            }
            HeadKind::Index
        } else {
            return;
        };
        if at == 0 {
            put(0, header(segment, head));
        }
    }
}

pub(super) fn header(segment: u32, head: HeadKind) -> Bytes {
    SegmentHeader {
        disk: DISK,
        segment,
        head,
        epoch: 1,
        incarnation: 1,
        first_sequence: 1,
        chain_before: 0,
        durable_upto: 0,
    }
    .encode()
}

const fn chunks_per_segment(geometry: &Geometry) -> u64 {
    (geometry.segment_blocks() - 1) / (NAMES + MOVED)
}

const fn pages_per_segment(geometry: &Geometry) -> u64 {
    (geometry.segment_size - BLOCK_BYTES) / PAGE_BYTES as u64
}

/// Spreads a chunk's live blocks among its dead ones. It is its own inverse.
const fn shuffled(slot: u64) -> u64 {
    slot.reverse_bits() >> (u64::BITS - MOVED.ilog2())
}

fn product(first: u64, second: u64, modulus: u64) -> u64 {
    (u128::from(first) * u128::from(second) % u128::from(modulus))
        .try_into()
        .expect("below the modulus")
}

/// By the extended Euclidean algorithm.
fn inverse(number: u64, modulus: u64) -> Option<u64> {
    let ([mut rest, mut next_rest], [mut factor, mut next_factor]): ([u64; 2], [u64; 2]) = ([modulus, number], [0, 1]);
    while let Some(quotient) = rest.checked_div(next_rest) {
        (rest, next_rest) = (next_rest, rest % next_rest);
        (factor, next_factor) = (
            next_factor,
            (factor + modulus - product(quotient, next_factor, modulus)) % modulus,
        );
    }
    (rest == 1).then_some(factor)
}

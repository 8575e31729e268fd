//! A leaf page: the slots of one leaf of a block map, as a checkpoint writes them.
//!
//! A page is a list of runs in the order of their slots. It has a checksum of its own, so that it can be read without the
//! chunk around it.

mod parts;

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use cairn_api::ids::GroupId;

use crate::checksum::crc32c;
use crate::error::FormatError;
use crate::wire::Reader;
pub use parts::{PagePart, PageParts};

const STRUCTURE: &str = "leaf page";
/// The slots in a block map leaf. Each maps one block, so a leaf covers 2 MiB of a volume.
pub const LEAF_SLOTS: u16 = 512;
/// The exclusive upper bound on disk block addresses and Raft indices of writes. Both must fit in a 16-byte slot with
/// the checksum.
pub const U48_END: u64 = 1 << 48;
const PAGE_HEAD_BYTES: usize = 32;
const RUN_HEAD_BYTES: usize = 16;
const KIND_DATA: u8 = 1;
const KIND_ZERO: u8 = 2;
const KIND_TRIMMED: u8 = 3;
/// The first word of a run that has a single data block, with its slot number left 0.
const ONE_BLOCK: u32 = 1 << 10 | (KIND_DATA as u32) << 20;

/// An upper bound on the encoded length of a page with `runs` runs and `data_slots` slots of data.
pub const fn page_bytes(runs: usize, data_slots: usize) -> usize {
    PAGE_HEAD_BYTES + runs * RUN_HEAD_BYTES + (data_slots + 1) * size_of::<u32>()
}

/// An upper bound on the length of a page.
pub const PAGE_BYTES_MAX: usize = page_bytes(LEAF_SLOTS as usize, LEAF_SLOTS as usize);

/// Identifies a leaf of a block map.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeafKey {
    /// The Raft group (volume) that the block map belongs to.
    pub group: GroupId,
    /// 0 for the live volume; otherwise the Raft index of the snapshot whose delta has the leaf.
    pub owner: u64,
    /// The leaf's number: the address of the first block that it covers, divided by 512.
    pub leaf: u64,
}

impl LeafKey {
    /// The smallest key.
    pub const FIRST: Self = Self {
        group: GroupId(0),
        owner: 0,
        leaf: 0,
    };

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            group: GroupId(reader.u64("group")?),
            owner: reader.u64("owner")?,
            leaf: reader.u64("leaf")?,
        })
    }
}

/// Consecutive block map slots of one kind, written by one log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageRun<'a> {
    /// The first slot, counted from the leaf's first.
    pub first: u16,
    /// The Raft index of the entry that wrote the slots.
    pub birth: u64,
    /// Whether the slots are data, zeros or trimmed.
    pub slots: PageSlots<'a>,
}

impl PageRun<'_> {
    /// The slot numbers that the run covers.
    #[inline]
    pub const fn range(&self) -> Range<usize> {
        self.first as usize..self.first as usize + self.slots.count()
    }

    /// The run's intersection with a range of slots; `None` if it is empty.
    #[expect(clippy::cast_possible_truncation, reason = "at most 512")]
    pub fn within(&self, slots: Range<usize>) -> Option<Self> {
        let own: Range<usize> = self.range();
        let (start, end): (usize, usize) = (own.start.max(slots.start), own.end.min(slots.end));
        let (skipped, count): (usize, usize) = (start - own.start, end.checked_sub(start).filter(|count| *count > 0)?);
        Some(Self {
            first: start as u16,
            birth: self.birth,
            slots: match self.slots {
                PageSlots::Data { block, crcs } => PageSlots::Data {
                    block: block + skipped as u64,
                    crcs: &crcs[skipped..][..count],
                },
                PageSlots::Zero(_) => PageSlots::Zero(count as u16),
                PageSlots::Trimmed(_) => PageSlots::Trimmed(count as u16),
            },
        })
    }
}

/// The content of a run of slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageSlots<'a> {
    /// Data that is contiguous on the disk.
    Data {
        /// The disk block of the first slot.
        block: u64,
        /// CRC32C of each of the 1 to 512 blocks.
        crcs: &'a [u32],
    },
    /// This many blocks of allocated zeros.
    Zero(u16),
    /// This many trimmed blocks, which read as zeros and hide a clone's base.
    Trimmed(u16),
}

impl<'a> PageSlots<'a> {
    #[inline]
    const fn crcs(&self) -> &'a [u32] {
        match self {
            Self::Data { crcs, .. } => crcs,
            Self::Zero(_) | Self::Trimmed(_) => &[],
        }
    }

    /// The number of slots.
    #[inline]
    pub const fn count(&self) -> usize {
        match self {
            Self::Data { crcs, .. } => crcs.len(),
            Self::Zero(count) | Self::Trimmed(count) => *count as usize,
        }
    }
}

/// A run without its checksums. Those share one vector per page, because a randomly written page has hundreds of runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Head {
    first: u16,
    count: u16,
    kind: u8,
    block: u64,
    birth: u64,
}

/// A decoded leaf of a block map: its key, and the runs of its non-empty slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeafPage {
    /// The leaf that the page stores.
    pub key: LeafKey,
    heads: Vec<Head>,
    crcs: Vec<u32>,
}

impl LeafPage {
    /// A page without slots.
    pub const fn new(key: LeafKey) -> Self {
        Self {
            key,
            heads: Vec::new(),
            crcs: Vec::new(),
        }
    }

    /// Appends a run.
    ///
    /// # Panics
    /// If the run is empty, starts before the end of the previous one or extends beyond the leaf, or if its block or
    /// birth needs more than 48 bits.
    pub fn push(&mut self, run: PageRun<'_>) {
        self.heads.push(Head::of(&run, self.end()));
        self.crcs.extend_from_slice(run.slots.crcs());
    }

    /// The first slot after the last run.
    fn end(&self) -> usize {
        self.heads.last().map_or(0, |head| usize::from(head.first + head.count))
    }

    /// How many runs there are.
    pub const fn run_count(&self) -> usize {
        self.heads.len()
    }

    /// The runs, in the order of their slots.
    pub fn runs(&self) -> impl Iterator<Item = PageRun<'_>> {
        let mut crcs = self.crcs.as_slice();
        self.heads.iter().map(move |head| {
            let slots = match head.kind {
                KIND_DATA => {
                    let (own, rest) = crcs.split_at(usize::from(head.count));
                    crcs = rest;
                    PageSlots::Data {
                        block: head.block,
                        crcs: own,
                    }
                }
                KIND_ZERO => PageSlots::Zero(head.count),
                _ => PageSlots::Trimmed(head.count),
            };
            PageRun {
                first: head.first,
                birth: head.birth,
                slots,
            }
        })
    }

    /// Appends the encoded page. Returns its length in bytes, and its checksum.
    pub fn encode_into(&self, buffer: &mut BytesMut) -> (usize, u32) {
        encode(self.key, self.runs(), buffer)
    }

    /// The stored checksum of an encoded page, unverified. It tells apart pages that two checkpoints wrote to the same
    /// location.
    pub fn checksum_in(bytes: &[u8]) -> Option<u32> {
        bytes.first_chunk().copied().map(u32::from_le_bytes)
    }

    /// Decodes exactly one page.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let encoded: EncodedPage<'_> = EncodedPage::open(bytes)?;
        let mut page = Self::new(encoded.key);
        page.heads.reserve(encoded.run_count);
        page.crcs
            .reserve((encoded.runs.0.len() - encoded.run_count * RUN_HEAD_BYTES) / 4);
        encoded.visit(|run| page.push(run))?;
        Ok(page)
    }
}

/// Appends the page of these runs. Returns its length in bytes, and its checksum.
///
/// # Panics
/// As [`LeafPage::push`].
#[inline]
pub fn encode<'a>(key: LeafKey, runs: impl Iterator<Item = PageRun<'a>>, buffer: &mut BytesMut) -> (usize, u32) {
    let mut page: [u8; PAGE_BYTES_MAX] = [0; PAGE_BYTES_MAX];
    let (mut length, mut run_count, mut end): (usize, u16, usize) = (PAGE_HEAD_BYTES, 0, 0);
    for run in runs {
        page[length..length + RUN_HEAD_BYTES].copy_from_slice(&Head::of(&run, end).encode());
        length += RUN_HEAD_BYTES;
        for crc in run.slots.crcs() {
            page[length..length + 4].copy_from_slice(&crc.to_le_bytes());
            length += 4;
        }
        (run_count, end) = (run_count + 1, run.range().end);
    }
    let mut head: &mut [u8] = &mut page[4..PAGE_HEAD_BYTES];
    head.put_u16_le(run_count);
    head.put_u16_le(0); // flags
    for field in [key.group.0, key.owner, key.leaf] {
        head.put_u64_le(field);
    }
    let crc: u32 = crc32c(&page[4..length]);
    page[..4].copy_from_slice(&crc.to_le_bytes());
    buffer.put_slice(&page[..length]);
    (length, crc)
}

/// An encoded page whose checksum has been verified. Its runs can be read in place, without a copy.
#[derive(Clone, Copy, Debug)]
pub struct EncodedPage<'a> {
    /// The leaf that the page stores.
    pub key: LeafKey,
    /// The number of runs in the page.
    pub run_count: usize,
    /// All runs of the page, still encoded.
    pub runs: EncodedRuns<'a>,
}

/// Consecutive runs of a page with the right checksum. The last one may be cut off.
#[derive(Clone, Copy, Debug)]
pub struct EncodedRuns<'a>(&'a [u8]);

/// A run whose fields are not checked.
struct Skimmed<'a> {
    slots: Range<usize>,
    block: u64,
    /// The blocks' checksums; empty unless the run is data.
    crcs: &'a [[u8; 4]],
    /// The run's encoded length.
    bytes: usize,
}

impl<'a> EncodedRuns<'a> {
    #[inline]
    fn skim(self) -> impl Iterator<Item = Skimmed<'a>> {
        let mut rest: &'a [u8] = self.0;
        std::iter::from_fn(move || {
            let (head, behind): (&[u8; RUN_HEAD_BYTES], &'a [u8]) = rest.split_first_chunk()?;
            let (word, block, _): (u32, u64, u64) = fields_of(*head);
            let (first, count, kind): (u16, u16, u32) = parts_of(word);
            let crcs: &'a [u8];
            (crcs, rest) = behind.split_at_checked(4 * usize::from(count) * usize::from(kind == KIND_DATA.into()))?;
            Some(Skimmed {
                slots: first.into()..usize::from(first + count),
                block,
                crcs: crcs.as_chunks().0,
                bytes: RUN_HEAD_BYTES + crcs.len(),
            })
        })
    }

    /// The slot, block and checksum of all data in these slots, in order. The runs before them are skipped unchecked.
    pub fn data_in(self, slots: Range<usize>) -> impl Iterator<Item = (usize, u64, u32)> + use<'a> {
        let Range { start, end } = slots;
        let runs = self.skim().skip_while(move |run| run.slots.end <= start);
        runs.take_while(move |run| run.slots.start < end).flat_map(move |run| {
            (run.slots.start.max(start)..end).map_while(move |slot| {
                let skipped: usize = slot - run.slots.start;
                Some((
                    slot,
                    run.block + skipped as u64,
                    u32::from_le_bytes(*run.crcs.get(skipped)?),
                ))
            })
        })
    }
}

impl<'a> EncodedPage<'a> {
    /// Verifies the checksum and the header of exactly one page.
    pub fn open(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(STRUCTURE, bytes);
        let found = reader.u32("checksum")?;
        let computed = crc32c(&bytes[4..]);
        FormatError::compare_crc(STRUCTURE, "the page", found, computed)?;
        let run_count: usize = usize::from(reader.u16("run count")?);
        reader.no_flags()?;
        let key: LeafKey = LeafKey::take(&mut reader)?;
        if run_count > reader.remaining() / RUN_HEAD_BYTES {
            return Err(reader.out_of_range("run count", run_count as u64, "no more than fit"));
        }
        Ok(Self {
            key,
            run_count,
            runs: EncodedRuns(&bytes[reader.position()..]),
        })
    }

    /// Validates the runs, and passes them to `visit` in order. After an error, the runs already visited must be
    /// discarded.
    #[inline]
    pub fn visit(&self, mut visit: impl FnMut(PageRun<'_>)) -> Result<(), FormatError> {
        let (mut rest, mut next): (&[u8], u16) = (self.runs.0, 0);
        let mut crcs: [u32; LEAF_SLOTS as usize] = [0; LEAF_SLOTS as usize];
        for _ in 0..self.run_count {
            // Nearly every run of a page that was written at random is one block of data that follows the run before.
            if let Some((head, behind)) = rest.split_first_chunk::<RUN_HEAD_BYTES>()
                && let Some((crc, behind)) = behind.split_first_chunk::<4>()
                && let (word, block, birth) = fields_of(*head)
                && word == u32::from(next) + ONE_BLOCK
                && next < LEAF_SLOTS
            {
                visit(PageRun {
                    first: next,
                    birth,
                    slots: PageSlots::Data {
                        block,
                        crcs: &[u32::from_le_bytes(*crc)],
                    },
                });
                (rest, next) = (behind, next + 1);
                continue;
            }
            let mut reader = Reader::new(STRUCTURE, rest);
            let Head {
                first,
                count,
                kind,
                block,
                birth,
            } = take_head(&mut reader)?;
            if first < next {
                return Err(reader.out_of_range("first slot", first.into(), "behind the run before"));
            }
            next = first + count;
            if next > LEAF_SLOTS {
                return Err(reader.out_of_range("slots", next.into(), "at most 512"));
            }
            let slots: PageSlots<'_> = match kind {
                KIND_DATA => {
                    let stored: &[[u8; 4]] = reader.take("block checksum", 4 * usize::from(count))?.as_chunks().0;
                    crcs.iter_mut()
                        .zip(stored)
                        .for_each(|(crc, stored)| *crc = u32::from_le_bytes(*stored));
                    PageSlots::Data {
                        block,
                        crcs: &crcs[..count.into()],
                    }
                }
                KIND_ZERO => PageSlots::Zero(count),
                _ => PageSlots::Trimmed(count),
            };
            visit(PageRun { first, birth, slots });
            rest = &rest[reader.position()..];
        }
        Reader::new(STRUCTURE, rest).end()
    }
}

impl Head {
    /// The head of a run that follows the slots before `end`.
    #[inline]
    fn of(run: &PageRun<'_>, end: usize) -> Self {
        let slots: Range<usize> = run.range();
        assert!(slots.start >= end && !slots.is_empty(), "runs in order, none empty");
        assert!(slots.end <= usize::from(LEAF_SLOTS), "runs within their leaf");
        let (kind, block): (u8, u64) = match run.slots {
            PageSlots::Data { block, .. } => (KIND_DATA, block),
            PageSlots::Zero(_) => (KIND_ZERO, 0),
            PageSlots::Trimmed(_) => (KIND_TRIMMED, 0),
        };
        assert!(block < U48_END && run.birth < U48_END, "blocks and births of 48 bits");
        Self {
            first: run.first,
            #[allow(clippy::cast_possible_truncation, reason = "at most 512")]
            count: slots.len() as u16,
            kind,
            block,
            birth: run.birth,
        }
    }

    /// Packs a run's header into 16 bytes: slot (9 bits), count (10), kind (2), and the 48-bit disk block and Raft
    /// index.
    #[inline]
    fn encode(&self) -> [u8; RUN_HEAD_BYTES] {
        let word = u32::from(self.first) | u32::from(self.count) << 10 | u32::from(self.kind) << 20;
        (u128::from(word) | u128::from(self.block) << 32 | u128::from(self.birth) << 80).to_le_bytes()
    }
}

/// Unpacks a run's header into its first word, its disk block and the Raft index of its write.
#[allow(clippy::cast_possible_truncation, reason = "masked to their bits")]
#[inline]
const fn fields_of(head: [u8; RUN_HEAD_BYTES]) -> (u32, u64, u64) {
    let bits: u128 = u128::from_le_bytes(head);
    (bits as u32, (bits >> 32) as u64 % U48_END, (bits >> 80) as u64)
}

/// The first slot, the slot count and the kind in a run's first word.
#[inline]
const fn parts_of(word: u32) -> (u16, u16, u32) {
    ((word & 0x3ff) as u16, (word >> 10 & 0x3ff) as u16, word >> 20)
}

#[inline]
fn take_head(reader: &mut Reader<'_>) -> Result<Head, FormatError> {
    let (head, block, birth): (u32, u64, u64) = fields_of(reader.array("run")?);
    let (first, count, kind) = parts_of(head);
    if count == 0 {
        return Err(reader.out_of_range("slot count", 0, "at least 1"));
    }
    let kind = match u8::try_from(kind) {
        Ok(KIND_DATA) => KIND_DATA,
        Ok(kind @ (KIND_ZERO | KIND_TRIMMED)) if block == 0 => kind,
        _ => return Err(reader.unknown("kind of run", u64::from(kind), "1 data, 2 zeros, 3 trimmed")),
    };
    Ok(Head {
        first,
        count,
        kind,
        block,
        birth,
    })
}

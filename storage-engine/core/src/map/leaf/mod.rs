//! A leaf: 512 slots, as extents while they are few, as arrays when they are many.

mod dense;
mod extents;
mod pieces;

use std::ops::Range;

use cairn_format::listing::Summary;
use cairn_format::page::{EncodedPage, LeafPage, PageRun, PageSlots, page_bytes};

use self::dense::Dense;
use self::extents::{Extent, Extents};
pub use self::pieces::{Content, Piece};
use self::pieces::{Pieces, content_code};
use super::{DiskBlock, DiskRun};

/// Slots of a leaf: 2 MiB of the volume.
pub(super) const SLOTS: usize = 512;
/// Slots of a leaf, for arithmetic on block addresses.
pub const LEAF_SLOTS: u64 = SLOTS as u64;

/// A leaf with more extents than this turns dense. At the limit, isolated blocks cost 20 bytes each as extents (16, and
/// 4 of checksum) and a search touches 3 KiB; a dense leaf costs 8 KiB whatever it holds.
const EXTENTS_MAX: usize = 192;
/// A dense leaf that fits in this many extents becomes sparse again. It is far enough below [`EXTENTS_MAX`] that a leaf
/// does not oscillate between the two forms.
const EXTENTS_RETURN: usize = 64;
/// A dense leaf is checked for becoming sparse only after a change of this many slots, because the check scans it.
const RETURN_CHANGE_SLOTS: usize = 32;

/// The bits of a block address and of a birth index. 2^48 blocks are an exbibyte, and 2^48 entries last nine years at a
/// million per second.
const FIELD_BITS: u32 = 48;
/// The largest birth index.
pub(super) const BIRTH_MAX: u64 = (1 << FIELD_BITS) - 1;

/// In place of a block address: allocated zeros.
const ZERO: u64 = DiskBlock::MAX.0 + 1;
/// In place of a block address: trimmed, over a base.
const TRIMMED: u64 = DiskBlock::MAX.0 + 2;
/// In place of a block address, in dense leaves: a hole.
const HOLE: u64 = DiskBlock::MAX.0 + 3;

#[derive(Clone)]
enum Slots {
    Extents(Extents),
    Dense(Dense),
}

/// Maps 2 MiB of a volume, or of the blocks that a snapshot keeps.
#[derive(Clone)]
pub struct Leaf {
    slots: Slots,
}

impl Default for Leaf {
    fn default() -> Self {
        Self::new()
    }
}

impl Leaf {
    /// A leaf of holes.
    pub const fn new() -> Self {
        Self {
            slots: Slots::Extents(Extents::new()),
        }
    }

    /// A leaf whose slots are all allocated zeros, or all trimmed.
    pub(super) fn all(content: Content<'_>, birth: u64) -> Self {
        assert!(!matches!(content, Content::Data { .. }), "a whole leaf without data");
        Self {
            slots: Slots::Extents(Extents::all(content_code(&content), birth)),
        }
    }

    /// The leaf of a page, built in one pass over the bytes that were read. `None` if they are malformed.
    pub(crate) fn of_encoded(page: &EncodedPage<'_>) -> Option<Self> {
        let slots: Slots = if page.run_count > EXTENTS_MAX {
            let mut dense = Dense::new();
            page.visit(
                #[inline(always)]
                |run| dense.put_run(run),
            )
            .ok()?;
            Slots::Dense(dense)
        } else {
            let mut extents: Extents = Extents::with_capacity(page.run_count);
            page.visit(|run| push_run(&mut extents, run)).ok()?;
            Slots::Extents(extents)
        };
        Some(Self { slots })
    }

    /// The leaf of a page that is already decoded.
    pub(super) fn of_page(page: &LeafPage) -> Self {
        let mut extents: Extents = Extents::with_capacity(page.run_count());
        page.runs().for_each(|run| push_run(&mut extents, run));
        Self {
            slots: if page.run_count() > EXTENTS_MAX {
                Slots::Dense(extents.to_dense())
            } else {
                Slots::Extents(extents)
            },
        }
    }

    /// Slots that hold data.
    pub fn data_slots(&self) -> usize {
        match &self.slots {
            Slots::Extents(leaf) => leaf.data_slots(),
            Slots::Dense(leaf) => leaf.data_slots(),
        }
    }

    /// Whether every slot is a hole: such a leaf need not be kept.
    pub fn is_empty(&self) -> bool {
        match &self.slots {
            Slots::Extents(leaf) => leaf.is_empty(),
            Slots::Dense(leaf) => leaf.is_empty(),
        }
    }

    /// Puts `content` into the slots of `range`, born at `birth`.
    ///
    /// # Panics
    /// If the range is empty or leaves the leaf, if there are not as many checksums as slots, or if an address or the
    /// birth needs more than 48 bits.
    pub fn fill(&mut self, range: Range<usize>, content: Content<'_>, birth: u64) {
        assert!(
            range.start < range.end && range.end <= SLOTS,
            "slots {range:?} are not in a leaf"
        );
        assert!(birth <= BIRTH_MAX, "birth {birth} needs more than 48 bits");
        if let Content::Data { block, crcs } = content {
            let blocks = crcs.len() as u64;
            assert!(crcs.len() == range.len(), "{blocks} checksums for slots {range:?}");
            assert!(
                block.0 <= DiskBlock::MAX.0 - blocks,
                "{block:?} + {blocks} is not a place on a disk"
            );
        }
        let changed = range.len();
        match &mut self.slots {
            Slots::Extents(leaf) => {
                leaf.fill(range, content, birth);
                if leaf.count() > EXTENTS_MAX {
                    self.slots = Slots::Dense(leaf.to_dense());
                }
            }
            Slots::Dense(leaf) => {
                leaf.fill(range, content, birth);
                if changed >= RETURN_CHANGE_SLOTS || leaf.data_slots() == 0 {
                    let extents = leaf.to_extents();
                    if extents.count() <= EXTENTS_RETURN {
                        self.slots = Slots::Extents(extents);
                    }
                }
            }
        }
    }

    /// The pieces of `range`, in order, holes included. Adjacent pieces are not joined.
    ///
    /// # Panics
    /// If the range leaves the leaf.
    pub fn pieces(&self, range: Range<usize>) -> impl Iterator<Item = Piece<'_>> {
        assert!(
            range.start <= range.end && range.end <= SLOTS,
            "slots {range:?} are not in a leaf"
        );
        Pieces::new(self, range)
    }

    /// The pieces of the whole leaf that are not holes.
    pub fn filled(&self) -> impl Iterator<Item = Piece<'_>> {
        self.pieces(0..SLOTS).filter(|piece| !piece.is_hole())
    }

    /// The disk runs of all data that the leaf refers to.
    pub(crate) fn data(&self) -> impl Iterator<Item = DiskRun> {
        self.filled().filter_map(|piece| match piece.content {
            Content::Data { block, crcs } => Some(DiskRun::new(block.0, crcs.len() as u64)),
            Content::Zero | Content::Trimmed | Content::Hole => None,
        })
    }

    /// Visits each disk block that the leaf refers to. For a dense leaf, this is several times faster than
    /// [`Self::data`].
    pub(super) fn visit_blocks(&self, visit: impl FnMut(u64)) {
        match &self.slots {
            Slots::Extents(_) => self.data().flat_map(DiskRun::blocks).for_each(visit),
            Slots::Dense(leaf) => (0..SLOTS)
                .map(|slot| leaf.block(slot))
                .filter(|block| *block < ZERO)
                .for_each(visit),
        }
    }

    /// The piece of a single slot; `None` for a hole.
    pub(super) fn piece(&self, slot: usize) -> Option<Piece<'_>> {
        self.pieces(slot..slot + 1).next().filter(|piece| !piece.is_hole())
    }

    /// Whether no slot of the leaf was written after the Raft index `birth`.
    pub(super) fn is_born_by(&self, birth: u64) -> bool {
        self.filled().all(|piece| piece.birth <= birth)
    }

    /// An upper bound on the birth indices of the leaf's slots.
    pub(super) fn birth_max(&self) -> u64 {
        match &self.slots {
            Slots::Extents(leaf) => leaf.birth_max(),
            Slots::Dense(leaf) => leaf.birth_max(),
        }
    }

    pub(super) fn summary(&self) -> Summary {
        Summary::new(self.birth_max(), self.data_slots() == SLOTS)
    }

    /// An upper bound on the length of its page.
    pub(super) fn page_bytes_max(&self) -> usize {
        match &self.slots {
            Slots::Extents(leaf) => page_bytes(leaf.count(), leaf.data_slots()),
            Slots::Dense(leaf) => page_bytes(leaf.filled_slots(), leaf.data_slots()),
        }
    }

    /// The leaf's size in memory.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.slots {
                Slots::Extents(leaf) => leaf.heap_bytes(),
                Slots::Dense(_) => Dense::HEAP_BYTES,
            }
    }
}

/// A page run's first disk block, or the code for slots without data, and its checksums.
#[inline]
const fn code_of(slots: PageSlots<'_>) -> (u64, &[u32]) {
    match slots {
        PageSlots::Data { block, crcs } => (block, crcs),
        PageSlots::Zero(_) => (ZERO, &[]),
        PageSlots::Trimmed(_) => (TRIMMED, &[]),
    }
}

fn push_run(extents: &mut Extents, run: PageRun<'_>) {
    let (code, crcs): (u64, &[u32]) = code_of(run.slots);
    extents.push(Extent::new(run.range(), code, run.birth), crcs);
}

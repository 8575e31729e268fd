//! The change buffer: a small change of a clean leaf is recorded as a *patch* of its page, instead of making the leaf dirty.
//!
//! Under random writes, a map that is larger than memory would otherwise rewrite a page of 10 KiB for each block of 4 KiB. A patched
//! leaf stays clean, because its page and its patch give its content. So it can be evicted at once. The patch stays in memory, and
//! checkpoints store it in the leaf's directory entry. The change that would make it too long makes the leaf dirty instead, and the next
//! checkpoint merges all of them into one new page.
//!
//! # Blind writes
//! An overwrite need not read an evicted leaf if the volume has no snapshot, and every slot of the leaf holds data. The old block is
//! then known to become garbage, and the volume's slot counts stay as they are. Only the old block's address is unknown. So it is
//! *displaced*: it counts as live in its segment until the leaf is next loaded, which *settles* the patch. A snapshot that is created
//! meanwhile cannot see it, because it was replaced before.
//!
//! A segment is thus freed late, but never early. Garbage collection loads the leaves of the displaced blocks of a victim, so it settles them.
//! It cannot see displaced blocks when it chooses a victim, so they are limited to 1% of a leaf.

use std::ops::Range;

use cairn_format::listing::{StoredLeaf, Summary};
use cairn_format::patch::{PATCH_SLOT_BYTES, PATCH_SLOTS_MAX, Patch, PatchSlot, Patched};

use super::leaf::{Content, Leaf};
use super::paging::Marks;
use super::relocate::block_in;
use super::{DiskBlock, DiskRun};

const DISPLACED_MAX: usize = 5;
/// A patch is at most this fraction (1/n) of its page. Beyond that, rewriting the page costs less than listing the
/// patch again.
const PAGE_PART: usize = 4;
/// The target size of all patches of a disk in the checkpoints' directory, which recovery reads.
const BUDGET_BYTES: usize = 384 << 20;
/// Patches may always have this many slots. With fewer, rewriting pages would cost more than writing the data.
const SLOTS_MIN: usize = 3;

/// The limit on a patch's slots, on a disk with `leaves` leaves and `memory_bytes` of memory for them. Under uniform
/// writes, patches are half as long on average, and then take a quarter of that memory at most.
pub fn patch_slots_max(memory_bytes: usize, leaves: usize) -> usize {
    let mean_bytes: usize = BUDGET_BYTES.min(memory_bytes / 4) / leaves.max(1);
    (2 * mean_bytes / PATCH_SLOT_BYTES).clamp(SLOTS_MIN, PATCH_SLOTS_MAX)
}

/// Whether these slots fit in the leaf's patch, which may have up to `slots_max`.
pub(super) fn has_space_for(stored: &StoredLeaf, slots: &Range<usize>, slots_max: usize) -> bool {
    let after: usize = stored.patch.slots().len() + stored.patch.lacks(slots);
    after <= slots_max && after * PATCH_SLOT_BYTES * PAGE_PART <= usize::from(stored.page.bytes)
}

/// Whether these slots may be overwritten without reading the page, provided that they fit in the patch and the volume
/// has no snapshot.
pub(super) fn allows_blind(stored: &StoredLeaf, slots: &Range<usize>) -> bool {
    stored.summary.is_full() && stored.patch.displaced_count() + stored.patch.lacks(slots) <= DISPLACED_MAX
}

/// Copies slots of a loaded leaf that have just changed into its patch.
pub(super) fn record(stored: &mut StoredLeaf, leaf: &Leaf, slots: Range<usize>) {
    for piece in leaf.pieces(slots) {
        for (skipped, slot) in piece.range().enumerate() {
            let content: Patched = match piece.content {
                Content::Data { block, crcs } => Patched::Data {
                    block: block.0 + skipped as u64,
                    crc: crcs[skipped],
                },
                Content::Zero => Patched::Zero,
                Content::Trimmed => Patched::Trimmed,
                Content::Hole => Patched::Hole,
            };
            stored.patch.set(PatchSlot::new(slot, piece.birth, content, false));
        }
    }
    stored.summary = leaf.summary();
}

/// Records an overwrite of the slots from `first` on in the patch of an evicted leaf, without reading its page.
pub(super) fn record_blind(
    stored: &mut StoredLeaf,
    first: usize,
    (block, crcs): (DiskBlock, &[u32]),
    birth: u64,
    marks: &mut Marks,
) {
    for ((slot, block), crc) in (first..).zip(block.0..).zip(crcs) {
        let old: Option<PatchSlot> = stored.patch.get(slot).copied();
        if let Some(Patched::Data { block, .. }) = old.map(|old| old.content()) {
            marks.garbage_run(DiskRun::new(block, 1));
        }
        let displaces: bool = old.is_none_or(|old| old.displaces());
        stored.patch.set(PatchSlot::new(
            slot,
            birth,
            Patched::Data { block, crc: *crc },
            displaces,
        ));
    }
    stored.summary = Summary::new(stored.summary.birth_max().max(birth), true);
}

/// Applies a patch to the leaf of its page. Returns the displaced blocks.
pub(super) fn apply(patch: &Patch, leaf: &mut Leaf) -> Vec<DiskRun> {
    let mut displaced: Vec<DiskRun> = Vec::new();
    for patched in patch.slots() {
        let slot: usize = patched.slot();
        if patched.displaces() {
            displaced.extend(block_in(leaf, slot).map(|block| DiskRun::new(block.0, 1)));
        }
        let crcs: [u32; 1];
        let content: Content<'_> = match patched.content() {
            Patched::Data { block, crc } => {
                crcs = [crc];
                Content::Data {
                    block: DiskBlock(block),
                    crcs: &crcs,
                }
            }
            Patched::Zero => Content::Zero,
            Patched::Trimmed => Content::Trimmed,
            Patched::Hole => Content::Hole,
        };
        leaf.fill(slot..slot + 1, content, patched.birth());
    }
    displaced
}

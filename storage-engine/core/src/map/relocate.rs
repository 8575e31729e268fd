//! Relocation of data on the disk: updates the one slot that refers to a block, in the live volume or a snapshot.
//!
//! # Blind moves
//! A block can be moved without reading its leaf, by a [patch](super::patch), if the caller knows that it is counted, and knows its birth
//! and checksum. It must be the head's: no delta has a leaf there, or it is younger than all snapshots. And it must not be displaced: the
//! patch has no other block for its slot.

use cairn_api::units::Lba;
use cairn_format::moved::Stamp;
use cairn_format::patch::{PatchSlot, Patched};

use super::absent::Missing;
use super::chain::NOW;
use super::layer::{LeafId, Owner};
use super::leaf::{Content, Leaf};
use super::volume::place;
use super::{BlockMap, DiskBlock, Touching};
use crate::mutation::mutated;

impl BlockMap {
    /// The birth index and checksum of the slot at `lba` that refers to the disk block `named`, if there is one.
    pub(crate) fn stamp_of(&self, lba: Lba, named: DiskBlock) -> Option<Stamp> {
        let (number, slot): (u64, usize) = place(lba.0);
        let mut pieces = self.leaves_at(number, 0).filter_map(|(_, leaf)| leaf.piece(slot));
        pieces.find_map(|piece| match piece.content {
            Content::Data { block, crcs } if block == named => Some(Stamp {
                birth: piece.birth,
                crc: crcs[0],
            }),
            _ => None,
        })
    }

    /// Visits the disk blocks of the leaves of this number in all layers. Returns whether all those leaves are in
    /// memory.
    pub(crate) fn visit_data(&self, number: u64, mut visit: impl FnMut(u64)) -> bool {
        self.look(|map| {
            map.leaves_at(number, 0)
                .for_each(|(_, leaf)| leaf.visit_blocks(&mut visit));
        })
        .is_ok()
    }

    /// `None` unless a live block can be moved without reading its leaf. Otherwise, whether its patched slot displaces
    /// another block.
    fn blind_move(&self, lba: Lba, old: DiskBlock, stamp: Stamp) -> Option<bool> {
        let (number, slot): (u64, usize) = place(lba.0);
        let is_in_head: bool =
            self.chain.interval(stamp.birth) == NOW || self.deltas.holders(number, 0).next().is_none();
        let stored = self
            .head
            .leaves
            .patchable(LeafId::head(number), &(slot..slot + 1), &self.marks);
        match stored
            .filter(|_| (is_in_head || mutated!(self.seeded, MovedIntoHead)) && self.garbage_runs() == 0)?
            .patch
            .get(slot)
        {
            Some(patched) => (patched.content()
                == Patched::Data {
                    block: old.0,
                    crc: stamp.crc,
                })
            .then(|| patched.displaces()),
            None => Some(false),
        }
    }

    /// Moves a live block of this map by a patch, if its leaf is evicted and need not be read. Returns whether it did.
    pub(crate) fn relocate_blindly(&mut self, lba: Lba, old: DiskBlock, new: DiskBlock, stamp: Stamp) -> bool {
        let Some(displaces) = self.blind_move(lba, old, stamp) else {
            return false;
        };
        let (number, slot): (u64, usize) = place(lba.0);
        let moved = PatchSlot::new(
            slot,
            stamp.birth,
            Patched::Data {
                block: new.0,
                crc: stamp.crc,
            },
            displaces,
        );
        self.head
            .leaves
            .patch_evicted(LeafId::head(number), &mut self.marks, |stored, _| {
                stored.patch.set(moved);
            });
        true
    }

    /// The evicted leaves to load next for [`Self::relocate`]. Most blocks are the head's, so the deltas are loaded only once it is known
    /// that this one is not. Otherwise each move would read a page for each snapshot.
    pub(crate) fn evicted_for_move(&self, lba: Lba, old: DiskBlock) -> Missing {
        let (number, slot): (u64, usize) = place(lba.0);
        match self.look(|map| map.head_leaf(number).and_then(|leaf| block_in(leaf, slot))) {
            Err(head) => head,
            Ok(block) if block == Some(old) => Missing::new(),
            Ok(_) => self.evicted_for(Touching::All, lba.0..lba.0.saturating_add(1)),
        }
    }

    /// Moves the block at `lba` of the volume or a snapshot from the disk address `old` to `new`. Returns `false` if no
    /// slot refers to `old`, which was then garbage already. Fails, and changes nothing, if an evicted leaf may refer
    /// to it.
    pub(crate) fn relocate(&mut self, lba: Lba, old: DiskBlock, new: DiskBlock) -> Result<bool, Missing> {
        let (number, slot) = place(lba.0);
        let is_unchecked = mutated!(self.seeded, MovedUnchecked);
        let names = |leaf: &Leaf| block_in(leaf, slot).is_some_and(|block| block == old || is_unchecked);
        let holder = self.look(|map| {
            // Most blocks belong to the live volume, and then the deltas need not be searched.
            let head = map.head_leaf(number).filter(|leaf| names(leaf)).map(|_| Owner::Head);
            let holds = |(at, leaf)| names(leaf).then_some(Owner::Delta(at));
            head.or_else(|| map.deltas.look_at(number, 0, &map.absent).find_map(holds))
        })?;
        let Some(owner) = holder else { return Ok(false) };
        let layer = match owner {
            Owner::Head => &mut self.head,
            Owner::Delta(at) => self.deltas.layers.entry(at).or_default(),
        };
        let change = |leaf: &mut Leaf| relocate_in(leaf, slot, new);
        Ok(layer
            .leaves
            .change(LeafId { owner, number }, slot..slot + 1, &mut self.marks, change))
    }
}

/// The disk address of a slot's data, if it has any.
pub(super) fn block_in(leaf: &Leaf, slot: usize) -> Option<DiskBlock> {
    match leaf.piece(slot)?.content {
        Content::Data { block, .. } => Some(block),
        Content::Zero | Content::Trimmed | Content::Hole => None,
    }
}

pub(super) fn relocate_in(leaf: &mut Leaf, slot: usize, new: DiskBlock) -> bool {
    let Some(piece) = leaf.piece(slot) else {
        return false;
    };
    let Content::Data { crcs, .. } = piece.content else {
        return false;
    };
    let (crc, birth) = (crcs[0], piece.birth);
    let content = Content::Data {
        block: new,
        crcs: &[crc],
    };
    leaf.fill(slot..slot + 1, content, birth);
    true
}

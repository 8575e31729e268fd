//! Moving data on the disk: the one slot that names a block is changed, wherever it is.

use cairn_api::units::Lba;

use super::absent::Missing;
use super::layer::{LeafId, Owner};
use super::leaf::{Content, Leaf};
use super::volume::place;
use super::{BlockMap, DiskBlock};
use crate::mutation::mutated;

impl BlockMap {
    /// Notes that the data of a block, at `lba` of the volume or of one of its snapshots, is at `new` instead of `old`. Says
    /// whether any slot named `old`: if none did, the block was garbage already. Changes nothing if leaves are evicted that may name it.
    pub(crate) fn relocate(&mut self, lba: Lba, old: DiskBlock, new: DiskBlock) -> Result<bool, Missing> {
        let (number, slot) = place(lba.0);
        let is_unchecked = mutated!(self.seeded, MovedUnchecked);
        let names = |leaf: &Leaf| block_in(leaf, slot).is_some_and(|block| block == old || is_unchecked);
        let holder = self.look(|map| {
            // Most are the head's: the deltas need not be looked at then.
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

/// Where the data of a slot is, if it has any.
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

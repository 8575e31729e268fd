//! Finds a version of a block by its address and birth, and the snapshots that have it.

use std::ops::Range;

use cairn_api::ids::LogIndex;
use cairn_api::units::Lba;

use super::chain::NOW;
use super::leaf::{Content, LEAF_SLOTS};
use super::volume::slots_of;
use super::{BlockMap, LocatedBlock, Owner};

impl BlockMap {
    /// The data that the entry `birth` wrote to these blocks of one leaf, as far as the map still has it, in address order.
    pub(crate) fn born_at(&self, blocks: &Range<u64>, birth: u64) -> Vec<(Owner, LocatedBlock)> {
        let number: u64 = blocks.start / LEAF_SLOTS;
        let mut found: Vec<(Owner, LocatedBlock)> = Vec::new();
        for (owner, leaf) in self.leaves_at(number, 0) {
            for piece in leaf.pieces(slots_of(number, blocks)) {
                if let Content::Data { block, crcs } = piece.content
                    && piece.birth == birth
                {
                    let located = |(offset, crc): (u64, &u32)| LocatedBlock {
                        lba: Lba(number * LEAF_SLOTS + piece.start as u64 + offset),
                        block: block.advance(offset),
                        crc: *crc,
                    };
                    found.extend((0..).zip(crcs).map(|one| (owner, located(one))));
                }
            }
        }
        found.sort_by_key(|(_, located)| located.lba);
        found
    }

    /// Whether the live volume or a user's snapshot shows any of this layer's slots in a range. Other slots only await
    /// merging.
    pub(crate) fn is_any_visible(&self, owner: Owner, range: Range<u64>) -> bool {
        owner == Owner::Head
            || self.layer(owner).is_some_and(|layer| {
                let mut spans = layer.spans(owner, range, &self.absent);
                spans.any(|span| self.snapshots_with(owner, span.piece.birth).is_some())
            })
    }

    /// The oldest and the newest snapshot of a user in which a slot of this owner and birth is visible.
    pub(crate) fn snapshots_with(&self, owner: Owner, birth: u64) -> Option<(LogIndex, LogIndex)> {
        let last: u64 = match owner {
            Owner::Head => NOW,
            Owner::Delta(at) => at,
        };
        let mut indices = self.chain.users_in(birth.min(last)..=last);
        let oldest: u64 = indices.next()?;
        Some((LogIndex(oldest), LogIndex(indices.next_back().unwrap_or(oldest))))
    }
}

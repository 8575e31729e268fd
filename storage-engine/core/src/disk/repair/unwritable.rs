//! Keeps the correct bytes of blocks whose sectors cannot be rewritten. Garbage collection moves those bytes, and could
//! otherwise never free their segments.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;

use super::heal::{Heal, Owner};
use crate::disk::{DiskContext, blocks_match};

/// The limit on blocks that are kept in memory: 16 MiB. Others are fetched again when they are needed.
const BLOCKS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Unwritable {
    /// The bytes by disk address. They are copied, since the original may be part of a large buffer.
    blocks: BTreeMap<u64, (Owner, Box<[u8]>)>,
}

impl Unwritable {
    pub(super) fn count(&self) -> usize {
        self.blocks.len()
    }

    pub(super) fn has(&self, block: u64) -> bool {
        self.blocks.contains_key(&block)
    }

    pub(super) fn insert(&mut self, block: u64, owner: Owner, data: &[u8]) {
        if self.blocks.len() >= BLOCKS_MAX {
            self.blocks.pop_last();
        }
        self.blocks.insert(block, (owner, data.into()));
    }

    pub(super) fn remove(&mut self, block: u64) {
        self.blocks.remove(&block);
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.blocks.retain(|_, (owner, _)| owner.group != group);
    }

    pub(super) fn forget_blocks(&mut self, blocks: &Range<u64>) {
        self.blocks.retain(|block, _| !blocks.contains(block));
    }
}

const fn is_repair_of(heal: &Heal, block: u64) -> bool {
    heal.block == block && heal.owner.is_some()
}

impl DiskContext {
    /// Writes each unwritable block again, in case the fault was transient.
    pub(super) fn rewrite_unwritable(&mut self) {
        for (&block, (owner, kept)) in &self.repairs.unwritable.blocks {
            self.repairs.healing.offer(Heal {
                owner: Some(*owner),
                block,
                data: self
                    .memory
                    .filled(kept.len(), &mut |buffer| buffer.copy_from_slice(kept)),
                failures: 0,
            });
        }
    }

    /// Whether [`Self::take_unwritable`] has the bytes of this block.
    pub(crate) fn has_unwritable(&self, block: u64) -> bool {
        self.repairs.unwritable.has(block) || self.repairs.healing.paused().any(|heal| is_repair_of(heal, block))
    }

    /// Takes the correct bytes of a single block that could not be rewritten, for garbage collection to move.
    pub(crate) fn take_unwritable(&mut self, block: u64, crcs: &[u32]) -> Option<Bytes> {
        if crcs.len() != 1 {
            return None;
        }
        let is_repair = |heal: &Heal| is_repair_of(heal, block);
        let data: Bytes = match self.repairs.unwritable.blocks.remove(&block) {
            Some((_, kept)) => self
                .memory
                .filled(kept.len(), &mut |buffer| buffer.copy_from_slice(&kept)),
            None => self.repairs.healing.paused().find(|heal| is_repair(heal))?.data.clone(),
        };
        self.repairs.healing.cancel(is_repair);
        blocks_match(&data, crcs).then_some(data)
    }
}

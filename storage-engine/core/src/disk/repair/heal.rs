//! Writing found blocks back to their places; see the safety argument in [`super`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};

use super::findings::Verdict;
use crate::disk::Shared;
use crate::event::{Damage, Effect, IoId};
use crate::mutation::mutated;

/// Write-backs of one disk under way at once, beside its frames: few, because clients' frames go first.
pub const WRITE_BACKS_MAX: usize = 2;
/// Write-backs that wait, for their frame to be vouched for or for the ones before: 16 MiB. What is beyond is repaired
/// when it is read the next time.
const WAITING_MAX: usize = 4096;
/// Unreadable blocks that are remembered until their segments die. The others are left to the scrub of the unused space.
const UNREADABLE_MAX: usize = 1 << 16;

struct Heal {
    /// `None` for a block that is only cleared.
    group: Option<GroupId>,
    /// Its address in the volume, unless it was requested as the payload of an entry.
    lba: Option<u64>,
    block: u64,
    data: Bytes,
}

#[derive(Default)]
pub(super) struct Healing {
    waiting: VecDeque<Heal>,
    under_way: BTreeMap<IoId, Heal>,
    /// Blocks whose reads have failed, and that nothing has written since.
    unreadable: BTreeSet<u64>,
}

impl Healing {
    pub(super) fn note_unreadable(&mut self, block: u64) {
        if self.unreadable.len() < UNREADABLE_MAX {
            self.unreadable.insert(block);
        }
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        // What is under way ends by itself, and does no harm: a dropped group's blocks are not used for anything else.
        self.waiting.retain(|heal| heal.group != Some(group));
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.under_way.len()
    }

    pub(super) fn oldest(&self) -> Option<IoId> {
        self.under_way.first_key_value().map(|(io, _)| *io)
    }

    pub(super) fn is_about(&self, blocks: &Range<u64>) -> bool {
        let mut heals = self.waiting.iter().chain(self.under_way.values());
        heals.any(|heal| blocks.contains(&heal.block))
    }

    fn push(&mut self, heal: Heal) {
        if !self.has(heal.block) && self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(heal);
        }
    }

    fn has(&self, block: u64) -> bool {
        self.waiting
            .iter()
            .chain(self.under_way.values())
            .any(|heal| heal.block == block)
    }

    /// The next one whose frame is vouched for.
    fn take_due(&mut self, is_vouched: impl Fn(u64) -> bool) -> Option<Heal> {
        if self.under_way.len() >= WRITE_BACKS_MAX {
            return None;
        }
        let due = self.waiting.iter().position(|heal| is_vouched(heal.block))?;
        self.waiting.remove(due)
    }
}

impl Shared {
    /// Plans to write `data` back to a damaged block of the disk; `crc` is what the map says of it.
    pub(super) fn heal(&mut self, group: GroupId, lba: Option<u64>, block: u64, crc: u32, data: &Bytes) {
        let is_right = data.len() == BLOCK_SIZE as usize && cairn_format::checksum::crc32c(data) == crc;
        assert!(
            is_right || mutated!(self.seeded, RepairUnchecked),
            "only what matches is written back"
        );
        if !self.repairs.known.may_be_damaged(block) {
            // Another repair of the block was faster.
            return;
        }
        self.repairs.healing.push(Heal {
            group: Some(group),
            lba,
            block,
            data: data.clone(),
        });
    }

    /// Plans to write zeros to an unreadable block that holds nothing. Its segment is not reused meanwhile.
    pub(crate) fn clear_block(&mut self, block: u64) {
        let data: Bytes = self.memory.filled(BLOCK_SIZE as usize, &mut |buffer| buffer.fill(0));
        self.repairs.healing.push(Heal {
            group: None,
            lba: None,
            block,
            data,
        });
    }

    /// Clears the unreadable blocks of a dead segment, which keeps it from becoming free meanwhile. A start reads free segments, and
    /// refuses the disk for a read error in one. Returns whether there are none.
    pub(crate) fn clear_unreadable(&mut self, blocks: &Range<u64>) -> bool {
        let has_none: bool = self.repairs.healing.unreadable.range(blocks.clone()).next().is_none();
        while self.repairs.healing.waiting.len() < WAITING_MAX
            && let Some(&block) = self.repairs.healing.unreadable.range(blocks.clone()).next()
        {
            self.repairs.healing.unreadable.remove(&block);
            self.clear_block(block);
        }
        has_none
    }

    /// Starts the write-backs that may go now.
    pub(crate) fn write_heals(&mut self) {
        while let Some(heal) = self.repairs.healing.take_due(|block| self.log.is_vouched(block)) {
            let io = self.io.next();
            let beside = u64::from(mutated!(self.seeded, HealsNextBlock));
            self.effects.push(Effect::Write {
                io,
                offset: (heal.block + beside) * BLOCK_BYTES,
                buffers: vec![heal.data.clone()],
            });
            self.repairs.healing.under_way.insert(io, heal);
        }
    }

    /// A write has ended well; true if it was a write-back.
    pub(crate) fn healed(&mut self, io: IoId) -> bool {
        let Some(heal) = self.repairs.healing.under_way.remove(&io) else {
            return false;
        };
        self.repairs.healing.unreadable.remove(&heal.block);
        if let Some(group) = heal.group {
            tracing::info!(%group, disk_block = heal.block, "a damaged block was repaired");
            self.repairs.known.healed(heal.block);
            self.count_damage(group, Damage::Repaired, 1);
            self.note_finding(group, heal.lba, heal.block, Verdict::Intact);
        }
        true
    }
}

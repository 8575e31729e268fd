//! Writing found blocks back to their places; see the safety argument in [`super`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};

use super::findings::Verdict;
use crate::disk::{ReadPurpose, Shared, blocks_match};
use crate::event::{Damage, DiskFault, Effect, IoId};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Write-backs of one disk under way at once, beside its frames: few, because clients' frames go first.
pub const WRITE_BACKS_MAX: usize = 2;
/// Write-backs that wait, for their frame to be vouched for or for the ones before: 16 MiB. What is beyond is repaired
/// when it is read the next time.
const WAITING_MAX: usize = 4096;
/// Of one write that clears a segment: 1 MiB.
const CLEAR_BLOCKS: usize = 256;
/// Write-backs of a block that fail to read back, after which its sector counts as unwritable.
const FAILURES_MAX: u32 = 3;
/// Unwritable blocks whose bytes are kept: 16 MiB. The others are fetched again when they are needed.
const UNWRITABLE_MAX: usize = 4096;

struct Heal {
    /// `None` for blocks that are only cleared.
    group: Option<GroupId>,
    /// Its address in the volume, unless it was requested as the payload of an entry.
    lba: Option<u64>,
    block: u64,
    data: Bytes,
    failures: u32,
}

#[derive(Default)]
pub(super) struct Healing {
    waiting: VecDeque<Heal>,
    under_way: BTreeMap<IoId, Heal>,
    /// Written, and being read back.
    checking: BTreeMap<u64, Heal>,
    /// The right bytes of blocks whose sectors do not take them, and when that was last seen.
    unwritable: BTreeMap<u64, (Box<[u8]>, Timestamp)>,
    /// The first blocks of the segments in which a read has failed since they were last free.
    unreadable: BTreeSet<u64>,
}

impl Healing {
    pub(super) fn forget(&mut self, group: GroupId) {
        // What is under way ends by itself, and does no harm: a dropped group's blocks are not used for anything else.
        self.waiting.retain(|heal| heal.group != Some(group));
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.under_way.len() + self.checking.len()
    }

    pub(super) fn forget_blocks(&mut self, blocks: &Range<u64>) {
        self.unwritable.retain(|block, _| !blocks.contains(block));
    }

    pub(super) fn unwritable_since(&self, since: Timestamp) -> u64 {
        self.unwritable.values().filter(|(_, at)| *at >= since).count() as u64
    }

    fn all(&self) -> impl Iterator<Item = &Heal> {
        self.waiting
            .iter()
            .chain(self.under_way.values())
            .chain(self.checking.values())
    }

    pub(super) fn oldest(&self) -> Option<IoId> {
        self.under_way.first_key_value().map(|(io, _)| *io)
    }

    pub(super) fn is_about(&self, blocks: &Range<u64>) -> bool {
        self.all().any(|heal| blocks.contains(&heal.block))
    }

    fn push(&mut self, heal: Heal) {
        if !self.has(heal.block) && self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(heal);
        }
    }

    fn has(&self, block: u64) -> bool {
        self.all().any(|heal| heal.block == block)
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
            failures: 0,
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
            failures: 0,
        });
    }

    /// A read of this block has failed.
    pub(crate) fn note_unreadable(&mut self, block: u64) {
        let segment: Range<u64> = self.segments.blocks_of(self.segments.segment_of(block));
        self.repairs.healing.unreadable.insert(segment.start);
    }

    /// Overwrites a dead segment in which a read has failed, which keeps it from becoming free meanwhile. A start reads free segments, and
    /// refuses the disk for a read error in one. Bad sectors come in clusters, and nothing has read the dead blocks, so all are written.
    /// Returns whether there is no need to.
    pub(crate) fn clear_unreadable(&mut self, blocks: &Range<u64>) -> bool {
        let healing: &mut Healing = &mut self.repairs.healing;
        if healing.waiting.len() >= WAITING_MAX {
            return !healing.unreadable.contains(&blocks.start);
        }
        if !healing.unreadable.remove(&blocks.start) {
            return true;
        }
        let length = |blocks: usize| blocks * BLOCK_SIZE as usize;
        let zeros: Bytes = self.memory.filled(length(CLEAR_BLOCKS), &mut |buffer| buffer.fill(0));
        healing
            .waiting
            .extend(blocks.clone().step_by(CLEAR_BLOCKS).map(|block| Heal {
                group: None,
                lba: None,
                block,
                data: zeros.slice(..length((block..blocks.end).take(CLEAR_BLOCKS).count())),
                failures: 0,
            }));
        false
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
        if heal.group.is_some() {
            let block: u64 = heal.block;
            self.repairs.healing.checking.insert(block, heal);
            self.read(block * BLOCK_BYTES, BLOCK_SIZE, ReadPurpose::WriteBack { block });
        }
        true
    }

    /// A write-back was read back. A drive that has run out of spare sectors completes the write, and the block stays bad.
    pub(crate) fn read_back(&mut self, block: u64, result: &Result<Bytes, DiskFault>) {
        let healing: &mut Healing = &mut self.repairs.healing;
        let Some(mut heal) = healing.checking.remove(&block) else {
            return;
        };
        let Some(group) = heal.group else { return };
        let was_unwritable: bool = healing.unwritable.remove(&block).is_some();
        if result.as_ref().is_ok_and(|data| *data == heal.data) {
            tracing::info!(%group, disk_block = block, "a damaged block was repaired");
            self.repairs.known.healed(block);
            self.count_damage(group, Damage::Repaired, 1);
            return self.note_finding(group, heal.lba, block, Verdict::Intact);
        }
        heal.failures += 1;
        if !was_unwritable {
            if heal.failures < FAILURES_MAX {
                return healing.waiting.push_back(heal);
            }
            tracing::error!(%group, disk_block = block, "a damaged block stays damaged after it was rewritten");
        }
        if healing.unwritable.len() >= UNWRITABLE_MAX
            && let Some((&oldest, _)) = healing.unwritable.iter().min_by_key(|(_, (_, at))| *at)
        {
            healing.unwritable.remove(&oldest);
        }
        // A copy, since the bytes may be part of a large buffer.
        healing.unwritable.insert(block, (heal.data[..].into(), self.now));
    }

    /// The bytes of a single block whose sector has not taken them, for garbage collection to move.
    pub(crate) fn take_unwritable(&mut self, block: u64, crcs: &[u32]) -> Option<Bytes> {
        let (kept, _) = self
            .repairs
            .healing
            .unwritable
            .remove(&block)
            .filter(|_| crcs.len() == 1)?;
        let data: Bytes = self
            .memory
            .filled(kept.len(), &mut |buffer| buffer.copy_from_slice(&kept));
        blocks_match(&data, crcs).then_some(data)
    }
}

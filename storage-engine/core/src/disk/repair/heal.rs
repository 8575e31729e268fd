//! The queue of write-backs, which write repaired blocks to their original locations and read them back. See the safety
//! argument in [`super`].
//!
//! A write that does not read back is repeated after a pause, because a cable or a controller may be at fault rather than the sector.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};

use super::findings::Verdict;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{Damage, DiskFault, IoId};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The limit on a disk's write-backs in flight. It is low, because the log's writes for clients have priority.
pub const WRITE_BACKS_MAX: usize = 2;
/// The limit on queued write-backs: 16 MiB. They wait for earlier ones, or for their log frame to be vouched for. A
/// block that does not fit is repaired when it is next read.
const WAITING_MAX: usize = 4096;
/// A write that does not read back is tried this many times, `REWRITE_PAUSE` apart, before the sector counts as bad.
pub(crate) const REWRITES_MAX: u32 = 4;
pub(crate) const REWRITE_PAUSE: Duration = Duration::from_secs(3);

/// The volume to which a repaired block belongs.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) group: GroupId,
    /// The block's address in the volume; `None` if it was requested as the payload of an entry.
    pub(super) lba: Option<u64>,
}

pub(super) struct Heal {
    /// `None` for zeros that overwrite unused blocks ([`super::clear`]).
    pub(super) owner: Option<Owner>,
    pub(super) block: u64,
    pub(super) data: Bytes,
    /// How many times the write has failed to read back.
    pub(super) failures: u32,
}

#[derive(Default)]
pub(super) struct Healing {
    waiting: VecDeque<Heal>,
    under_way: BTreeMap<IoId, Heal>,
    /// Write-backs that are being read back, by the I/O id of the write.
    checking: BTreeMap<IoId, Heal>,
    /// Failed write-backs, ordered by the time of their next attempt.
    paused: VecDeque<(Timestamp, Heal)>,
}

impl Healing {
    /// Drops the queued and paused write-backs that `is_dropped` selects. Those in flight run to completion.
    pub(super) fn cancel(&mut self, is_dropped: impl Fn(&Heal) -> bool) {
        self.waiting.retain(|heal| !is_dropped(heal));
        self.paused.retain(|(_, heal)| !is_dropped(heal));
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.under_way.len() + self.checking.len() + self.paused.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() + self.paused.len() >= WAITING_MAX
    }

    pub(super) fn paused(&self) -> impl Iterator<Item = &Heal> {
        self.paused.iter().map(|(_, heal)| heal)
    }

    fn all(&self) -> impl Iterator<Item = &Heal> {
        self.waiting
            .iter()
            .chain(self.under_way.values())
            .chain(self.checking.values())
            .chain(self.paused())
    }

    pub(super) fn oldest(&self) -> Option<IoId> {
        self.under_way.first_key_value().map(|(io, _)| *io)
    }

    pub(super) fn refers_to(&self, blocks: &Range<u64>) -> bool {
        self.all().any(|heal| blocks.contains(&heal.block))
    }

    /// Queues a write-back, unless its block already has one or the queue is full.
    pub(super) fn offer(&mut self, heal: Heal) {
        if !self.is_full() && !self.refers_to(&(heal.block..heal.block + 1)) {
            self.push(heal);
        }
    }

    pub(super) fn push(&mut self, heal: Heal) {
        self.waiting.push_back(heal);
    }

    pub(super) fn pause(&mut self, heal: Heal, now: Timestamp) {
        self.paused.push_back((now.after(REWRITE_PAUSE), heal));
    }

    pub(super) fn tick(&mut self, now: Timestamp) {
        let due: usize = self.paused.partition_point(|(at, _)| *at <= now);
        self.waiting.extend(self.paused.drain(..due).map(|(_, heal)| heal));
    }

    /// Takes the next write-back whose log frame is vouched for, if the limit allows another in flight.
    fn take_due(&mut self, is_vouched: impl Fn(u64) -> bool) -> Option<Heal> {
        if self.under_way.len() >= WRITE_BACKS_MAX {
            return None;
        }
        let due = self.waiting.iter().position(|heal| is_vouched(heal.block))?;
        self.waiting.remove(due)
    }
}

impl DiskContext {
    /// Queues a write of `data` over a corrupt disk block. `crc` is the block's checksum in the map.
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
        self.repairs.healing.offer(Heal {
            owner: Some(Owner { group, lba }),
            block,
            data: data.clone(),
            failures: 0,
        });
    }

    /// Starts the queued write-backs that are allowed now.
    pub(crate) fn write_heals(&mut self) {
        while let Some(heal) = self.repairs.healing.take_due(|block| self.log.is_vouched(block)) {
            let beside = u64::from(mutated!(self.seeded, HealsNextBlock));
            let io = self
                .io
                .write((heal.block + beside) * BLOCK_BYTES, vec![heal.data.clone()]);
            self.repairs.healing.under_way.insert(io, heal);
        }
    }

    /// Handles a successful write: if it was a write-back, starts reading it back and returns `true`.
    pub(crate) fn healed(&mut self, write: IoId) -> bool {
        let Some(heal) = self.repairs.healing.under_way.remove(&write) else {
            return false;
        };
        let length: u32 = u32::try_from(heal.data.len()).unwrap_or(u32::MAX);
        self.read(heal.block * BLOCK_BYTES, length, ReadPurpose::WriteBack { write });
        self.repairs.healing.checking.insert(write, heal);
        true
    }

    /// Verifies a write-back that was read back. A drive that has run out of spare sectors completes the write, but the
    /// block stays bad.
    pub(crate) fn read_back(
        &mut self,
        write: IoId,
        result: &Result<Bytes, DiskFault>,
        is_replicated: impl FnOnce() -> bool,
    ) {
        let Some(mut heal) = self.repairs.healing.checking.remove(&write) else {
            return;
        };
        let is_kept: bool = result.as_ref().is_ok_and(|data| *data == heal.data);
        heal.failures += u32::from(!is_kept);
        let Some(owner @ Owner { group, lba }) = heal.owner else {
            return self.cleared(heal, is_kept, is_replicated);
        };
        let block: u64 = heal.block;
        if is_kept {
            tracing::info!(%group, disk_block = block, "a damaged block was repaired");
            self.repairs.unwritable.remove(block);
            self.repairs.known.healed(block);
            self.count_damage(group, Damage::Repaired, 1);
            return self.note_finding(group, lba, block, Verdict::Intact);
        }
        self.note_bad_sector(block);
        if self.repairs.unwritable.has(block) {
            return;
        }
        if heal.failures < REWRITES_MAX {
            return self.repairs.healing.pause(heal, self.now);
        }
        tracing::error!(%group, disk_block = block, "a damaged block stays damaged after it was rewritten");
        self.repairs.unwritable.insert(block, owner, &heal.data);
    }
}

//! Reports on a disk's space.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;

/// What the segments of a disk are used for, and how much of what they hold is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceStatus {
    /// Bytes of one segment.
    pub segment_bytes: u64,
    /// Segments of the disk: the sum of those that follow.
    pub segments: u32,
    /// Segments that may be begun anew.
    pub free: u32,
    /// Segments that the log is in, as a start would read it.
    pub log: u32,
    /// Segments that the log was in, which hold live blocks or are not free yet.
    pub data: u32,
    /// Segments of blocks that collection has moved.
    pub cold: u32,
    /// Segments of checkpoints.
    pub index: u32,
    /// Segments that are free when what is under way there has ended.
    pub dead: u32,
    /// Of the free ones, those that are kept for what gives space back.
    pub reserve: u32,
    /// Blocks of 4 KiB that a map names.
    pub live_blocks: u64,
    /// Blocks of capacity that the maps take beyond their allowance.
    pub charged_blocks: u64,
    /// Blocks of capacity that state transfers in progress have reserved.
    pub transfer_blocks: u64,
    /// Blocks of payload that the disk takes at most.
    pub capacity_blocks: u64,
    /// Blocks of payload that can be written before collection must give some back.
    pub free_blocks: u64,
    /// Blocks of garbage that cannot be freed, because their segments have the unreadable last copy of a block. 0 unless writers wait
    /// for space, or are about to.
    pub pinned_blocks: u64,
    /// Replicas that cannot keep up because the disk is full.
    pub starved: u32,
    /// Bytes of memory that the leaves of the maps take.
    pub map_bytes: u64,
    /// Leaves that were read back since the start.
    pub map_pages_read: u64,
    /// Replicas that do not hibernate.
    pub awake: u64,
}

impl SpaceStatus {
    /// Blocks of capacity in use. Transfers are left out, because the planner counts the replicas that are on their way.
    pub const fn used_blocks(&self) -> u64 {
        self.live_blocks + self.charged_blocks
    }

    /// The part of the disk's capacity that is in use, in thousandths.
    pub fn used_permille(&self) -> u16 {
        let used = self.used_blocks().min(self.capacity_blocks) * 1000;
        u16::try_from(used.checked_div(self.capacity_blocks).unwrap_or(1000)).unwrap_or(1000)
    }

    /// Bytes in use.
    pub const fn used_bytes(&self) -> u64 {
        self.used_blocks() * BLOCK_BYTES
    }

    /// [`Self::pinned_blocks`] in bytes.
    pub const fn pinned_bytes(&self) -> u64 {
        self.pinned_blocks * BLOCK_BYTES
    }

    /// Bytes that the disk takes at most.
    pub const fn capacity_bytes(&self) -> u64 {
        self.capacity_blocks * BLOCK_BYTES
    }
}

/// No write fails sooner for a disk on which the bin has data, neither after it began to wait nor after the last deletion there.
pub const BIN_WAIT: Duration = Duration::from_secs(10);

/// What can wait for a disk's capacity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Waiter {
    /// A write of a client, a revert, a restore or a flattening, in a group that is led here. The disk may be a follower's.
    Write,
    /// A replica on this disk that is rebuilt, or catches up.
    CatchUp,
}

/// What has found no capacity on disks with data in the bin.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shortages {
    /// The most blocks that each has needed at once.
    pub blocks: BTreeMap<(DiskId, GroupId, Waiter), u64>,
    /// A write may take one of so many shares of this disk's free capacity.
    pub shares: u64,
    /// Free blocks of this disk that are in no share.
    pub margin_blocks: u64,
}

/// What a checkpoint came to, for those who count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CheckpointReport {
    /// Its generation: how many there were.
    pub generation: u64,
    /// Leaf pages that it wrote.
    pub pages: u64,
    /// Bytes of pages and table that it wrote.
    pub bytes: u64,
    /// Segments that it freed.
    pub segments_freed: u64,
}

/// What collection has done since the core was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CollectionReport {
    /// Segments that were emptied.
    pub segments: u64,
    /// Blocks that were moved.
    pub blocks: u64,
    /// Of those, the ones that were moved to put volumes in order.
    pub blocks_ordered: u64,
}

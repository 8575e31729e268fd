//! Reports on a disk's space.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;

/// A disk's space usage: its segments by purpose, and how much of their content is live.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceStatus {
    /// Bytes of one segment.
    pub segment_bytes: u64,
    /// All segments of the disk: the sum of `free`, `log`, `data`, `cold`, `index` and `dead`.
    pub segments: u32,
    /// Segments that are free for reuse.
    pub free: u32,
    /// Segments of the log that recovery would replay.
    pub log: u32,
    /// Former log segments that still have live blocks, or are not freed yet.
    pub data: u32,
    /// Segments of blocks that garbage collection has relocated.
    pub cold: u32,
    /// Segments that contain checkpoints.
    pub index: u32,
    /// Segments that become free once their pending I/O has completed.
    pub dead: u32,
    /// The free segments that are reserved for operations which free space.
    pub reserve: u32,
    /// The 4 KiB blocks that some block map refers to.
    pub live_blocks: u64,
    /// Blocks of capacity that are charged for block maps beyond their free allowance, and for stranded entries.
    pub charged_blocks: u64,
    /// Blocks of capacity that state transfers in progress have reserved.
    pub transfer_blocks: u64,
    /// The disk's usable capacity, in blocks of payload.
    pub capacity_blocks: u64,
    /// Blocks of payload that can be written before garbage collection must free more.
    pub free_blocks: u64,
    /// Blocks of garbage that cannot be freed, because their segments have the unreadable last copy of a block. 0 unless writers wait
    /// for space, or are about to.
    pub pinned_blocks: u64,
    /// Replicas that cannot keep up because the disk is full.
    pub starved: u32,
    /// The memory that the leaves of all block maps use.
    pub map_bytes: u64,
    /// Evicted block map leaves that were read back since the core started.
    pub map_pages_read: u64,
    /// The number of replicas that are not hibernating.
    pub awake: u64,
}

impl SpaceStatus {
    /// Blocks of capacity in use. State transfers are left out: the planner counts those replicas itself.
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

    /// The disk's usable capacity in bytes.
    pub const fn capacity_bytes(&self) -> u64 {
        self.capacity_blocks * BLOCK_BYTES
    }
}

/// How long a write waits at least on a full disk that has data in the recycle bin, counted both from the start of its
/// wait and from the last deletion there.
pub const BIN_WAIT: Duration = Duration::from_secs(10);

/// The kind of operation that waits for capacity on a full disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Waiter {
    /// A write of a client, a revert, a restore or a flattening, in a group that is led here. The disk may be a follower's.
    Write,
    /// A replica on this disk that is being rebuilt or is catching up.
    CatchUp,
}

/// The operations that have run out of capacity on disks with data in the recycle bin.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shortages {
    /// The most blocks that each waiter has needed at once, by disk and group.
    pub blocks: BTreeMap<(DiskId, GroupId, Waiter), u64>,
    /// The number of shares into which this disk's free capacity is divided. A write may use one.
    pub shares: u64,
    /// The free blocks of this disk that are kept as headroom, outside all shares.
    pub margin_blocks: u64,
}

/// Statistics of one checkpoint, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CheckpointReport {
    /// The checkpoint's sequence number on its disk.
    pub generation: u64,
    /// The block map leaf pages that the checkpoint wrote.
    pub pages: u64,
    /// The bytes of pages and table that the checkpoint wrote.
    pub bytes: u64,
    /// The segments that the checkpoint freed.
    pub segments_freed: u64,
}

/// Totals of garbage collection since the core started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CollectionReport {
    /// Segments that were emptied.
    pub segments: u64,
    /// Live blocks that were relocated.
    pub blocks: u64,
    /// The part of `blocks` that was relocated to defragment volumes.
    pub blocks_ordered: u64,
}

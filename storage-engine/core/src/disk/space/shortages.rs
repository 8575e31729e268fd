//! Tracks demands for capacity on disks that have data in the recycle bin.
//!
//! The core does not know what is in the bin. Its engine says which disks have such data, and polls for the demands
//! that found no capacity on them. So the bin is purged for a real demand, and never for an estimate.

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, GroupId};

use crate::disk::DiskContext;
use crate::event::{Shortages, Waiter};
use crate::time::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct BinWaiters {
    /// The disks with data in the bin: the time of the last deletion, and when it was learned.
    disks: BTreeMap<DiskId, (u64, Timestamp)>,
    blocks: BTreeMap<(DiskId, GroupId, Waiter), u64>,
}

impl BinWaiters {
    pub(crate) fn is_bin_empty(&self) -> bool {
        self.disks.is_empty()
    }

    /// Records that a group needs `blocks` of capacity on a disk. Returns when the recycle bin last grew on that disk;
    /// `None` if it has no data there.
    pub(crate) fn note(&mut self, disk: DiskId, group: GroupId, waiter: Waiter, blocks: u64) -> Option<Timestamp> {
        let (_, grown): (u64, Timestamp) = *self.disks.get(&disk)?;
        let most: &mut u64 = self.blocks.entry((disk, group, waiter)).or_default();
        *most = blocks.max(*most);
        Some(grown)
    }
}

impl DiskContext {
    /// See [`crate::event::Command::TakeShortages`].
    pub(crate) fn take_shortages(&mut self, deletions: &BTreeMap<DiskId, u64>) -> Shortages {
        let (waiters, now): (&mut BinWaiters, Timestamp) = (&mut self.bin_waiters, self.now);
        waiters.disks.retain(|disk, _| deletions.contains_key(disk));
        for (disk, deleted) in deletions {
            let known: &mut (u64, Timestamp) = waiters.disks.entry(*disk).or_insert((*deleted, now));
            *known = (*deleted, if *deleted > known.0 { now } else { known.1 });
        }
        Shortages {
            blocks: std::mem::take(&mut waiters.blocks),
            shares: self.ledger.writers().shares(),
            margin_blocks: crate::capacity::margin_blocks(&self.config.geometry),
        }
    }
}

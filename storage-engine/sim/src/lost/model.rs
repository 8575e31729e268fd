//! What a volume and its snapshots contain, and which of those blocks have no intact copy. It knows nothing of maps or of lists.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_api::ids::SnapshotId;

/// The stamp of each block that is not zeros. No two writes of a block have the same.
pub(super) type Content = BTreeMap<u64, u64>;

/// A snapshot, or with `None` the volume.
pub(super) type View = Option<SnapshotId>;

/// One version of a block: its address and its stamp.
pub(super) type Version = (u64, u64);

#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) views: BTreeMap<View, Content>,
    pub(super) lost: BTreeSet<Version>,
}

/// The 4 KiB of a stamp.
pub(super) fn block_of(stamp: u64) -> Bytes {
    stamp.to_le_bytes().repeat(512).into()
}

impl Model {
    pub(super) fn volume(&mut self) -> &mut Content {
        self.views.entry(None).or_default()
    }

    /// The versions that any view has.
    pub(super) fn versions(&self) -> BTreeSet<Version> {
        let blocks = self.views.values().flatten();
        blocks.map(|(lba, stamp)| (*lba, *stamp)).collect()
    }

    /// The addresses that must fail in a view.
    pub(super) fn lost_in(&self, view: View) -> BTreeSet<u64> {
        let is_shown = |(lba, stamp): &&Version| self.views[&view].get(lba) == Some(stamp);
        self.lost.iter().filter(is_shown).map(|(lba, _)| *lba).collect()
    }
}

//! Lost blocks as the control API shows them.

use cairn_api::control as api;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, SnapshotPhase};
use cairn_core::event::{LostBlocks, LostRange};

/// The limit of lost ranges per replica in a list of many volumes, so that a badly corrupt disk cannot make the reply
/// too large.
pub(super) const LISTED_RANGES_MAX: usize = 8;

/// A replica's lost blocks as the API shows them; `None` if nothing is lost.
pub(super) fn message(lost: &LostBlocks) -> Option<api::LostBlocks> {
    let range = |range: &LostRange| {
        let (oldest, newest): (LogIndex, LogIndex) = range.snapshots.unwrap_or_default();
        api::LostRange {
            offset_bytes: range.lba.0 * BLOCK_BYTES,
            length_bytes: range.blocks * BLOCK_BYTES,
            in_volume: range.is_in_volume,
            oldest_index: oldest.get(),
            newest_index: newest.get(),
        }
    };
    let in_volume = lost.ranges.iter().filter(|range| range.is_in_volume);
    (!lost.is_empty()).then(|| api::LostBlocks {
        ranges: lost.ranges.iter().map(range).collect(),
        bytes: lost.blocks() * BLOCK_BYTES,
        volume_bytes: in_volume.map(|range| range.blocks * BLOCK_BYTES).sum(),
        truncated: lost.is_truncated,
        snapshots: Default::default(),
    })
}

/// Adds the names of the affected snapshots to the lost blocks that a volume's leader reports.
pub(super) fn with_snapshots(catalogue: &Catalogue, group: GroupId, lost: &api::LostBlocks) -> api::LostBlocks {
    let is_affected = |index: u64| {
        let mut ranges = lost.ranges.iter();
        ranges.any(|range| (range.oldest_index..=range.newest_index).contains(&index))
    };
    let affected = catalogue.snapshots_of(group).filter(|snapshot| {
        snapshot.phase == SnapshotPhase::Ready && !snapshot.hidden && is_affected(snapshot.index.get())
    });
    api::LostBlocks {
        snapshots: affected
            .map(|snapshot| (snapshot.index.get(), snapshot.name.clone()))
            .collect(),
        ..lost.clone()
    }
}

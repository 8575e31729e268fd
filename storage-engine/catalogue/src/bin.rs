//! What is purged from the bin: entries that have expired, that exceed a limit, or whose space a disk needs.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::SNAPSHOTS_MAX;

use crate::catalogue::Catalogue;
use crate::undo::{Binned, Item};

/// Each costs as much as an idle volume.
pub const VOLUMES_MAX: usize = 2000;
/// Of a volume that is in use. As many of its snapshots' places are kept free.
pub const SNAPSHOTS_EACH_MAX: usize = 100;
/// An entry must also have looked expired for this part of its time, on a monotonic clock.
const GRACE_PART: u64 = 24;
/// A disk keeps this part of its capacity free of the bin, up to so many bytes.
const HEADROOM_PART: u64 = 8;
const HEADROOM_BYTES_MAX: u64 = 64 << 30;

/// The meta leader's memory of since when entries have looked expired. A wall clock that is briefly wrong purges nothing.
#[derive(Debug, Default)]
pub struct Expiry(BTreeMap<(Binned, Item), Duration>);

impl Expiry {
    /// The entries to purge now.
    pub fn due(&mut self, catalogue: &Catalogue, unix_s: u64, now: Duration) -> Vec<(Binned, Item)> {
        let expired = catalogue
            .bin()
            .into_iter()
            .filter(|(binned, _)| binned.until_unix_s <= unix_s);
        self.0 = expired
            .map(|entry| (entry, self.0.get(&entry).copied().unwrap_or(now)))
            .collect();
        let grace = |binned: &Binned| {
            Duration::from_secs(binned.until_unix_s.saturating_sub(binned.deleted_unix_s) / GRACE_PART)
        };
        let due = self
            .0
            .iter()
            .filter(|((binned, _), since)| now >= **since + grace(binned));
        due.map(|(entry, _)| *entry).chain(overflow(catalogue)).collect()
    }
}

/// How many of a volume's snapshots the bin may hold.
pub fn snapshots_max(catalogue: &Catalogue, group: GroupId) -> usize {
    let others: usize = catalogue.snapshots_of(group).filter(|own| own.binned.is_none()).count();
    match catalogue.volumes.get(&group) {
        Some(volume) if volume.hidden => SNAPSHOTS_MAX,
        _ => (SNAPSHOTS_MAX - SNAPSHOTS_EACH_MAX)
            .saturating_sub(others)
            .min(SNAPSHOTS_EACH_MAX),
    }
}

/// The oldest entries beyond the limits.
fn overflow(catalogue: &Catalogue) -> impl Iterator<Item = (Binned, Item)> {
    let mut places: BTreeMap<Option<GroupId>, usize> = BTreeMap::from([(None, VOLUMES_MAX)]);
    catalogue.bin().into_iter().rev().filter(move |(_, item)| {
        let left: &mut usize = places
            .entry(item.snapshot.and(Some(item.group)))
            .or_insert_with(|| snapshots_max(catalogue, item.group));
        std::mem::replace(left, left.saturating_sub(1)) == 0
    })
}

/// How many bytes the bin has to give back on a disk.
pub fn shortfall(capacity_bytes: u64, needed_bytes: u64) -> u64 {
    (needed_bytes + (capacity_bytes / HEADROOM_PART).min(HEADROOM_BYTES_MAX)).saturating_sub(capacity_bytes)
}

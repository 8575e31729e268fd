//! What is purged from the bin: entries that have expired, that exceed a limit, or whose space a disk needs.
//!
//! What is purged early is temporary, or else comes from the tenant that holds most. So one tenant's deletions do not end the retention
//! of all others. Jobs that each have a namespace are many small tenants, though, among which any new deletion would hold most. So a
//! tenant is spared while older entries outweigh its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::SNAPSHOTS_MAX;

use crate::VolumeKey;
use crate::catalogue::Catalogue;
use crate::records::{SnapshotPhase, SnapshotRecord};
use crate::undo::{Binned, Item};

/// Each costs as much as an idle volume.
pub const VOLUMES_MAX: usize = 2000;
/// Of a volume that is in use. As many of its snapshots' places are kept free.
pub const SNAPSHOTS_EACH_MAX: usize = 100;
/// An entry must also have looked expired for this part of its time, on a monotonic clock.
const GRACE_PART: u64 = 24;
/// A tenant that goes on creating or deleting volumes is spared only while older entries hold so many times as much as its own. So it
/// takes at most a ninth of the bin from others.
const BUSY_RATIO: u64 = 8;
/// Deletions within this time are one accident, such as that of a namespace.
const ACCIDENT_S: u64 = 600;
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

/// Whether the bin could hold one of a volume's snapshots that is not in it yet.
pub fn takes_snapshot(catalogue: &Catalogue, group: GroupId) -> bool {
    snapshots_max(catalogue, group, 1) > 0
}

/// How many of a volume's snapshots the bin may hold, once `leaving` of the others are gone.
fn snapshots_max(catalogue: &Catalogue, group: GroupId, leaving: usize) -> usize {
    // Those that are being deleted do not count: otherwise each purge would cause the next.
    let stays = |own: &&SnapshotRecord| own.binned.is_none() && own.phase != SnapshotPhase::Deleting;
    let others: usize = catalogue.snapshots_of(group).filter(stays).count();
    match catalogue.volumes.get(&group) {
        Some(volume) if volume.hidden => SNAPSHOTS_MAX,
        _ => (SNAPSHOTS_MAX - SNAPSHOTS_EACH_MAX + leaving)
            .saturating_sub(others)
            .min(SNAPSHOTS_EACH_MAX),
    }
}

/// The entries beyond the limits.
fn overflow(catalogue: &Catalogue) -> impl Iterator<Item = (Binned, Item)> {
    let (volumes, snapshots): (Vec<_>, Vec<_>) = catalogue
        .bin()
        .into_iter()
        .partition(|(_, item)| item.snapshot.is_none());
    let excess: u64 = volumes.len().saturating_sub(VOLUMES_MAX) as u64;
    let mut places: BTreeMap<GroupId, usize> = BTreeMap::new();
    let oldest = snapshots.into_iter().rev().filter(move |(_, item)| {
        let left: &mut usize = places
            .entry(item.group)
            .or_insert_with(|| snapshots_max(catalogue, item.group, 0));
        std::mem::replace(left, left.saturating_sub(1)) == 0
    });
    oldest.chain(evict(catalogue, volumes.into_iter().map(|entry| (entry, 1)), excess))
}

/// One tenant's part of the bin. Volumes without a tenant count as one.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Share {
    /// Its temporary volumes are a share of their own.
    is_temporary: bool,
    held: u64,
    /// The positions of its entries, the oldest first. Of two shares that hold the same, the one with the older entry is the greater.
    entries: Reverse<VecDeque<usize>>,
    is_busy: bool,
}

/// Chooses entries that free `wanted`: each time the oldest one of the tenant that still holds most, or if that is spared, of all.
/// `entries` come oldest first, each with what it frees, in the unit of `wanted`.
pub fn evict(
    catalogue: &Catalogue,
    entries: impl IntoIterator<Item = ((Binned, Item), u64)>,
    mut wanted: u64,
) -> Vec<(Binned, Item)> {
    let (entries, mut amounts): (Vec<(Binned, Item)>, Vec<u64>) = entries.into_iter().unzip();
    if wanted == 0 {
        return Vec::new();
    }
    let mut tenants: BTreeMap<(bool, Option<&str>), Share> = BTreeMap::new();
    for (position, (_, item)) in entries.iter().enumerate() {
        let volume = catalogue.volumes.get(&item.group);
        let is_temporary: bool = volume.is_some_and(|volume| volume.policy.protection.temporary == Some(true));
        let share: &mut Share = tenants
            .entry((is_temporary, volume.map(|volume| volume.policy.terms.tenant.as_str())))
            .or_default();
        share.is_temporary = is_temporary;
        share.held += amounts[position];
        share.entries.0.push_back(position);
    }
    for ((_, tenant), share) in &mut tenants {
        let own: Vec<(Binned, Item)> = share.entries.0.iter().map(|position| entries[*position]).collect();
        share.is_busy = is_busy(catalogue, tenant.unwrap_or_default(), &own);
    }
    let mut shares: Vec<Share> = tenants.into_values().collect();
    let mut chosen: Vec<(Binned, Item)> = Vec::new();
    while wanted > 0
        && let Some(share) = next_to_give(&mut shares, &amounts)
        && let Some(position) = share.entries.0.pop_front()
    {
        let amount: u64 = std::mem::take(&mut amounts[position]);
        chosen.push(entries[position]);
        wanted = wanted.saturating_sub(amount);
        share.held -= amount;
    }
    chosen
}

/// Whether a tenant's entries are of several occasions, or it has a volume that is newer than all those in the bin.
fn is_busy(catalogue: &Catalogue, tenant: &str, entries: &[(Binned, Item)]) -> bool {
    let times = || entries.iter().map(|(binned, _)| binned.deleted_unix_s);
    let volumes = catalogue.volumes.with(VolumeKey::OfTenant(tenant.into()));
    times().max() > times().min().map(|first| first.saturating_add(ACCIDENT_S))
        || volumes
            .max_by_key(|volume| volume.group)
            .is_some_and(|newest| newest.binned.is_none())
}

/// `amounts` has 0 for the entries that are chosen already.
fn next_to_give<'a>(shares: &'a mut Vec<Share>, amounts: &[u64]) -> Option<&'a mut Share> {
    shares.retain(|share| !share.entries.0.is_empty());
    let largest: &Share = shares.iter().max()?;
    let older: u64 = amounts[..largest.entries.0[0]].iter().sum();
    let ratio: u64 = if largest.is_busy { BUSY_RATIO } else { 1 };
    if largest.is_temporary || older <= largest.held.saturating_mul(ratio) {
        shares.iter_mut().max()
    } else {
        shares.iter_mut().min_by_key(|share| share.entries.0[0])
    }
}

/// How many bytes the bin has to give back on a disk.
pub fn shortfall(capacity_bytes: u64, needed_bytes: u64) -> u64 {
    (needed_bytes + (capacity_bytes / HEADROOM_PART).min(HEADROOM_BYTES_MAX)).saturating_sub(capacity_bytes)
}

//! What leaves the bin without being asked for, and why that is all.
//!
//! A deletion promises that it can be undone until it expires. Three things outweigh that promise:
//! - **Something waits for the space.** A leader reports a write that it cannot admit to the engine of each disk that is too full, and a
//!   replica reports that it cannot catch up. Fullness alone is no reason, since nobody may ever write again. The write waits longer than
//!   the bin takes to give way, so the bin's space is as good as free, and counts in no figure or limit. An undeletion is checked instead.
//! - **The catalogue's limits**: the cluster's last places for volumes, a new snapshot that has no other place, and the places of a
//!   volume's recovery points. Temporary volumes, which were made to be lost with their pods, are kept up to [`TEMPORARY_MAX`].
//! - **A user's request**, with its flag.
//!
//! Losing or removing a node is none of these. A volume without a quorum stays until it expires, because its nodes may return, and one
//! whose only replica has nowhere to go holds up the removal of its disk.
//!
//! # Disk by disk
//! A disk that needs space first *sheds* its replicas of deleted volumes that have another ([`give_way`]). That loses no data. The
//! catalogue decides which replica is the last, so disks that act at once never shed them all. The volume keeps its replica count, and
//! regrows only when it is undeleted: before that, it would take the space again. Then the disk purges what it cannot shed, which are
//! last replicas, and snapshots, since all replicas of a volume have the same.
//!
//! # Whose entries go
//! What is purged early is temporary, or else comes from the tenant that holds most. So one tenant's deletions do not end the retention
//! of all others. Jobs that each have a namespace are many small tenants, though, among which any new deletion would hold most. So a
//! tenant is spared while older entries outweigh its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_core::event::Member;

use crate::VolumeKey;
use crate::catalogue::Catalogue;
use crate::commands::bin::shed;
use crate::limits::VOLUMES_MAX;
use crate::undo::{Binned, Item};

/// Each costs as much memory as an idle volume, and jobs can leave them by the ten thousand.
pub const TEMPORARY_MAX: usize = 2000;
/// The bin leaves so many of the cluster's places free, which lasts for the creations until a purge has ended.
const SPARE_PLACES: usize = 1000;
/// An entry must also have looked expired for this part of its time, on a monotonic clock.
const GRACE_PART: u64 = 24;
/// A tenant that goes on creating or deleting volumes is spared only while older entries hold so many times as much as its own. So it
/// takes at most a ninth of the bin from others.
const BUSY_RATIO: u64 = 8;
/// Deletions within this time are one accident, such as that of a namespace.
const ACCIDENT_S: u64 = 600;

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
        let beyond: Vec<(Binned, Item)> = overflow(catalogue, VOLUMES_MAX - SPARE_PLACES);
        due.map(|(entry, _)| *entry).chain(beyond).collect()
    }
}

/// The temporary volumes beyond their limit, and others only while the cluster has more than `places` volumes.
pub(crate) fn overflow(catalogue: &Catalogue, places: usize) -> Vec<(Binned, Item)> {
    let mut volumes: Vec<(Binned, Item)> = catalogue.bin();
    volumes.retain(|(_, item)| item.snapshot.is_none());
    let temporary: usize = volumes.iter().filter(|(_, item)| is_temporary(catalogue, item)).count();
    // A volume that is being purged has left the bin, and its place is as good as free.
    let staying: usize = catalogue.volumes.values().filter(|volume| !volume.deleting).count();
    // Temporary volumes are evicted first.
    let excess: usize = temporary
        .saturating_sub(TEMPORARY_MAX)
        .max(staying.saturating_sub(places));
    evict(catalogue, volumes.into_iter().map(|entry| (entry, 1)), excess as u64)
}

fn is_temporary(catalogue: &Catalogue, item: &Item) -> bool {
    let volume = catalogue.volumes.get(&item.group);
    volume.is_some_and(|volume| volume.policy.protection.temporary == Some(true))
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
pub(crate) fn evict(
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
        let is_temporary: bool = is_temporary(catalogue, item);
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

/// How the bin frees space on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// A volume loses its replica there, and can still be undeleted.
    Shed(GroupId, ReplicaId),
    /// An entry is deleted for good.
    Purge(Binned, Item),
}

/// The replica on a disk that a volume in the bin can do without.
pub fn spare_replica(catalogue: &Catalogue, group: GroupId, disk: DiskId) -> Option<ReplicaId> {
    let replica: ReplicaId = catalogue
        .volumes
        .get(&group)?
        .members_and_coming()
        .find(|own| own.disk == disk)?
        .replica;
    shed(catalogue, group, replica).is_ok().then_some(replica)
}

/// The unreachable members that a volume has to shed too. No replica is removed if the rest would have no quorum, so the volume would
/// be purged instead, although a reachable node has all of it.
pub fn holding_up(catalogue: &Catalogue, group: GroupId, is_alive: impl Fn(ReplicaId) -> bool) -> Vec<ReplicaId> {
    let Some(volume) = catalogue.volumes.get(&group) else {
        return Vec::new();
    };
    let members: Vec<Member> = volume.members();
    let has_quorum: bool = members.iter().filter(|own| is_alive(own.replica)).count() * 2 > members.len();
    let (alive, offline): (Vec<Member>, Vec<Member>) = members
        .iter()
        .filter(|own| !volume.member_changes.is_leaving(own.replica))
        .partition(|own| is_alive(own.replica));
    if !has_quorum || alive.iter().all(Member::is_witness) {
        return Vec::new();
    }
    let excess: usize = (offline.len() + 1).saturating_sub(alive.len());
    offline.iter().take(excess).map(|own| own.replica).collect()
}

/// Frees `wanted` blocks on a disk. `held` has the entries oldest first, each with its blocks there. Of a volume that exists only for the
/// bin, it has one entry with all blocks.
pub fn give_way(
    catalogue: &Catalogue,
    disk: DiskId,
    held: impl IntoIterator<Item = ((Binned, Item), u64)>,
    wanted: u64,
) -> Vec<Eviction> {
    let spare = |item: &Item| Some(Eviction::Shed(item.group, spare_replica(catalogue, item.group, disk)?));
    let (replicated, last): (Vec<_>, Vec<_>) = held
        .into_iter()
        .filter(|(_, blocks)| *blocks > 0)
        .partition(|((_, item), _)| spare(item).is_some());
    let left: u64 = wanted.saturating_sub(replicated.iter().map(|(_, blocks)| blocks).sum());
    let mut evictions: Vec<Eviction> = evict(catalogue, replicated, wanted)
        .iter()
        .filter_map(|(_, item)| spare(item))
        .collect();
    for entry @ (_, item) in evict(catalogue, last, left) {
        let purged = catalogue
            .bin_of(item.group)
            .filter(|own| *own == entry || catalogue.is_only_binned(item.group));
        evictions.extend(purged.map(|(binned, item)| Eviction::Purge(binned, item)));
    }
    evictions
}

/// The disks on which the bin may have data, each with the time of its last deletion.
pub fn last_deletions(catalogue: &Catalogue) -> BTreeMap<DiskId, u64> {
    let mut disks: BTreeMap<DiskId, u64> = BTreeMap::new();
    for (binned, item) in catalogue.bin() {
        let members = catalogue.volumes.get(&item.group).into_iter().flat_map(|volume| {
            volume
                .members_and_coming()
                .chain(volume.member_changes.removed.iter().copied())
        });
        disks.extend(members.map(|member| (member.disk, binned.deleted_unix_s)));
    }
    disks
}

//! Expiry and early eviction of the volumes and snapshots in the recycle bin.
//!
//! A deletion promises that it can be undone until it expires. Three things outweigh that promise:
//! - **Something waits for the space.** A leader reports a write that it cannot admit to the engine of each disk that
//!   is too full, and a replica reports that it cannot catch up. Fullness alone is no reason, since nobody may ever
//!   write again. The write waits longer than the bin takes to free space, so the bin's space is as good as free, and
//!   counts in no figure or limit. An undeletion is checked instead.
//! - **The catalogue's limits**: the cluster is near its volume limit, or a new snapshot or a volume's recovery points
//!   need a snapshot slot. Temporary volumes, which were made to be lost with their pods, are kept up to
//!   [`TEMPORARY_MAX`].
//! - **A user's request**, with its flag.
//!
//! Losing or removing a node is none of these. A volume without a quorum stays until it expires, because its nodes may return, and one
//! whose only replica has nowhere to go holds up the removal of its disk.
//!
//! # Disk by disk
//! A disk that needs space first *sheds* its replicas of deleted volumes that have another ([`choose_evictions`]). That loses no data. The
//! catalogue decides which replica is the last, so disks that act at once never shed them all. The volume keeps its replica count, and
//! regrows only when it is undeleted: before that, it would take the space again. Then the disk purges what it cannot shed, which are
//! last replicas, and snapshots, since all replicas of a volume have the same.
//!
//! # Fairness between tenants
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

/// The most temporary volumes that the bin keeps. Each costs as much memory as an idle volume, and jobs can leave tens
/// of thousands.
pub const TEMPORARY_MAX: usize = 2000;
/// The bin keeps the cluster this far below its volume limit, so that volumes can be created while a purge runs.
const SPARE_PLACES: usize = 1000;
/// A bin entry is purged only after it has looked expired for 1/24 of its retention, by a monotonic clock.
const GRACE_PART: u64 = 24;
/// A tenant that keeps creating or deleting volumes is spared from eviction only while older entries take this many
/// times as much space as its own. So it takes at most a ninth of the bin from other tenants.
const BUSY_RATIO: u64 = 8;
/// Deletions within this time count as one accident, such as the deletion of a namespace.
const ACCIDENT_S: u64 = 600;

/// When the meta leader first saw each bin entry as expired. With this, a briefly wrong wall clock purges nothing.
#[derive(Debug, Default)]
pub struct Expiry(BTreeMap<(Binned, Item), Duration>);

impl Expiry {
    /// The bin entries to purge now.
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

/// The bin entries to purge because of their number: temporary volumes beyond [`TEMPORARY_MAX`], and other volumes only
/// while the cluster has more than `places` volumes.
pub(crate) fn overflow(catalogue: &Catalogue, places: usize) -> Vec<(Binned, Item)> {
    let mut volumes: Vec<(Binned, Item)> = catalogue.bin();
    volumes.retain(|(_, item)| item.snapshot.is_none());
    let temporary: usize = volumes.iter().filter(|(_, item)| is_temporary(catalogue, item)).count();
    // A volume that is being purged has left the bin, and soon stops counting against the volume limit.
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
    /// A tenant's temporary volumes form a separate share.
    is_temporary: bool,
    held: u64,
    /// The positions of the share's entries, oldest first. Of two equally large shares, the one with the older entry
    /// compares greater.
    entries: Reverse<VecDeque<usize>>,
    is_busy: bool,
}

/// Chooses bin entries that free at least `wanted`. Each pick is the oldest entry of the tenant that still takes the
/// most, or the oldest of all if that tenant is spared. `entries` come oldest first, each with the amount that it
/// frees, in the unit of `wanted`.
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
        && let Some(share) = next_to_evict(&mut shares, &amounts)
        && let Some(position) = share.entries.0.pop_front()
    {
        let amount: u64 = std::mem::take(&mut amounts[position]);
        chosen.push(entries[position]);
        wanted = wanted.saturating_sub(amount);
        share.held -= amount;
    }
    chosen
}

/// Whether a tenant's deletions span more than one accident, or it has a volume newer than all of those in the bin.
fn is_busy(catalogue: &Catalogue, tenant: &str, entries: &[(Binned, Item)]) -> bool {
    let times = || entries.iter().map(|(binned, _)| binned.deleted_unix_s);
    let volumes = catalogue.volumes.with(VolumeKey::OfTenant(tenant.into()));
    times().max() > times().min().map(|first| first.saturating_add(ACCIDENT_S))
        || volumes
            .max_by_key(|volume| volume.group)
            .is_some_and(|newest| newest.binned.is_none())
}

/// The share that loses the next entry. `amounts` has 0 for the entries that are already chosen.
fn next_to_evict<'a>(shares: &'a mut Vec<Share>, amounts: &[u64]) -> Option<&'a mut Share> {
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
    /// A deleted volume loses its replica on the disk, and can still be undeleted.
    Shed(GroupId, ReplicaId),
    /// A bin entry is deleted permanently.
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

/// The unreachable members that a volume in the bin has to shed too. No replica is removed if the rest would have no
/// quorum, so the volume would otherwise be purged, although a reachable node has all of its data.
pub fn unreachable_to_shed(
    catalogue: &Catalogue,
    group: GroupId,
    is_alive: impl Fn(ReplicaId) -> bool,
) -> Vec<ReplicaId> {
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

/// Chooses evictions that free `wanted` blocks on a disk. `held` lists the bin's entries oldest first, each with its
/// blocks on that disk. A volume that exists only for the bin has one entry, with all of its blocks.
pub fn choose_evictions(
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

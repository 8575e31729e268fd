//! The secondary indices of the catalogue's records, so that no command or background task has to walk through all of
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::ids::{DiskId, GroupId, NodeId, SnapshotId};
use cairn_api::notes::COPY_LEASE;

use crate::member_changes::MemberChanges;
use crate::pages::Pages;
use crate::records::{NodeRecord, SnapshotPhase, SnapshotRecord, VolumePhase, VolumeRecord};
use crate::shape::Shape;
use crate::table::Record;

/// A key of the volumes' secondary index. Each selects a set of volumes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VolumeKey {
    /// Volumes with this name, including hidden ones.
    Named(Arc<str>),
    /// The volumes of this tenant.
    OfTenant(Arc<str>),
    /// Volumes with a present, joining or leaving replica on this disk.
    OnDisk(DiskId),
    /// Volumes that are being created, deleted, moved or salvaged, or that differ from their replica count.
    Unsettled,
    /// Volumes with a removed replica that is not known to be dropped. One on a lost disk never will be.
    WithRemoved,
    /// Volumes with a removed replica on this disk that is not known to be dropped.
    RemovedFrom(DiskId),
    /// Volumes that were ever salvaged.
    Salvaged,
    /// Volumes whose replicas differ in their data.
    Differing,
    /// Deleted volumes whose data is retained.
    Hidden,
    /// Volumes in the bin.
    Binned,
    /// Clones, and volumes restored from a backup.
    Derived,
    /// The clones of this volume.
    CloneOf(GroupId),
    /// Clones and restored volumes that still need their origin.
    Dependent,
    /// Volumes that were ever expanded.
    Expanded,
    /// Volumes whose recovery points were explicitly switched on or off.
    WithPoints,
    /// Volumes with the lease of an asynchronous replication to another cluster.
    Leased,
    /// Volumes that are exported over iSCSI.
    Exported,
}

/// A key of the snapshots' secondary index. Each selects a set of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SnapshotKey {
    /// Being created or deleted.
    Pending,
    /// Not shown to users.
    Hidden,
    /// In the bin.
    Binned,
}

/// Totals over the replicas on one disk, not counting volumes that are being deleted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskLoad {
    /// The number of replicas that stay on the disk or are joining it.
    pub planned: usize,
    /// The number of replicas that are leaving the disk.
    pub leaving: usize,
    /// The provisioned size of the planned replicas, without witnesses and deleted volumes, which cannot grow.
    pub promised_bytes: i128,
    /// The number of planned replicas that are their volume's first, and so its initial leader.
    pub firsts: usize,
    /// The other disks that share volumes with this one, and how many each shares.
    pub partners: BTreeMap<DiskId, usize>,
}

impl Record for VolumeRecord {
    type Id = GroupId;
    type Key = VolumeKey;
    type Totals = Pages<DiskId, DiskLoad>;

    fn keys(&self) -> Vec<VolumeKey> {
        let changes: &MemberChanges = &self.member_changes;
        let is_unsettled: bool = self.phase() != VolumePhase::Ready
            || changes.is_under_way()
            || changes.is_salvaging()
            || self.policy.pool.is_some()
            || self.policy.home.is_some()
            || self
                .policy
                .replicas
                .is_some_and(|count| Shape::wanted(count as usize) != self.shape());
        let tenant: &str = &self.policy.terms.tenant;
        let keys = [
            Some(VolumeKey::Named(self.name.as_str().into())),
            (!tenant.is_empty()).then(|| VolumeKey::OfTenant(tenant.into())),
            is_unsettled.then_some(VolumeKey::Unsettled),
            changes.removed.first().map(|_| VolumeKey::WithRemoved),
            (changes.generation() > 0).then_some(VolumeKey::Salvaged),
            changes.set_aside.first().map(|_| VolumeKey::Differing),
            self.hidden.then_some(VolumeKey::Hidden),
            self.binned.map(|_| VolumeKey::Binned),
            self.origin.as_ref().map(|_| VolumeKey::Derived),
            self.origin.as_ref().map(|origin| VolumeKey::CloneOf(origin.group)),
            self.origin
                .as_ref()
                .filter(|origin| !origin.is_released)
                .map(|_| VolumeKey::Dependent),
            (self.size_bytes != self.created_bytes).then_some(VolumeKey::Expanded),
            self.policy.protection.points.map(|_| VolumeKey::WithPoints),
            COPY_LEASE.is_set(&self.policy.labels).then_some(VolumeKey::Leased),
            self.sharing.iscsi.as_ref().map(|_| VolumeKey::Exported),
        ];
        keys.into_iter()
            .flatten()
            .chain(changes.removed.iter().map(|member| VolumeKey::RemovedFrom(member.disk)))
            .chain(
                self.salvageable()
                    .into_iter()
                    .map(|member| VolumeKey::OnDisk(member.disk)),
            )
            .collect()
    }

    fn count(&self, loads: &mut Pages<DiskId, DiskLoad>, times: i8) {
        let add = |count: &mut usize, counts: bool| {
            *count = count.saturating_add_signed(isize::from(times) * isize::from(counts));
        };
        let mut disks: Vec<(bool, DiskId, bool)> = self
            .members_and_coming()
            .filter(|_| !self.deleting)
            .map(|member| {
                (
                    self.member_changes.is_leaving(member.replica),
                    member.disk,
                    member.is_witness(),
                )
            })
            .collect();
        disks.sort_by_key(|(leaves, _, is_witness)| (*leaves, *is_witness));
        for (place, &(leaves, disk, is_witness)) in disks.iter().enumerate() {
            let mut load: DiskLoad = loads.get(&disk).cloned().unwrap_or_default();
            add(&mut load.leaving, leaves);
            if !leaves {
                add(&mut load.planned, true);
                add(&mut load.firsts, place == 0);
                load.promised_bytes +=
                    i128::from(times) * i128::from(self.size_bytes) * i128::from(!is_witness && !self.hidden);
                for &(goes, other, _) in &disks {
                    add(load.partners.entry(other).or_default(), !goes && other != disk);
                }
                load.partners.retain(|_, shared| *shared > 0);
            }
            if load == DiskLoad::default() {
                loads.remove(&disk);
            } else {
                loads.insert(disk, load);
            }
        }
    }
}

impl Record for SnapshotRecord {
    type Id = (GroupId, SnapshotId);
    type Key = SnapshotKey;
    type Totals = ();

    fn keys(&self) -> Vec<SnapshotKey> {
        let keys: [Option<SnapshotKey>; 3] = [
            (self.phase != SnapshotPhase::Ready).then_some(SnapshotKey::Pending),
            self.hidden.then_some(SnapshotKey::Hidden),
            self.binned.map(|_| SnapshotKey::Binned),
        ];
        keys.into_iter().flatten().collect()
    }
}

impl Record for NodeRecord {
    type Id = NodeId;
    type Key = DiskId;
    type Totals = ();

    fn keys(&self) -> Vec<DiskId> {
        self.disks.iter().map(|disk| disk.id).collect()
    }
}

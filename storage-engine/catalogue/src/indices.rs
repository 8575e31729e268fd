//! What the catalogue's records are found by, so that no command or background task has to walk through all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::ids::{DiskId, GroupId, NodeId, SnapshotId};
use cairn_api::notes::COPY_LEASE;

use crate::member_changes::MemberChanges;
use crate::pages::Pages;
use crate::records::{NodeRecord, SnapshotPhase, SnapshotRecord, VolumePhase, VolumeRecord};
use crate::shape::Shape;
use crate::table::Record;

/// A set of volumes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VolumeKey {
    /// Also hidden ones.
    Named(Arc<str>),
    /// Of a tenant that has a name.
    OfTenant(Arc<str>),
    /// With a replica there, or one that comes or goes.
    OnDisk(DiskId),
    /// Being created, deleted, moved or salvaged, or with another number of replicas than is wanted.
    Unsettled,
    /// With a removed replica that is not known to be dropped. On a lost disk it never will be.
    WithRemoved,
    /// The same, on this disk.
    RemovedFrom(DiskId),
    /// Ever salvaged.
    Salvaged,
    /// With replicas that differ.
    Differing,
    /// Deleted, but kept.
    Hidden,
    /// In the bin.
    Binned,
    /// Made from a snapshot or a backup.
    Derived,
    /// Made from a snapshot of this volume.
    CloneOf(GroupId),
    /// Derived, and still holding on to its origin.
    Dependent,
    /// Ever expanded.
    Expanded,
    /// With recovery points switched on, or off again.
    WithPoints,
    /// With the lease of a copy in another cluster.
    Leased,
    /// Exported over iSCSI.
    Exported,
}

/// A set of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SnapshotKey {
    /// Being created or deleted.
    Pending,
    /// Not shown to users.
    Hidden,
    /// In the bin.
    Binned,
}

/// What is planned on a disk, of volumes that are not being deleted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskLoad {
    /// Replicas that stay or come.
    pub planned: usize,
    /// Those that are about to go.
    pub leaving: usize,
    /// The sizes of the planned ones, apart from witnesses and deleted volumes, which cannot grow.
    pub promised_bytes: i128,
    /// Those of them that are their volume's first.
    pub firsts: usize,
    /// The disks that it shares volumes with, and how many.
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

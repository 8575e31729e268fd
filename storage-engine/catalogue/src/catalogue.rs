//! The catalogue's state and the queries on it. It uses ordered maps, so that equal logs produce equal catalogues.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::client::FILE_SERVER_PREFIX;
use cairn_api::holder::{AttachedTo, Holder, HolderKind};
use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, REGIONS_MAX, SnapshotId};
use cairn_api::spec::VolumeSpec;
use cairn_core::event::Member;

use crate::accounts::Accounts;
use crate::former::{Fate, FormerNode};
use crate::generation;
use crate::group::Group;
use crate::indices::{SnapshotKey, VolumeKey};
use crate::member_changes::{MemberChanges, MoveStep, Replacement, ReplicaMove};
use crate::mutation::mutated;
use crate::names::DEFAULT_POOL;
use crate::rebuilds::RebuildSettings;
use crate::records::{Cluster, DiskRecord, NodeRecord, ReplicaRecord, SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::table::Table;
use crate::undo::{Binned, Item};
use crate::wire::BackupSpace;

/// The state of the meta group's state machine.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalogue {
    /// The index of the last applied log entry, which is the catalogue's revision.
    pub applied: LogIndex,
    /// The cluster; none before it is founded.
    pub cluster: Option<Cluster>,
    /// The nodes.
    pub nodes: Table<NodeRecord>,
    /// The volumes.
    pub volumes: Table<VolumeRecord>,
    /// Every disk that is lost, removed, replaced or being replaced.
    pub replacements: BTreeMap<DiskId, Replacement>,
    /// The snapshots, by volume and snapshot id.
    pub snapshots: Table<SnapshotRecord>,
    /// Quotas and usage.
    pub accounts: Accounts,
}

impl Catalogue {
    /// The volume with this name. One that is being deleted is returned only if there is no other.
    pub fn volume_by_name(&self, name: &str) -> Option<&VolumeRecord> {
        let mut named = self
            .volumes
            .with(VolumeKey::Named(name.into()))
            .filter(|volume| !volume.hidden);
        let first = named.next()?;
        Some(if first.deleting {
            named.find(|volume| !volume.deleting).unwrap_or(first)
        } else {
            first
        })
    }

    /// The volume with this name, or a deleted one whose snapshots were kept.
    pub fn volume_or_kept(&self, name: &str) -> Option<&VolumeRecord> {
        let is_kept = |volume: &&VolumeRecord| {
            let is_hidden = volume.hidden && !volume.deleting;
            is_hidden && self.has_visible_snapshots(volume.group)
        };
        let kept = || self.volumes.with(VolumeKey::Named(name.into())).find(is_kept);
        self.volume_by_name(name).or_else(kept)
    }

    /// The volumes that users see: all but deleted ones that are retained for their clones, their snapshots or the bin.
    pub fn visible_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes.values().filter(|volume| !volume.hidden || volume.deleting)
    }

    /// The node with this name. One that is permanently gone is returned only if there is no other.
    pub fn node_by_name(&self, name: &str) -> Option<&NodeRecord> {
        let named = self.nodes.values().filter(|node| node.name == name);
        named.min_by_key(|node| self.is_gone(node))
    }

    /// The node's name, or its id where the catalogue does not know it.
    pub fn node_name(&self, node: NodeId) -> String {
        let name: Option<&String> = self.nodes.get(&node).map(|record| &record.name);
        let former = || {
            self.former_nodes()
                .find(|former| former.id == node)
                .map(|former| &former.name)
        };
        name.or_else(former).map_or_else(|| node.to_string(), String::clone)
    }

    /// The nodes that have left the cluster, or whose disks are all declared lost.
    pub fn former_nodes(&self) -> impl DoubleEndedIterator<Item = &FormerNode> {
        let all = self.cluster.iter().flat_map(|cluster| &cluster.former_nodes);
        all.filter(|former| self.nodes.get(&former.id).is_none_or(|node| self.is_gone(node)))
    }

    /// Whether the node was retired and forgotten, so that it may not register itself.
    pub fn is_retired(&self, node: NodeId) -> bool {
        !self.nodes.contains_key(&node)
            && self
                .former_nodes()
                .any(|former| former.id == node && former.fate == Fate::Retired)
    }

    /// Whether the disk is being emptied for its removal.
    pub fn is_leaving(&self, disk: DiskId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.leaving_disks.contains(&disk))
    }

    /// Whether the disk is out of service by a user's decision: it is replaced, or it is lost and the user has removed
    /// it, or removed or retired its node. One that only a timeout has declared lost may return with its data.
    pub(crate) fn is_written_off(&self, disk: DiskId) -> bool {
        // A node's fate is left over from an earlier departure, unless all of its disks are out of service.
        let is_out = |node: &&NodeRecord| node.disks.iter().all(|own| self.is_lost_or_replaced(own.id));
        let has_left = |node: &NodeRecord| {
            let mut all = self.cluster.iter().flat_map(|cluster| &cluster.former_nodes);
            all.any(|former| former.id == node.id && former.fate != Fate::Lost)
        };
        self.is_lost_or_replaced(disk)
            && (!self.is_lost(disk) || self.is_leaving(disk) || self.node_of(disk).filter(is_out).is_some_and(has_left))
    }

    /// The lost disks that a user has written off, and on which groups still have members.
    pub fn confirmed_losses(&self) -> BTreeSet<DiskId> {
        let is_gone = |own: &Replacement| (own.is_spread() || own.was_lost) && !own.is_done();
        let lost = self.replacements.iter().filter(|(_, own)| is_gone(own));
        lost.map(|(disk, _)| *disk)
            .filter(|disk| self.is_written_off(*disk))
            .collect()
    }

    /// Whether the disk was replaced or removed, and is empty. Unlike a lost disk, it is never used again.
    pub fn is_out_for_good(&self, disk: DiskId) -> bool {
        self.replacements
            .get(&disk)
            .is_some_and(|known| known.is_done() && !known.is_spread())
    }

    /// The display name of whoever has a volume attached: a node, a client named after a node, or a node's file server.
    /// Other clients are shown by their id.
    pub fn holder_name(&self, holder: Holder) -> String {
        match holder.kind() {
            HolderKind::Revert(_) => AttachedTo::Revert.as_str().to_owned(),
            HolderKind::Standby(_) | HolderKind::ExpiredLease => AttachedTo::Fence.as_str().to_owned(),
            HolderKind::Node(node) => self.node_name(node),
            HolderKind::Nobody | HolderKind::Shared(_) => holder.to_string(),
            HolderKind::Client(client) => {
                let mut nodes = self.nodes.values().map(|node| &node.name);
                let mut file_servers = nodes.clone().map(|name| format!("{FILE_SERVER_PREFIX}{name}"));
                (nodes.find(|name| client.is_called(name)).cloned())
                    .or_else(|| file_servers.find(|name| client.is_called(name)))
                    .unwrap_or_else(|| holder.to_string())
            }
        }
    }

    /// Whether the node is a member of the meta group.
    pub fn is_meta_member(&self, node: NodeId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.iter().any(|member| member.node == node))
    }

    /// Whether the disk is lost, removed, replaced or being replaced. No new replica is placed on such a disk.
    pub fn is_lost_or_replaced(&self, disk: DiskId) -> bool {
        self.replacements.contains_key(&disk)
    }

    /// Whether the disk is declared lost, with no single disk to replace it.
    pub(crate) fn is_lost(&self, disk: DiskId) -> bool {
        self.replacements.get(&disk).is_some_and(Replacement::is_spread)
    }

    /// Whether the disk is lost, removed or replaced, and no group has a member on it any more.
    pub fn is_removed(&self, disk: DiskId) -> bool {
        self.replacements.get(&disk).is_some_and(Replacement::is_done)
    }

    /// The regions of this whole disk that are or were replaced by another disk.
    pub fn replaced_regions(&self, disk: DiskId) -> impl Iterator<Item = &Replacement> + Clone {
        let regions = (0..REGIONS_MAX).filter_map(move |number| self.replacements.get(&disk.region(number)));
        regions.filter(|known| !known.is_spread() && !known.is_taken_out())
    }

    /// Whether the disk was lost before another one was named to replace it.
    pub(crate) fn was_lost(&self, disk: DiskId) -> bool {
        self.replaced_regions(disk).any(|known| known.was_lost)
    }

    /// The disk that this move helps to replace, if the move is part of a one-to-one disk replacement.
    pub fn replaced_disk(&self, replica_move: &ReplicaMove) -> Option<DiskId> {
        let mut disks = replica_move.leaving.iter().map(|member| member.disk);
        disks.find(|disk| self.replacements.get(disk).is_some_and(|known| !known.is_spread()))
    }

    /// The disk's node.
    pub fn node_of(&self, disk: DiskId) -> Option<&NodeRecord> {
        self.nodes.with(disk).next()
    }

    /// The planned and past membership changes of a volume or of the meta group.
    pub fn member_changes(&self, group: GroupId) -> Option<&MemberChanges> {
        if group == GroupId::META {
            self.cluster.as_ref().map(|cluster| &cluster.member_changes)
        } else {
            self.volumes.get(&group).map(|volume| &volume.member_changes)
        }
    }

    /// Whether an optional move, which can still be cancelled, brings the group's replica to this disk.
    pub fn is_optional_on(&self, group: GroupId, disk: DiskId) -> bool {
        self.group(group).is_some_and(|group| {
            let mut moves = group.changes.moves.iter();
            moves.any(|own| own.is_optional && own.joining.disk == disk && group.can_cancel(own))
        })
    }

    /// The Raft group with this id: the meta group, or that of a volume that is not being deleted.
    pub fn group(&self, id: GroupId) -> Option<Group<'_>> {
        let volume = self.volumes.get(&id).filter(|volume| !volume.deleting);
        let members: Vec<Member> = match volume {
            Some(volume) => volume.members(),
            None => self.cluster.as_ref().filter(|_| id == GroupId::META)?.members.clone(),
        };
        Some(Group {
            id,
            members,
            changes: self.member_changes(id)?,
            volume,
        })
    }

    /// The meta group, then the groups of volumes from the oldest on.
    pub fn groups(&self) -> impl Iterator<Item = Group<'_>> {
        let ids = std::iter::once(&GroupId::META).chain(self.volumes.keys());
        ids.filter_map(|id| self.group(*id))
    }

    /// The meta group, and the groups of the volumes that match `key`.
    pub fn groups_with(&self, key: VolumeKey) -> impl Iterator<Item = Group<'_>> {
        std::iter::once(GroupId::META)
            .chain(self.volumes.with(key).map(|volume| volume.group))
            .filter_map(|id| self.group(id))
    }

    /// The volumes with a present, joining or leaving replica on the node. A volume may be listed twice.
    pub fn volumes_on<'a>(&'a self, node: &'a NodeRecord) -> impl Iterator<Item = &'a VolumeRecord> {
        node.disks
            .iter()
            .flat_map(|disk| self.volumes.with(VolumeKey::OnDisk(disk.id)))
    }

    /// The volumes whose record or snapshots differ from those in another catalogue.
    pub fn volumes_changed(&self, other: &Self) -> BTreeSet<GroupId> {
        let snapshots = self
            .snapshots
            .difference(&other.snapshots)
            .into_iter()
            .map(|(group, _)| group);
        snapshots.chain(self.volumes.difference(&other.volumes)).collect()
    }

    /// The nodes that are not permanently gone.
    pub fn present_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(|node| !self.is_gone(node))
    }

    /// Whether the node has a drain approval, and so may go offline.
    pub fn is_permitted(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.drain.is_permitted)
    }

    /// The membership changes of the meta group, and of the volumes that match `key`.
    fn member_changes_with(&self, key: VolumeKey) -> impl Iterator<Item = (GroupId, &MemberChanges)> {
        let meta = self
            .cluster
            .iter()
            .map(|cluster| (GroupId::META, &cluster.member_changes));
        meta.chain(
            self.volumes
                .with(key)
                .map(|volume| (volume.group, &volume.member_changes)),
        )
    }

    /// Every replica move in progress, with its group.
    pub fn moves(&self) -> impl Iterator<Item = (GroupId, &ReplicaMove)> {
        let all = self.member_changes_with(VolumeKey::Unsettled);
        all.flat_map(|(group, member_changes)| {
            member_changes
                .moves
                .iter()
                .map(move |replica_move| (group, replica_move))
        })
    }

    /// Every member that is being removed without a successor, with its group.
    pub fn departing(&self) -> impl Iterator<Item = (GroupId, &Member)> {
        let all = self.member_changes_with(VolumeKey::Unsettled);
        all.flat_map(|(group, member_changes)| member_changes.departing.iter().map(move |member| (group, member)))
    }

    /// Every former member whose disk has not yet reported it as dropped, with its group.
    pub fn removed(&self) -> impl Iterator<Item = (GroupId, &Member)> {
        let all = self.member_changes_with(VolumeKey::WithRemoved);
        all.flat_map(|(group, member_changes)| member_changes.removed.iter().map(move |member| (group, member)))
    }

    /// The former members on `disk` that it has not yet reported as dropped, with their groups.
    pub fn removed_from(&self, disk: DiskId) -> impl Iterator<Item = (GroupId, &Member)> {
        let all = self.member_changes_with(VolumeKey::RemovedFrom(disk));
        all.flat_map(|(group, changes)| changes.removed.iter().map(move |member| (group, member)))
            .filter(move |(_, member)| member.disk == disk)
    }

    /// What a group is called in a message.
    pub fn group_name(&self, group: GroupId) -> String {
        match self.volumes.get(&group) {
            Some(volume) => format!("volume '{}'", volume.name),
            None if group == GroupId::META => "the meta group".to_owned(),
            None => format!("group {group}"),
        }
    }

    /// A disk's record.
    pub fn disk(&self, disk: DiskId) -> Option<&DiskRecord> {
        self.node_of(disk)?.disks.iter().find(|own| own.id == disk)
    }

    /// The pools with a disk that takes replicas.
    pub fn pools(&self) -> BTreeSet<&str> {
        let disks = self.nodes.values().flat_map(|node| &node.disks);
        let taking = disks.filter(|disk| disk.takes_replicas() && !self.is_lost_or_replaced(disk.id));
        taking.map(|disk| disk.pool.as_str()).collect()
    }

    /// The volume's pool: the one it is moving to, else the stored one, else the one with most of its replicas.
    pub fn pool_of<'a>(&'a self, volume: &'a VolumeRecord) -> &'a str {
        let pool: Option<&str> = volume.policy.wanted_pool();
        pool.or_else(|| self.main_pool(volume)).unwrap_or(DEFAULT_POOL)
    }

    /// The pool with most of the volume's replicas, not counting the pool that it is moving to. In a tie, the pool of
    /// the earlier replica.
    pub fn main_pool(&self, volume: &VolumeRecord) -> Option<&str> {
        let disks = volume.data_replicas().filter_map(|replica| self.disk(replica.disk));
        let pools: Vec<&str> = disks
            .map(|disk| disk.pool.as_str())
            .filter(|pool| volume.policy.pool.as_deref() != Some(*pool))
            .collect();
        let count = |pool: &&str| pools.iter().filter(|other| *other == pool).count();
        pools.iter().copied().rev().max_by_key(count)
    }

    /// The node's volumes whose settings let them continue with a single copy when their witness is full.
    pub fn going_alone(&self, node: NodeId) -> BTreeSet<GroupId> {
        let disks = self.nodes.get(&node).into_iter().flat_map(|node| &node.disks);
        let volumes = disks.flat_map(|disk| self.volumes.with(VolumeKey::OnDisk(disk.id)));
        let is_allowed = |volume: &&VolumeRecord| {
            volume.shape().witnesses > 0 && VolumeSpec::from_labels(&volume.policy.labels).witness_full == Some(true)
        };
        volumes.filter(is_allowed).map(|volume| volume.group).collect()
    }

    /// The replicas that belong on `disk`, with their volumes.
    pub fn replicas_on(&self, disk: DiskId) -> impl Iterator<Item = (&VolumeRecord, &ReplicaRecord)> {
        self.volumes.with(VolumeKey::OnDisk(disk)).flat_map(move |volume| {
            volume
                .replicas
                .iter()
                .filter(move |replica| replica.disk == disk)
                .map(move |replica| (volume, replica))
        })
    }

    /// The groups with a present, joining or leaving member on the disk.
    pub fn groups_on(&self, disk: DiskId) -> impl Iterator<Item = GroupId> + '_ {
        let there = self
            .groups_with(VolumeKey::OnDisk(disk))
            .filter(move |group| group.changes.has_on(&group.members, disk));
        there.map(|group| group.id)
    }

    /// The generation of the meta group that this catalogue is from. Each cluster salvage begins a new one.
    pub const fn generation(&self) -> u64 {
        generation::of(self.applied.get())
    }

    /// Whether this catalogue is of generation `ancestor`, or was salvaged from it.
    pub fn descends_from(&self, ancestor: u64) -> bool {
        let mut earlier = self.cluster.iter().flat_map(|cluster| &cluster.unaccounted);
        self.generation() == ancestor || earlier.any(|first| generation::of(first.get()) == ancestor)
    }

    /// The cluster's settings for limiting and pausing rebuilds.
    pub fn rebuilds(&self) -> RebuildSettings {
        self.cluster
            .as_ref()
            .map(|cluster| cluster.rebuilds)
            .unwrap_or_default()
    }

    /// Whether the two catalogues are from different salvages, neither of which knew of the other.
    pub fn is_rival_of(&self, other: &Self) -> bool {
        !self.descends_from(other.generation()) && !other.descends_from(self.generation())
    }

    /// Whether an engine should replace its copy of the catalogue, `own`, with this one.
    pub fn supersedes(&self, own: &Self) -> bool {
        if mutated!(OldCatalogueTaken) && generation::index_of(self.applied) > generation::index_of(own.applied) {
            return true;
        }
        self.applied > own.applied && self.descends_from(own.generation())
    }

    /// Whether a meta group replica of this generation predates a salvage, and must be dropped.
    pub fn fences(&self, generation: u64) -> bool {
        generation < self.generation() && !mutated!(OldMembersKept)
    }

    /// The step that a group's leader reports once a departing replica has left the group. After a salvage it is not
    /// `Settled`: the lost meta group may have had the same replica as a newcomer, for which `Settled` means that it
    /// votes, and such a report can still arrive.
    pub const fn departure_step(&self) -> MoveStep {
        if self.generation() > 0 {
            MoveStep::Withdrawn
        } else {
            MoveStep::Settled
        }
    }

    /// Whether the group belonged to a deleted volume. Ids are never reused, so a stale catalogue's yes stays true.
    pub fn is_forgotten(&self, group: GroupId) -> bool {
        let next = self.cluster.as_ref().map(|cluster| cluster.next_group);
        let mut unaccounted = self.cluster.iter().flat_map(|cluster| &cluster.unaccounted);
        let is_unknown =
            |first: &GroupId| *first <= group && generation::of(first.get()) == generation::of(group.get());
        (!unaccounted.any(is_unknown) || mutated!(UnknownTakenForDeleted))
            && self.descends_from(generation::of(group.get()))
            && group != GroupId::META
            && !self.volumes.contains_key(&group)
            && next.is_some_and(|next| group < next)
    }

    /// Whether the disk was emptied and removed.
    pub fn is_taken_out(&self, disk: DiskId) -> bool {
        self.replacements.get(&disk).is_some_and(Replacement::is_taken_out)
    }

    /// Whether new replicas may go to the disk.
    pub(crate) fn is_usable(&self, disk: &DiskRecord) -> bool {
        disk.takes_replicas() && !self.is_lost_or_replaced(disk.id) && !self.is_leaving(disk.id)
    }

    /// Whether the node is permanently gone, as far as is known: at least one of its disks is declared lost, and every
    /// other one is lost or removed too.
    pub fn is_gone(&self, node: &NodeRecord) -> bool {
        let disks = || node.disks.iter().map(|disk| disk.id);
        disks().any(|disk| self.is_lost(disk)) && disks().all(|disk| self.is_lost(disk) || self.is_taken_out(disk))
    }

    /// The snapshots of a volume, oldest first.
    pub fn snapshots_of(&self, group: GroupId) -> impl Iterator<Item = &SnapshotRecord> {
        self.snapshots
            .starting_at(&(group, SnapshotId(0)))
            .take_while(move |((own, _), _)| *own == group)
            .map(|(_, snapshot)| snapshot)
    }

    /// How many ready snapshots of a volume are hidden from users.
    pub fn hidden_snapshots(&self, group: GroupId) -> u64 {
        let made = self
            .snapshots_of(group)
            .filter(|snapshot| snapshot.phase == SnapshotPhase::Ready);
        made.filter(|snapshot| snapshot.hidden).count() as u64
    }

    /// Whether a volume has snapshots that users see and that are not being deleted.
    pub fn has_visible_snapshots(&self, group: GroupId) -> bool {
        let mut snapshots = self.snapshots_of(group);
        snapshots.any(|snapshot| !snapshot.hidden && snapshot.phase != SnapshotPhase::Deleting)
    }

    /// The bin's entries for a volume and its snapshots.
    pub fn bin_of(&self, group: GroupId) -> impl Iterator<Item = (Binned, Item)> {
        let volume: Option<&VolumeRecord> = self.volumes.get(&group).filter(|volume| !volume.deleting);
        let ready = self
            .snapshots_of(group)
            .filter(move |own| volume.is_some() && own.phase == SnapshotPhase::Ready);
        let all = volume
            .map(|volume| (volume.binned, None))
            .into_iter()
            .chain(ready.map(|own| (own.binned, Some(own.id))));
        all.filter_map(move |(binned, snapshot)| Some((binned?, Item { group, snapshot })))
    }

    /// All entries of the bin, oldest first.
    pub fn bin(&self) -> Vec<(Binned, Item)> {
        let volumes = self.volumes.with(VolumeKey::Binned).map(|volume| volume.group);
        let groups: BTreeSet<GroupId> = volumes
            .chain(self.snapshots.with(SnapshotKey::Binned).map(|own| own.group))
            .collect();
        let mut all: Vec<(Binned, Item)> = groups.iter().flat_map(|group| self.bin_of(*group)).collect();
        all.sort_unstable();
        all
    }

    /// Whether the volume or a snapshot of it is in the bin.
    pub fn has_in_bin(&self, group: GroupId) -> bool {
        self.bin_of(group).next().is_some()
    }

    /// Whether the volume's replicas exist only for the bin.
    pub fn is_only_binned(&self, group: GroupId) -> bool {
        let origins = || {
            self.volumes
                .with(VolumeKey::CloneOf(group))
                .filter_map(|clone| clone.origin.as_ref())
        };
        self.volumes.get(&group).is_some_and(|volume| volume.hidden)
            && self.has_in_bin(group)
            && !self.has_visible_snapshots(group)
            && (self.snapshots_of(group).next().is_none() || origins().all(|origin| origin.is_released))
    }

    /// The volume's snapshot with this name.
    pub fn snapshot_by_name(&self, group: GroupId, name: &str) -> Option<&SnapshotRecord> {
        self.snapshots_of(group).find(|snapshot| {
            !snapshot.hidden && (snapshot.name == name || (snapshot.is_kept && snapshot.kept_name() == name))
        })
    }

    /// The snapshots that the group snapshot attempt `token` has requested of these volumes.
    pub fn snapshots_of_attempt(&self, groups: &[GroupId], token: u64) -> Vec<&SnapshotRecord> {
        let all = groups.iter().flat_map(|group| self.snapshots_of(*group));
        all.filter(|snapshot| snapshot.together.is_some_and(|together| together.token == token))
            .collect()
    }

    /// Tenant, name, record and backup space of each volume that has backups, once for each repository. The record is
    /// `None` for a deleted volume, even if a later one has its name.
    pub fn backup_space(&self) -> impl Iterator<Item = (&str, &str, Option<&VolumeRecord>, &BackupSpace)> {
        self.accounts
            .backups
            .values()
            .flat_map(|backups| &backups.volumes)
            .map(|(key, space)| {
                let (name, id): (&str, &str) = key.split_once('/').unwrap_or((key, ""));
                let volume: Option<&VolumeRecord> = self
                    .volume_by_name(name)
                    .filter(|volume| id.parse() == Ok(volume.first_group().get()));
                (
                    volume.map_or(space.tenant.as_str(), |volume| &volume.policy.terms.tenant),
                    name,
                    volume,
                    space,
                )
            })
    }

    /// The node that has a volume attached, or on which the attached client runs.
    pub fn node_of_holder(&self, holder: Holder) -> Option<&NodeRecord> {
        let name: String = self.holder_name(holder);
        self.node_by_name(&name)
            .or_else(|| self.node_by_name(name.strip_prefix(FILE_SERVER_PREFIX)?))
    }
}

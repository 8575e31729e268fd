//! The result of a command: its outcome or the reason for its rejection, and the record changes that carry it out.

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, SnapshotId};

use crate::accounts::Account;
use crate::catalogue::Catalogue;
use crate::member_changes::Replacement;
use crate::records::{Cluster, NodeRecord, SnapshotRecord, VolumeRecord};

/// What a command achieved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The command took effect, now or earlier.
    Done,
    /// The volume that the command created, found or changed.
    Volume(GroupId),
    /// The snapshot that the command created, found or changed.
    Snapshot(SnapshotId),
}

/// Why the catalogue refuses a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// A value breaks a rule.
    #[error("{what} is '{value}': {rule}")]
    Invalid {
        /// The name of the invalid parameter.
        what: &'static str,
        /// The invalid value.
        value: String,
        /// The rule that the value breaks.
        rule: String,
    },
    /// The name or id belongs to something else.
    #[error("{0}")]
    Exists(String),
    /// The volume, snapshot, node or disk does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The present state does not allow the command.
    #[error("{0}")]
    Precondition(String),
    /// The volume has snapshots, and the command does not say what becomes of them.
    #[error("{0}")]
    HasSnapshots(String),
    /// The command would exceed a tenant's quota.
    #[error("{0}")]
    Quota(String),
}

/// A change of one record.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "most changes are of a volume, and none is kept"
)]
pub enum Change {
    /// The cluster's record.
    Cluster(Cluster),
    /// A node's record.
    Node(NodeRecord),
    /// A volume's record.
    Volume(VolumeRecord),
    /// Removes a volume's record and those of its snapshots.
    Forget(GroupId),
    /// A disk's replacement.
    Replacement(Replacement),
    /// Removes a disk's replacement record, so that the disk is in service again.
    KeepDisk(DiskId),
    /// Removes a node's record.
    ForgetNode(NodeId),
    /// A snapshot's record.
    Snapshot(SnapshotRecord),
    /// Removes a snapshot's record.
    ForgetSnapshot(GroupId, SnapshotId),
    /// A quota, or a record of usage.
    Account(Account),
}

/// What a command achieves, with the changes it makes.
pub type Decision = Result<(Outcome, Vec<Change>), Refusal>;

pub(crate) fn invalid(what: &'static str, value: impl std::fmt::Display, rule: impl Into<String>) -> Refusal {
    Refusal::Invalid {
        what,
        value: value.to_string(),
        rule: rule.into(),
    }
}

/// The cluster's record, or a refusal if the cluster has not been founded.
pub(crate) fn founded(catalogue: &Catalogue) -> Result<&Cluster, Refusal> {
    let cluster: Option<&Cluster> = catalogue.cluster.as_ref();
    cluster.ok_or_else(|| Refusal::Precondition("the cluster is not initialized yet".to_owned()))
}

/// A volume's record, even if it is being deleted.
pub(crate) fn known_volume(catalogue: &Catalogue, group: GroupId) -> Result<&VolumeRecord, Refusal> {
    let volume: Option<&VolumeRecord> = catalogue.volumes.get(&group);
    volume.ok_or_else(|| Refusal::NotFound(format!("there is no volume {group}")))
}

/// A copy of the catalogue with these changes applied, at the same revision.
pub(crate) fn preview(catalogue: &Catalogue, changes: &[Change]) -> Catalogue {
    let mut after: Catalogue = catalogue.clone();
    carry_out(&mut after, catalogue.applied, changes);
    after
}

/// Applies the changes that a command was decided to make, and sets the catalogue's revision to `index`.
pub fn carry_out(catalogue: &mut Catalogue, index: LogIndex, changes: &[Change]) {
    for change in changes {
        match change {
            Change::Account(account) => catalogue.accounts.set(account.clone()),
            Change::Cluster(cluster) => catalogue.cluster = Some(cluster.clone()),
            Change::Node(node) => {
                catalogue.nodes.insert(node.id, node.clone());
            }
            Change::Volume(volume) => {
                catalogue.volumes.insert(volume.group, volume.clone());
            }
            Change::Forget(group) => {
                catalogue.volumes.remove(group);
                for id in Vec::from_iter(catalogue.snapshots_of(*group).map(|own| own.id)) {
                    catalogue.snapshots.remove(&(*group, id));
                }
            }
            Change::Replacement(replacement) => {
                catalogue.replacements.insert(replacement.old, *replacement);
            }
            Change::KeepDisk(disk) => {
                catalogue.replacements.remove(disk);
            }
            Change::ForgetNode(node) => {
                catalogue.nodes.remove(node);
            }
            Change::Snapshot(snapshot) => {
                catalogue
                    .snapshots
                    .insert((snapshot.group, snapshot.id), snapshot.clone());
            }
            Change::ForgetSnapshot(group, snapshot) => {
                catalogue.snapshots.remove(&(*group, *snapshot));
            }
        }
    }
    catalogue.applied = index;
}

/// The changes that build a catalogue from nothing.
pub fn all_records(catalogue: &Catalogue) -> Vec<Change> {
    let cluster = catalogue.cluster.iter().cloned().map(Change::Cluster);
    let nodes = catalogue.nodes.values().cloned().map(Change::Node);
    let volumes = catalogue.volumes.values().cloned().map(Change::Volume);
    let snapshots = catalogue.snapshots.values().cloned().map(Change::Snapshot);
    let replacements = catalogue.replacements.values().copied().map(Change::Replacement);
    cluster
        .chain(nodes)
        .chain(volumes)
        .chain(snapshots)
        .chain(replacements)
        .chain(catalogue.accounts.records().map(Change::Account))
        .collect()
}

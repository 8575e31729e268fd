//! Which records the latest commands have changed, so that an engine with an older copy of the catalogue is sent only those.
//!
//! Usage is left out, as it is from all copies: only the meta leader is asked for it.

use std::collections::{BTreeSet, VecDeque};

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, SnapshotId};

use crate::accounts::Account;
use crate::catalogue::Catalogue;
use crate::change::Change;
use crate::generation;

/// An engine that has missed more changes is sent the whole catalogue.
const CHANGES_MAX: usize = if cfg!(test) { 30 } else { 16_384 };

/// Names a record, which need not exist.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "as the records are called")]
pub enum RecordId {
    Cluster,
    Node(NodeId),
    Replacement(DiskId),
    Volume(GroupId),
    Snapshot(GroupId, SnapshotId),
    Quota(String),
}

impl RecordId {
    fn of(change: &Change) -> Option<Self> {
        Some(match change {
            Change::Cluster(_) => Self::Cluster,
            Change::Node(node) => Self::Node(node.id),
            Change::ForgetNode(node) => Self::Node(*node),
            Change::Replacement(replacement) => Self::Replacement(replacement.old),
            Change::KeepDisk(disk) => Self::Replacement(*disk),
            Change::Volume(volume) => Self::Volume(volume.group),
            Change::Forget(group) => Self::Volume(*group),
            Change::Snapshot(snapshot) => Self::Snapshot(snapshot.group, snapshot.id),
            Change::ForgetSnapshot(group, snapshot) => Self::Snapshot(*group, *snapshot),
            Change::Account(Account::Quota(tenant, _)) => Self::Quota(tenant.clone()),
            Change::Account(_) => return None,
        })
    }

    /// Whether a node may have to act on a change of this record.
    pub fn concerns(&self, catalogue: &Catalogue, node: NodeId) -> bool {
        let group: GroupId = match self {
            Self::Cluster => GroupId::META,
            Self::Volume(group) | Self::Snapshot(group, _) => *group,
            Self::Node(own) => return *own == node,
            Self::Replacement(_) | Self::Quota(_) => return false,
        };
        catalogue
            .volumes
            .get(&group)
            .is_some_and(|volume| volume.replicas.iter().any(|replica| replica.node == node))
            || catalogue.member_changes(group).is_some_and(|changes| {
                changes
                    .moves
                    .iter()
                    .map(|own| &own.joining)
                    .chain(&changes.removed)
                    .any(|member| member.node == node)
            })
    }
}

/// The records in which two catalogues differ.
pub fn difference(one: &Catalogue, other: &Catalogue) -> BTreeSet<RecordId> {
    let mut ids: BTreeSet<RecordId> = BTreeSet::from_iter((one.cluster != other.cluster).then_some(RecordId::Cluster));
    ids.extend(one.nodes.difference(&other.nodes).into_iter().map(RecordId::Node));
    ids.extend(one.volumes.difference(&other.volumes).into_iter().map(RecordId::Volume));
    ids.extend(
        one.snapshots
            .difference(&other.snapshots)
            .into_iter()
            .map(|(group, id)| RecordId::Snapshot(group, id)),
    );
    for (left, right) in [(one, other), (other, one)] {
        let replacements = left
            .replacements
            .iter()
            .filter(|(disk, own)| right.replacements.get(disk) != Some(own));
        ids.extend(replacements.map(|(disk, _)| RecordId::Replacement(*disk)));
        let quotas = left
            .accounts
            .quotas
            .iter()
            .filter(|(tenant, own)| right.accounts.quotas.get(*tenant) != Some(own));
        ids.extend(quotas.map(|(tenant, _)| RecordId::Quota(tenant.clone())));
    }
    ids
}

/// The ids of the records that the latest commands have changed, by revision.
#[derive(Default, Debug)]
pub struct Journal {
    /// The journal has all changes after this revision, up to `last`.
    first: LogIndex,
    last: LogIndex,
    changes: VecDeque<(LogIndex, RecordId)>,
}

impl Journal {
    /// Records the changes from one revision to the next. After a gap, the journal starts over.
    pub fn note(&mut self, before: LogIndex, revision: LogIndex, changes: &[Change]) {
        if std::mem::replace(&mut self.last, revision) != before {
            (self.first, self.changes) = (before, VecDeque::new());
        }
        self.changes
            .extend(changes.iter().filter_map(RecordId::of).map(|id| (revision, id)));
        for (forgotten, _) in self.changes.drain(..self.changes.len().saturating_sub(CHANGES_MAX)) {
            self.first = forgotten;
        }
    }

    /// The records that changed between two revisions, if the journal covers them. It never covers a generation's first
    /// revision, which is a salvage's plan and is in no log.
    pub fn between(&self, known: LogIndex, upto: LogIndex) -> Option<BTreeSet<RecordId>> {
        let is_covered: bool = known == upto || (self.first <= known && known < upto && upto <= self.last);
        let is_in_log: bool =
            generation::index_of(known) > LogIndex(0) && generation::of(known.get()) == generation::of(upto.get());
        let later = self.changes.iter().rev().take_while(|(at, _)| *at > known);
        (is_covered && is_in_log).then(|| later.filter(|(at, _)| *at <= upto).map(|(_, id)| id.clone()).collect())
    }
}

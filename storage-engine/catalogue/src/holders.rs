//! The references that keep a snapshot alive. It is dropped when its last holder releases it.
//!
//! Its owner holds it under the record's name, and clones hold it without one ([`crate::commands::deletion`]). A user can also *keep*
//! a worker's snapshot, which gives it a second name. When the worker deletes its own, the record takes that name.

use cairn_api::ids::GroupId;
use cairn_api::reserved::Owner;

use crate::catalogue::Catalogue;
use crate::records::{SnapshotPhase, SnapshotRecord};
use crate::undo::SnapshotKind;

impl SnapshotRecord {
    /// The user or worker for which the snapshot was taken.
    pub fn owner(&self) -> Owner {
        Owner::of(&self.name)
    }

    /// Whether a user owns or keeps the snapshot. Only such snapshots count towards a quota.
    pub fn is_users(&self) -> bool {
        !self.hidden && (self.is_kept || !self.owner().is_worker())
    }

    /// The name under which a user can keep a worker's snapshot.
    pub fn kept_name(&self) -> String {
        format!("kept-{}-{}", self.created_unix_s, self.id)
    }

    /// The snapshot as the user who keeps it sees it; `None` if no user does.
    pub fn as_kept(&self) -> Option<Self> {
        (self.is_kept && !self.hidden).then(|| Self {
            name: self.kept_name(),
            kind: SnapshotKind::Kept(self.id),
            together: None,
            is_kept: false,
            ..self.clone()
        })
    }
}

impl Catalogue {
    /// The worker's snapshot that has this name once it is kept.
    pub fn keepable(&self, group: GroupId, name: &str) -> Option<&SnapshotRecord> {
        self.snapshots_of(group)
            .find(|own| !own.hidden && own.owner().is_worker() && own.kept_name() == name)
    }

    /// The snapshot of the last complete replication cycle that a volume has sent or applied.
    pub fn last_round(&self, group: GroupId) -> Option<&SnapshotRecord> {
        self.snapshots_of(group)
            .filter(|own| !own.hidden && own.phase != SnapshotPhase::Deleting && own.owner() == Owner::Round)
            .max_by_key(|own| own.id)
    }
}

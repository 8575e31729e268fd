//! The result of `cairn migrate`.

use serde::Serialize;

use super::table::Table;
use super::{View, non_empty, or_nothing};

/// What has become of a claim.
#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MigrationState {
    /// It would be moved.
    #[default]
    Planned,
    /// It has the new volume.
    Migrated,
    /// It had the class already, or the migration was given up.
    Unchanged,
}

/// One claim.
#[derive(Serialize, Debug, Default)]
pub(crate) struct MigrationView {
    /// Its name.
    pub(crate) claim: String,
    /// What has become of it.
    pub(crate) state: MigrationState,
    /// The PersistentVolume that it had, and that is kept.
    pub(crate) old_volume: Option<String>,
    /// Those that were evicted, or would be.
    pub(crate) pods: Vec<String>,
    /// For how long no pod could be created with it.
    pub(crate) downtime_seconds: Option<u64>,
}

/// All claims.
#[derive(Serialize, Debug)]
pub(crate) struct MigrationListView {
    /// In the order given.
    pub(crate) claims: Vec<MigrationView>,
}

impl View for MigrationListView {
    fn table(&self) -> String {
        Table::of(&self.claims)
            .words("PVC", |one| &one.claim)
            .words("STATE", |one| format!("{:?}", one.state).to_lowercase())
            .words("DOWNTIME", |one| {
                or_nothing(one.downtime_seconds.map(|seconds| format!("{seconds} s")))
            })
            .words("PODS", |one| or_nothing(non_empty(&one.pods.join(","))))
            .words("OLD VOLUME (KEPT)", |one| or_nothing(one.old_volume.as_deref()))
            .render()
    }
}

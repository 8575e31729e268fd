//! The result of `cairn migrate`.

use serde::Serialize;

use super::table::Table;
use super::{View, non_empty, or_nothing};

/// The outcome of a PVC's migration.
#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MigrationState {
    /// A dry run: the PVC would be migrated.
    #[default]
    Planned,
    /// The PVC is bound to its new volume.
    Migrated,
    /// The PVC had the StorageClass already, or the migration was aborted.
    Unchanged,
}

#[derive(Serialize, Debug, Default)]
pub(crate) struct MigrationView {
    pub(crate) claim: String,
    pub(crate) state: MigrationState,
    /// The PVC's former PersistentVolume, which is retained.
    pub(crate) old_volume: Option<String>,
    /// The pods that were evicted, or would be.
    pub(crate) pods: Vec<String>,
    /// How long pods were blocked from using the PVC.
    pub(crate) downtime_seconds: Option<u64>,
}

#[derive(Serialize, Debug)]
pub(crate) struct MigrationListView {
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

//! What commands print. Each view is a struct whose serde field names are the JSON that programs read (they never change
//! meaning; new ones may appear), and which knows its table for people.

mod access;
mod backup;
mod backup_target;
mod bin;
mod branch;
mod change;
mod cluster;
mod copy;
mod device;
mod diff;
mod disk;
mod disk_health;
mod disk_removal;
mod done;
mod explanation;
mod export;
mod iscsi;
mod key;
mod lost;
mod migration;
mod node;
mod orphan;
mod preflight;
mod problem;
mod rebuilds;
mod replacement;
mod replica_state;
mod revert;
mod salvage;
mod scrub;
mod snapshot;
mod table;
mod tenant;
pub(crate) mod usage;
mod verification;
mod volume;
mod watch;

pub use access::{AuthorityView, ContextListView, ContextView, IssuedView, LoginView, TokenView};
pub use backup::{
    BackupListView, BackupView, BackupsMadeView, LackingView, ListedBackupView, ObjectListView, RestoredView,
};
pub use backup_target::{CollectedView, TargetAddedView, TargetListView, TargetView};
pub(crate) use bin::time_left;
pub use bin::{BinEntryView, BinView};
pub use branch::BranchView;
pub use cairn_client::diagnosis::Problem as ProblemView;
pub use cairn_client::disks::DiskStatus;
pub(crate) use cairn_client::disks::is_gateway;
pub use change::{ChangeListView, ChangeView};
pub use cluster::{AddedView, ClusterView, InitView, NodeView};
pub use copy::{CopyListView, ReleasedView};
pub use device::{AddedDiskView, DeviceListView, DeviceView, PoolListView, PoolView};
pub use diff::{ChangedExtentView, SnapshotDiffView};
pub use disk::{ClearedView, DiskListView, DiskView, FormattedView, GivenUpView, LocalDiskListView, LocalDiskView};
pub use disk_health::{DiskHealthView, NvmeView};
pub use disk_removal::DiskRemovalView;
pub use done::{AttachedView, DeletedView, DetachedView, DevEngineView, DevView, FencedMountView, RemovedView};
pub use explanation::{ExplanationView, FindingView, WhatIfView};
pub use export::{ExportListView, ExportView};
pub use iscsi::IscsiView;
pub use key::{EncryptionView, KeyServiceView, KeyStatusView, MasterKeyView, RewrappedListView, RewrappedView};
pub use lost::{LostRangeView, LostView, RepairView};
pub use migration::{MigrationListView, MigrationState, MigrationView};
pub use node::{DrainView, HealthView, NodeHealthView, ReturnedView};
pub use orphan::{OrphanListView, OrphanView};
pub use preflight::{Check, PreflightView, Verdict};
pub use problem::{AlertsView, ClusterStatusView, RunbookListView, StatusView};
pub use rebuilds::{RebuildView, RebuildsView};
pub use replacement::{CancelledReplacementView, ReplacementItemView, ReplacementView};
pub(crate) use replica_state::ReplicaState;
pub use revert::{PointListView, PointView, RevertView, RevisionView, RollbackView};
pub use salvage::SalvageView;
pub use scrub::{ScrubListView, ScrubPassView, ScrubView};
pub use snapshot::{SnapshotDeletedView, SnapshotListView, SnapshotView};
pub use tenant::{TenantListView, TenantView, TermsView};
pub use verification::{RangeView, VerificationView, VerifiedReplicaView};
pub use volume::{ClaimNames, NodeNames, ReplicaView, VolumeListView, VolumeView};
pub use watch::{DashboardView, ReportView};

pub(crate) use cairn_api::units::counted as count;
use cairn_client::words::printable;
pub(crate) use cairn_client::words::{claim_of, span};
use serde::Serialize;

/// A result that can be printed.
pub trait View: Serialize {
    /// For people.
    fn table(&self) -> String;
}

/// `None` for the empty string, by which the control API says "nobody".
fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// What stands in a table where there is nothing to say.
const NOTHING: &str = "-";

fn or_nothing(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

pub(crate) fn size(bytes: Option<u64>) -> String {
    or_nothing(bytes.map(cairn_api::units::ByteSize))
}

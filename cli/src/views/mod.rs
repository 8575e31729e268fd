//! The results that commands print. Each view is a struct that renders a table for people, and serializes to JSON for
//! programs. The JSON field names are a stable interface: new ones may appear, but none changes its meaning.
#![cfg_attr(
    not(target_os = "linux"),
    allow(
        dead_code,
        unused_imports,
        reason = "only Linux has `cairn dev` and the commands for local disks"
    )
)]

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

pub(crate) use access::{AuthorityView, ContextListView, ContextView, IssuedView, LoginView, TokenView};
pub(crate) use backup::{
    BackupListView, BackupView, BackupsMadeView, LackingView, ListedBackupView, ObjectListView, RestoredView,
};
pub(crate) use backup_target::{CollectedView, TargetAddedView, TargetListView, TargetView};
pub(crate) use bin::time_left;
pub(crate) use bin::{BinEntryView, BinView};
pub(crate) use branch::BranchView;
pub(crate) use cairn_client::diagnosis::Problem as ProblemView;
pub(crate) use cairn_client::disks::DiskStatus;
pub(crate) use cairn_client::disks::is_gateway;
pub(crate) use change::ChangeListView;
pub(crate) use cluster::{AddedView, ClusterView, InitView, NodeView};
pub(crate) use copy::{CopyListView, ReleasedView};
pub(crate) use device::{AddedDiskView, DeviceListView, DeviceView, PoolListView};
pub(crate) use diff::SnapshotDiffView;
pub(crate) use disk::{ClearedView, DiskListView, DiskView, FormattedView, LocalDiskListView, LocalDiskView};
pub(crate) use disk_removal::DiskRemovalView;
pub(crate) use done::{AttachedView, DeletedView, DetachedView, DevEngineView, DevView, FencedMountView, RemovedView};
pub(crate) use explanation::{ExplanationView, FindingView, WhatIfView};
pub(crate) use export::ExportListView;
pub(crate) use iscsi::IscsiView;
pub(crate) use key::{KeyStatusView, RewrappedListView, RewrappedView};
pub(crate) use lost::{LostView, RepairView};
pub(crate) use migration::{MigrationListView, MigrationState, MigrationView};
pub(crate) use node::{DrainView, HealthView, ReturnedView};
pub(crate) use orphan::OrphanListView;
pub(crate) use preflight::{Check, PreflightView, Verdict};
pub(crate) use problem::{AlertsView, ClusterStatusView, RunbookListView, StatusView};
pub(crate) use rebuilds::{RebuildView, RebuildsView};
pub(crate) use replacement::{CancelledReplacementView, ReplacementView};
pub(crate) use replica_state::ReplicaState;
pub(crate) use revert::{PointListView, PointView, RevertView, RollbackView};
pub(crate) use salvage::SalvageView;
pub(crate) use scrub::{ScrubListView, ScrubView};
pub(crate) use snapshot::{SnapshotDeletedView, SnapshotListView, SnapshotView};
pub(crate) use tenant::{TenantListView, TermsView};
pub(crate) use verification::VerificationView;
pub(crate) use volume::{ClaimNames, NodeNames, ReplicaView, VolumeListView, VolumeView};
pub(crate) use watch::{DashboardView, ReportView};

pub(crate) use cairn_api::units::counted as count;
use cairn_client::words::printable;
pub(crate) use cairn_client::words::{claim_of, span};
use serde::Serialize;

/// A result that can be printed.
pub(crate) trait View: Serialize {
    /// Renders the result as human-readable text.
    fn table(&self) -> String;
}

/// Maps the empty string, which the control API uses for an absent value, to `None`.
fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// The placeholder for a missing value in a table.
const NOTHING: &str = "-";

fn or_nothing(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

pub(crate) fn size(bytes: Option<u64>) -> String {
    or_nothing(bytes.map(cairn_api::units::ByteSize))
}

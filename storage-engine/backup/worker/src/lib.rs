//! The worker: backs up the volumes of a cluster into a repository, and restores them. It runs in whichever program is asked to: `cairn`, the
//! CSI controller, or the pod that follows schedules. Never in an engine, which so never parses what a bucket holds.
//!
//! It keeps nothing of its own. How far a backup is stands in the repository, how far a restore is in a label of the new volume. All calls
//! block, and must not be made on a thread of the runtime that they are given.
#![forbid(unsafe_code)]

mod cluster;
mod create;
mod export;
mod path;
pub mod restore;
mod snapshots;
mod source;
mod target;

pub use cairn_backup_core::collect::Collected;
pub use cairn_backup_core::format::{BackupId, Figures, Manifest, RecoveryKey, check_name};
pub use cairn_backup_core::{Error, Hold, Listed, Repository, Result};
pub use cairn_backup_store::{Bucket, Credentials, now_unix_s};
pub use cluster::{Cluster, Progress};
pub use create::{KUBERNETES_LABEL, Made, Order, name_at};
pub use path::BackupPath;
pub use snapshots::is_for_backup;
pub use target::{IDLE_MAX, KeyKeeper, Location, Target, Targets, collect};

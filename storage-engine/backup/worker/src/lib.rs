//! The worker: backs up a cluster's volumes into a repository, and restores them. It runs inside `cairn`, the CSI controller, or the pod
//! that runs schedules. It never runs in an engine, so engines never parse data from a bucket.
//!
//! It is stateless: a backup's progress is in the repository, and a restore's progress is in a label of the new volume. All calls block,
//! and must not be made on a thread of the runtime that they are given.
#![forbid(unsafe_code)]

mod adding;
pub mod claims;
mod cluster;
mod create;
mod export;
mod failures;
mod last_backup;
mod leases;
mod legacy_settings;
mod lost;
mod path;
mod repair;
pub mod replication;
mod reports;
pub mod restore;
mod rotation;
mod scrub;
pub mod settings;
mod sleep;
mod snapshots;
mod source;
mod space;
mod target;
mod times;

pub use adding::{Added, KeyKeeper};
pub use cairn_backup_core::collect::Collected;
pub use cairn_backup_core::format::{BackupId, Figures, Lost, Manifest, Origin, RecoveryKey, check_name};
pub use cairn_backup_core::{Candidate, Error, Filter, Listed, Matches, Pin, Repository, Result};
pub use cairn_backup_store::{Bucket, Credentials, Filesystem, Identity, Provider, Watchdog, now_unix_s};
pub use cluster::{Cluster, Progress};
pub use create::{AroundCut, Made, Order};
pub use path::BackupPath;
pub use repair::Repaired;
pub use scrub::share_at;
pub use target::{IDLE_MAX, Location, SCRUB_DAYS, Target, Targets, collect};
pub use times::{name_at, parse_instant, time_text};

//! A snapshot that a schedule has taken: its PVC, its time and whether it succeeded.

use k8s_openapi::jiff::Timestamp;

#[derive(Debug, Clone, Default)]
pub(crate) struct ScheduledSnapshot {
    pub(crate) name: String,
    pub(crate) claim: String,
    /// The name of the group snapshot that this snapshot belongs to.
    pub(crate) instant: Option<String>,
    pub(crate) at: Timestamp,
    pub(crate) is_good: bool,
    /// Whether the snapshot's point in time is fixed, although a backup may still be uploading.
    pub(crate) is_cut: bool,
    /// The snapshotter's error, if the snapshot is not ready.
    pub(crate) problem: Option<String>,
}

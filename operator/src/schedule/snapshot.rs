//! A snapshot that a schedule has taken: its PVC, its time and whether it succeeded.

use k8s_openapi::jiff::Timestamp;

/// A snapshot that a schedule has made.
#[derive(Debug, Clone, Default)]
pub(crate) struct ScheduledSnapshot {
    pub(crate) name: String,
    pub(crate) claim: String,
    /// The name of its group snapshot.
    pub(crate) instant: Option<String>,
    pub(crate) at: Timestamp,
    pub(crate) is_good: bool,
    /// Its instant has passed, although a backup may still be uploading.
    pub(crate) is_cut: bool,
    /// Why it is not, if the snapshotter says so.
    pub(crate) problem: Option<String>,
}

//! How engines know a volume that a backup is being restored into. Half a filesystem mounts, so they give it to nobody else.

use std::collections::BTreeMap;

/// The label that it has meanwhile.
pub const LABEL: &str = "cairn.storage/restoring";
/// The label that it has afterwards. It outweighs the other, which a second worker may write late.
pub const DONE: &str = "cairn.storage/restored";
/// The client that writes it, and no other volume.
pub const CLIENT: &str = "restore.cairn.storage";

/// Whether a volume with these labels is being restored.
pub fn is_under_way(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(LABEL) && !labels.contains_key(DONE)
}

/// What others are told.
pub fn refusal(volume: &str) -> String {
    format!(
        "volume '{volume}' is being restored from a backup: wait for that, or ask for the same restore again if it was interrupted"
    )
}

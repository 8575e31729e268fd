//! Tracks read-only attachments in the controller's memory, because the engines record no readers of raw devices or shared filesystems.
//!
//! Kubernetes compares its attachments with the controller's list, and publishes a volume again to any node that is missing from it. That
//! restores the list after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Names of nodes by the volume that they read.
type Nodes = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Clone, Default)]
pub(super) struct Readers(Arc<Mutex<Nodes>>);

impl Readers {
    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the volume was published to a node.
    pub(super) fn add(&self, volume: &str, node: &str) {
        let mut nodes = self.nodes();
        nodes.entry(volume.to_owned()).or_default().insert(node.to_owned());
    }

    /// Records that the volume was unpublished from `node`, or from all nodes if that is empty.
    pub(super) fn remove(&self, volume: &str, node: &str) {
        let mut nodes = self.nodes();
        let Some(readers) = nodes.get_mut(volume) else {
            return;
        };
        readers.remove(node);
        if node.is_empty() || readers.is_empty() {
            nodes.remove(volume);
        }
    }

    /// All nodes to which the volume is published: its recorded readers and `writers`.
    pub(super) fn and_writers(&self, volume: &str, writers: &[String]) -> Vec<String> {
        let mut all = self.nodes().get(volume).cloned().unwrap_or_default();
        all.extend(writers.iter().cloned());
        all.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_that_has_a_volume_is_listed_once() {
        let readers = Readers::default();
        for node in ["b", "a", "b"] {
            readers.add("v", node);
        }
        readers.add("other", "c");
        assert_eq!(readers.and_writers("v", &[]), ["a", "b"]);
        assert_eq!(readers.and_writers("v", &["b".to_owned()]), ["a", "b"]);
        readers.remove("v", "a");
        assert_eq!(readers.and_writers("v", &["d".to_owned()]), ["b", "d"]);
        readers.add("v", "a");
        readers.remove("v", "");
        assert!(readers.and_writers("v", &[]).is_empty());
        readers.remove("v", "a");
        assert_eq!(readers.and_writers("other", &[]), ["c"]);
    }
}

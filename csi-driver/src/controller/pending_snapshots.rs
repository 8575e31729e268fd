//! The snapshots of unfinished backups, which keep the sidecar's retries at the instant of its first call.
//!
//! No call tells the driver that a failed backup was abandoned. So an entry expires when its retries have stopped.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_api::control::Snapshot;

/// When an entry without retries expires. The sidecar retries every five minutes, unless the API server is down.
const IDLE_MAX: Duration = Duration::from_secs(86_400);

/// The snapshot of each unfinished backup, by the backup's path, with the time of the sidecar's last call.
#[derive(Debug, Default)]
pub(super) struct PendingSnapshots(BTreeMap<String, (Snapshot, Instant)>);

impl PendingSnapshots {
    /// Returns the snapshot that an earlier call took for this backup, and postpones its expiry.
    pub(super) fn renew(&mut self, path: &str, now: Instant) -> Option<Snapshot> {
        let (snapshot, used): &mut (Snapshot, Instant) = self.0.get_mut(path)?;
        *used = now;
        Some(snapshot.clone())
    }

    /// Returns `snapshot`, or that of a concurrent call that came first.
    pub(super) fn insert(&mut self, path: String, snapshot: Snapshot, now: Instant) -> Snapshot {
        self.0.retain(|_, (_, used)| now.duration_since(*used) < IDLE_MAX);
        self.0.entry(path).or_insert((snapshot, now)).0.clone()
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.0.remove(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_remembered_for_as_long_as_it_is_retried() {
        let (mut pending_snapshots, start): (PendingSnapshots, Instant) = (PendingSnapshots::default(), Instant::now());
        for path in ["abandoned", "retried"] {
            pending_snapshots.insert(path.to_owned(), Snapshot::default(), start);
        }
        assert!(pending_snapshots.renew("retried", start + IDLE_MAX / 2).is_some());
        pending_snapshots.insert("new".to_owned(), Snapshot::default(), start + IDLE_MAX);
        assert_eq!(Vec::from_iter(pending_snapshots.0.keys()), ["new", "retried"]);
    }
}

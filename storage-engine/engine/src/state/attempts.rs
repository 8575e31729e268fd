//! The group snapshot attempts that this process is running ([`crate::reconcile::group_snapshots`]).

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;

use crate::mutex::locked;

#[derive(Default)]
pub(crate) struct SnapshotAttempts {
    /// Serialises group snapshots, since concurrent attempts would only abort each other.
    turn: tokio::sync::Mutex<()>,
    tokens: Mutex<BTreeSet<u64>>,
}

impl SnapshotAttempts {
    /// Waits until no other group snapshot is in progress, and blocks others until the guard is dropped.
    pub(crate) async fn take_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Begins an attempt, with a token of its own.
    pub(crate) fn begin(&self) -> SnapshotAttempt<'_> {
        let token = uuid::Uuid::new_v4().as_u64_pair().0;
        locked(&self.tokens).insert(token);
        SnapshotAttempt { of: self, token }
    }

    /// Begins an attempt at one snapshot, unless another is running.
    pub(crate) fn begin_single(&self, volume: &str, name: &str) -> Option<SnapshotAttempt<'_>> {
        let token: u64 = BuildHasherDefault::<DefaultHasher>::default().hash_one((volume, name));
        let is_first: bool = locked(&self.tokens).insert(token);
        is_first.then(|| SnapshotAttempt { of: self, token })
    }

    /// Whether this process is running the attempt with this token.
    pub(crate) fn is_running(&self, token: u64) -> bool {
        locked(&self.tokens).contains(&token)
    }
}

/// An attempt, which counts as running until this is dropped.
pub(crate) struct SnapshotAttempt<'a> {
    of: &'a SnapshotAttempts,
    token: u64,
}

impl SnapshotAttempt<'_> {
    pub(crate) const fn token(&self) -> u64 {
        self.token
    }
}

impl Drop for SnapshotAttempt<'_> {
    fn drop(&mut self) {
        locked(&self.of.tokens).remove(&self.token);
    }
}

//! What an engine's tasks tell each other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

#[derive(Default)]
pub(crate) struct Signals {
    reconcile: Notify,
    disk_serves: Notify,
    told_revision: AtomicU64,
    is_draining: AtomicBool,
}

impl Signals {
    /// Wakes the background task that brings this engine in line with the catalogue.
    pub(crate) fn wake(&self) {
        self.reconcile.notify_one();
    }

    pub(crate) fn woken(&self) -> Notified<'_> {
        self.reconcile.notified()
    }

    /// Signals that a disk has come online, and needs its peers' addresses.
    pub(crate) fn announce_disk(&self) {
        self.disk_serves.notify_one();
    }

    pub(crate) fn disk_announced(&self) -> Notified<'_> {
        self.disk_serves.notified()
    }

    pub(crate) fn set_told_revision(&self, revision: u64) {
        self.told_revision.store(revision, Ordering::Relaxed);
    }

    /// The catalogue revision up to which this engine's gateways have been updated.
    pub(crate) fn told_revision(&self) -> u64 {
        self.told_revision.load(Ordering::Relaxed)
    }

    /// Signals that the engine is about to stop, and must accept no new work.
    pub(crate) fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }
}

//! Procedures of which an engine runs only one at a time. Each lock is held across awaits.

use tokio::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Locks {
    encrypting: Mutex<()>,
    adding: Mutex<()>,
    initialising: Mutex<()>,
    attaching: Mutex<()>,
}

impl Locks {
    /// Serialises the creation of encrypted volumes, because each key is wrapped for the id that its volume is going to
    /// get.
    pub(crate) async fn encrypting(&self) -> MutexGuard<'_, ()> {
        self.encrypting.lock().await
    }

    /// Serialises adding, reopening and removing disks.
    pub(crate) async fn adding(&self) -> MutexGuard<'_, ()> {
        self.adding.lock().await
    }

    /// Serialises bootstrapping, joining and salvaging a cluster.
    pub(crate) async fn initialising(&self) -> MutexGuard<'_, ()> {
        self.initialising.lock().await
    }

    /// Serialises the creation and registration of the meta group's local replica.
    pub(crate) async fn attaching(&self) -> MutexGuard<'_, ()> {
        self.attaching.lock().await
    }
}

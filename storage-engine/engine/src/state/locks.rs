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
    /// Each encrypted volume that is created names the number that the next one gets.
    pub(crate) async fn encrypting(&self) -> MutexGuard<'_, ()> {
        self.encrypting.lock().await
    }

    /// Adding, reopening or removing a disk.
    pub(crate) async fn adding(&self) -> MutexGuard<'_, ()> {
        self.adding.lock().await
    }

    /// Founding, joining or salvaging a cluster.
    pub(crate) async fn initialising(&self) -> MutexGuard<'_, ()> {
        self.initialising.lock().await
    }

    /// Creating the meta group's replica, and attaching it.
    pub(crate) async fn attaching(&self) -> MutexGuard<'_, ()> {
        self.attaching.lock().await
    }
}

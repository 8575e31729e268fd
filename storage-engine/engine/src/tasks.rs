//! Spawns tasks as trait objects.
//!
//! Tokio instantiates its task harness four times for each type of future, which is a tenth of this crate's code if every task has its
//! own type. A box leaves one type for each kind of output. No task is on the data path.

use std::pin::Pin;

use tokio::task::{JoinHandle, JoinSet};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Like [`tokio::spawn`].
pub(crate) fn spawn_boxed<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn::<Boxed<T>>(Box::pin(task))
}

pub(crate) trait SpawnBoxed<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static);
}

impl<T: Send + 'static> SpawnBoxed<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.spawn::<Boxed<T>>(Box::pin(task));
    }
}

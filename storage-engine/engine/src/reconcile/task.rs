//! The loop of a reconciliation task: one pass whenever the catalogue changes, and periodically.

use std::sync::Arc;
use std::time::Duration;

use crate::state::Engine;

/// A reconciliation task, with the state that it keeps between passes.
pub(super) trait Task: Default + Send {
    /// The pause between two passes while there is work.
    const BUSY_PAUSE: Duration;
    /// The pause between two passes otherwise. A change of the catalogue starts a pass at once.
    const IDLE_PAUSE: Duration;

    /// Reconciles once, and returns whether work is left. It is only called once the engine is in a cluster.
    fn pass(&mut self, engine: &Arc<Engine>) -> impl Future<Output = bool> + Send;
}

/// Runs a task until the engine drains.
pub(super) async fn run<T: Task>(engine: Arc<Engine>) {
    let mut view = engine.meta.watch_view();
    let mut task = T::default();
    while !engine.signals.is_draining() {
        let is_busy = engine.cluster().is_some() && task.pass(&engine).await;
        let pause = if is_busy { T::BUSY_PAUSE } else { T::IDLE_PAUSE };
        tokio::select! {
            _ = view.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

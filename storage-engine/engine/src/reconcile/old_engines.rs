//! Shows in the log and in this engine's readiness that another engine is too old ([`crate::peers::oldest_release`]).

use std::sync::Arc;
use std::time::Duration;

use super::task::Task;
use crate::peers::oldest_release;
use crate::state::Engine;

#[derive(Default)]
pub(super) struct OldEngineWatch;

impl Task for OldEngineWatch {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(2);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let checked = oldest_release::check(engine, &engine.meta.view()).await;
        let problem: Option<String> = checked.err().map(|error| error.to_string());
        if problem != engine.rules.old_engine() {
            if let Some(problem) = &problem {
                tracing::error!(%problem, "this engine is not ready, and commits nothing to the catalogue");
            }
            engine.rules.set_old_engine(problem);
        }
        false
    }
}

//! The background task that compacts the meta group's log ([`crate::meta::log`]).
//!
//! It needs no persistent state. A member that misses one compaction performs the next, and writes a snapshot of the catalogue itself if it
//! becomes leader before then.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::LogIndex;
use cairn_catalogue::{Catalogue, codec, compaction};

use super::watch::Task;
use crate::meta::group::MetaError;
use crate::peers::oldest_release;
use crate::state::Engine;

/// The pause after an engine was found to be too old.
const RULES_PAUSE: Duration = Duration::from_secs(10);

/// The background task.
#[derive(Default)]
pub(super) struct LogCutter {
    /// The revision at which there was nothing more to do, and whether this engine led then.
    settled: Option<(LogIndex, bool)>,
    /// Looking costs time in proportion to a disk's replicas, so it is not done for each command.
    not_before: Option<Instant>,
    /// No state is written while the log has no more entries than this.
    entries_max: u64,
}

impl Task for LogCutter {
    const BUSY_PAUSE: Duration = Duration::from_secs(1);
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let present: Option<(LogIndex, bool)> = Some((engine.meta.applied(), engine.meta.is_leader()));
        if self.settled == present || !engine.meta.is_member() {
            return false;
        }
        if self.not_before.is_none_or(|at| at <= Instant::now()) {
            self.not_before = Some(Instant::now() + Self::BUSY_PAUSE);
            match self.shorten(engine).await {
                Ok(true) => self.settled = present,
                Ok(false) => self.not_before = Some(Instant::now() + RULES_PAUSE),
                Err(error) => tracing::info!(%error, "the meta group's log is not truncated yet"),
            }
        }
        true
    }
}

impl LogCutter {
    /// Does what is due; false if that waits for other members.
    async fn shorten(&mut self, engine: &Arc<Engine>) -> Result<bool, MetaError> {
        let entries: u64 = engine.meta.compact_log().await?;
        if !engine.meta.is_leader() {
            self.entries_max = 0;
            return Ok(true);
        }
        if entries <= self.entries_max.max(compaction::entries_max(0)) {
            return Ok(true);
        }
        let view: Arc<Catalogue> = engine.meta.barrier().await?;
        if oldest_release::check(engine, &view).await.is_err() {
            return Ok(false);
        }
        let state: Vec<u8> = codec::encode_catalogue(&view);
        let entries_max: u64 = compaction::entries_max(state.len());
        if entries > entries_max {
            // Attempts that fail half way, on a full disk, must not fill the log by themselves.
            self.entries_max = entries + entries_max;
            engine.meta.write_state(&state, view.applied).await?;
            engine.meta.compact_log().await?;
        }
        self.entries_max = entries_max;
        Ok(true)
    }
}

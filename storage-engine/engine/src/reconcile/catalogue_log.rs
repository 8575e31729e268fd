//! The background task that compacts the meta group's log ([`crate::meta::log`]).
//!
//! It needs no persistent state. A member that misses one compaction performs the next, and writes a snapshot of the catalogue itself if it
//! becomes leader before then.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::LogIndex;
use cairn_catalogue::{Catalogue, codec, compaction};

use super::task::Task;
use crate::meta::group::MetaError;
use crate::peers::oldest_release;
use crate::state::Engine;

/// The pause before the next attempt, after an engine was found to be too old for a compaction.
const RULES_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct LogCompactor {
    /// The revision at which nothing was left to compact, and whether this engine was the leader then.
    settled: Option<(LogIndex, bool)>,
    /// Rate-limits the passes, since each takes time in proportion to the number of a disk's replicas.
    not_before: Option<Instant>,
    /// No snapshot of the catalogue is written while the log has at most this many entries.
    entries_max: u64,
}

impl Task for LogCompactor {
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

impl LogCompactor {
    /// Compacts the log, and on the leader writes a snapshot if one is due. Returns `false` if an old engine prevents
    /// that.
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
            // Repeated attempts that fail halfway, as on a full disk, must not fill the log.
            self.entries_max = entries + entries_max;
            engine.meta.write_state(&state, view.applied).await?;
            engine.meta.compact_log().await?;
        }
        self.entries_max = entries_max;
        Ok(true)
    }
}

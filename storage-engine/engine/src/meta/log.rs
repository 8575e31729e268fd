//! Compaction of the meta group's log: the leader writes a snapshot of the catalogue into the log, and each member discards the entries
//! that the snapshot covers ([`cairn_catalogue::compaction`]).

use std::sync::atomic::Ordering;

use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::compaction::{self, CompactionPoint};
use cairn_catalogue::generation;
use cairn_core::event::{Command, CommandReply};

use super::group::{Meta, MetaError, TIMEOUT};
use crate::disks::ask;

const META: GroupId = GroupId::META;

impl Meta {
    /// The number of entries in the local log after the last [`Self::compact_log`].
    pub fn log_entries(&self) -> u64 {
        self.log_entries.load(Ordering::Relaxed)
    }

    /// Compacts the local replicas' logs up to the last applied snapshot. Returns how many entries are left.
    pub async fn compact_log(&self) -> Result<u64, MetaError> {
        let present: u64 = generation::of(self.view().applied.get());
        let point: Option<CompactionPoint> = self
            .compaction_point
            .borrow()
            .filter(|point| generation::of(point.complete.get()) == present);
        for thread in self.threads() {
            // A second local replica may be behind. It is retried in the next pass, and does not hold up the others.
            if let Some(CompactionPoint { behind, complete }) = point
                && let Err(error) = ask(
                    &thread,
                    Command::CutLog {
                        group: META,
                        behind: generation::index_of(behind),
                        complete: generation::index_of(complete),
                    },
                    TIMEOUT,
                )
                .await
            {
                tracing::debug!(%error, "a replica of the meta group cannot truncate its log yet");
            }
        }
        let mut entries: u64 = 0;
        if let Some(thread) = self.thread()
            && let CommandReply::Groups(groups) = ask(&thread, Command::InspectOnly(vec![META]), TIMEOUT).await?
            && let Some(status) = groups.iter().find(|status| status.spec.group == META)
        {
            entries = status.last.get() + 1 - status.first.get();
        }
        self.log_entries.store(entries, Ordering::Relaxed);
        Ok(entries)
    }

    /// On the leader: commits and applies an encoded catalogue. Every member must know such entries.
    pub async fn write_state(&self, state: &[u8], as_of: LogIndex) -> Result<(), MetaError> {
        let thread = self.thread().ok_or(MetaError::NotLeader)?;
        let attempt: u64 = uuid::Uuid::new_v4().as_u64_pair().0;
        for part in compaction::parts(state, as_of, attempt, compaction::PART_BYTES) {
            ask(
                &thread,
                Command::Propose {
                    group: META,
                    data: part.into(),
                },
                TIMEOUT,
            )
            .await?;
        }
        self.fence().await;
        Ok(())
    }
}

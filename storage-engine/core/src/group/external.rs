//! Delivers committed commands to a state machine outside the core: the meta group's catalogue, which is stored in
//! `sled`.
//!
//! Delivery starts after the index that the state machine reports as applied. Commands are delivered in order, once
//! each. If log compaction has removed some of them, the state machine is told which range was skipped.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::EntryHeader;
use cairn_format::peer::RepairSource;

use super::{GroupLog, LogEntry};
use crate::disk::repair::RepairOutcome;
use crate::disk::repair::loss::Loss;
use crate::disk::{DiskContext, Origin, ReadPurpose, blocks_match};
use crate::event::{CommandReply, DiskFault, Report};
use crate::mutation::mutated;

/// How often a command that is corrupt on every replica is reread before the disk counts as failed.
const LOST_TRIES: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct External {
    /// The last index delivered; `None` until the state machine has reported its applied index.
    delivered: Option<u64>,
    /// Whether the payload of the next command to deliver is being read.
    is_reading: bool,
    /// How often the next command's payload was corrupt on every replica that answered.
    lost: u32,
    replies: BTreeMap<u64, Origin>,
    /// The read barriers that wait until everything up to an index is delivered.
    barriers: Vec<(u64, Origin)>,
}

/// A command's entry in the Raft log, with its decoded header.
struct LoggedCommand {
    entry: LogEntry,
    /// The command's length in bytes. Its payload is padded to whole blocks.
    length: u32,
    block_crcs: Vec<u32>,
}

impl External {
    /// Starts delivery after `applied`, the last index that the state machine has.
    pub(super) fn start(&mut self, applied: LogIndex) {
        self.delivered = Some(applied.get().max(super::BASE));
    }

    pub(super) fn expect_reply(&mut self, index: u64, origin: Origin) {
        self.replies.insert(index, origin);
    }

    /// Replies to `origin` once everything up to `index` has been delivered.
    pub(super) fn add_barrier(&mut self, context: &mut DiskContext, index: u64, origin: Origin) {
        self.barriers.push((index, origin));
        self.release_barriers(context);
    }

    pub(super) fn deliver(&mut self, context: &mut DiskContext, group: GroupId, log: &GroupLog, applied: u64) {
        while let Some(delivered) = self.delivered {
            if self.is_reading || delivered >= applied {
                break;
            }
            if delivered < log.truncated() {
                self.skip_to_cut(context, group, LogIndex(log.truncated()));
                continue;
            }
            let index = delivered + 1;
            // The meta group's entry headers are never evicted, so an applied entry is in memory.
            let Some(entry) = log.get(index) else {
                break;
            };
            let header = if entry.header.is_empty() {
                None
            } else {
                EntryHeader::decode(&entry.header).ok()
            };
            let payload_block = entry.location.map_or(0, |location| location.payload_block);
            match header {
                Some(header @ EntryHeader::Command { .. }) => {
                    self.is_reading = true;
                    let purpose = ReadPurpose::External { group, index };
                    #[allow(clippy::cast_possible_truncation, reason = "a command has at most 1 MiB")]
                    let length = (u64::from(header.payload_blocks()) * BLOCK_BYTES) as u32;
                    context.read(payload_block * BLOCK_BYTES, length, purpose);
                }
                _ => self.delivered = Some(index),
            }
        }
        self.release_barriers(context);
    }

    /// Tells the state machine that log compaction has dropped its next commands ([`super::compaction`]).
    fn skip_to_cut(&mut self, context: &mut DiskContext, group: GroupId, upto: LogIndex) {
        (self.delivered, self.lost) = (Some(upto.get()), 0);
        if !mutated!(context.seeded, CutUntold) {
            context.report(Report::Skipped { group, upto });
        }
        let later: BTreeMap<u64, Origin> = self.replies.split_off(&(upto.get() + 1));
        for (index, origin) in std::mem::replace(&mut self.replies, later) {
            if let Origin::Command(id) = origin {
                context.end_command(id, Ok(CommandReply::Committed(LogIndex(index))));
            }
        }
    }

    /// Delivers a command whose payload was read from the disk. If that is corrupt, returns what has to be repaired.
    pub(super) fn payload_read(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &GroupLog,
        index: u64,
        result: Result<Bytes, DiskFault>,
    ) -> Option<Loss> {
        let Some(command) = logged_command(log, index) else {
            self.is_reading = false;
            return None;
        };
        let data = match result {
            Ok(payload) if blocks_match(&payload, &command.block_crcs) => {
                self.hand_over_command(context, group, index, payload.slice(..command.length as usize));
                return None;
            }
            result => result.ok(),
        };
        let (index, term) = (LogIndex(index), Term(command.entry.term));
        Some(Loss {
            group,
            source: RepairSource::Entry { index, term },
            at: 0,
            block: command.entry.location.map_or(0, |location| location.payload_block),
            crcs: command.block_crcs,
            data,
        })
    }

    /// Handles the outcome of repairing a command's corrupt payload.
    pub(super) fn repaired(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &GroupLog,
        index: u64,
        outcome: RepairOutcome,
    ) {
        let Some(LoggedCommand { length, .. }) = logged_command(log, index) else {
            self.is_reading = false;
            return;
        };
        match outcome {
            RepairOutcome::Found(blocks) => {
                let payload = Bytes::from(blocks.concat());
                self.hand_over_command(context, group, index, payload.slice(..length as usize));
            }
            // No peer has answered. The next poll reads the payload again.
            RepairOutcome::Unanswered => self.is_reading = false,
            // The read errors, here and on the peers, may be transient.
            RepairOutcome::Lost { .. } if self.lost < LOST_TRIES => {
                self.lost += 1;
                self.is_reading = false;
            }
            // A meta replica that cannot read its own log must not answer from a stale catalogue: its disk has failed.
            RepairOutcome::Lost { .. } => context.report(Report::DiskFailed(format!(
                "the payload of command {index} of group {group} is damaged on every replica that answers"
            ))),
        }
    }

    fn hand_over_command(&mut self, context: &mut DiskContext, group: GroupId, index: u64, data: Bytes) {
        (self.is_reading, self.lost) = (false, 0);
        self.delivered = Some(index);
        context.report(Report::Apply {
            group,
            index: LogIndex(index),
            data,
        });
        if let Some(Origin::Command(id)) = self.replies.remove(&index) {
            context.end_command(id, Ok(CommandReply::Committed(LogIndex(index))));
        }
    }

    fn release_barriers(&mut self, context: &mut DiskContext) {
        let Some(delivered) = self.delivered else {
            return;
        };
        for (_, origin) in self.barriers.extract_if(.., |(at, _)| *at <= delivered) {
            if let Origin::Command(id) = origin {
                context.end_command(id, Ok(CommandReply::Done));
            }
        }
    }
}

fn logged_command(log: &GroupLog, index: u64) -> Option<LoggedCommand> {
    let entry = log.get(index)?;
    match EntryHeader::decode(&entry.header) {
        Ok(EntryHeader::Command { length, block_crcs }) => Some(LoggedCommand {
            entry: entry.clone(),
            length,
            block_crcs,
        }),
        _ => None,
    }
}

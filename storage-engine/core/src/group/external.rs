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

/// A payload that is damaged wherever it is read is looked for so many times more before the disk counts as failed.
const LOST_TRIES: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct External {
    /// The last index handed over; `None` until the state machine has said where it stands.
    delivered: Option<u64>,
    /// A payload is being read for the index after `delivered`.
    is_reading: bool,
    /// How often that payload was damaged on every replica that answered.
    lost: u32,
    replies: BTreeMap<u64, Origin>,
    /// Who waits for everything up to an index to be handed over.
    barriers: Vec<(u64, Origin)>,
}

/// A command as it stands in the log.
struct LoggedCommand {
    entry: LogEntry,
    /// In bytes: its payload is padded to whole blocks.
    length: u32,
    block_crcs: Vec<u32>,
}

impl External {
    /// The state machine holds everything up to `applied`.
    pub(super) fn start(&mut self, applied: LogIndex) {
        self.delivered = Some(applied.get().max(super::BASE));
    }

    pub(super) fn expect_reply(&mut self, index: u64, origin: Origin) {
        self.replies.insert(index, origin);
    }

    /// Replies to `origin` when everything up to `index` has been handed over.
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
            // An external group's headers are never evicted, so that what is applied is in memory.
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

    /// What comes next was cut off the log ([`super::compaction`]).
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

    /// A command's payload was read back. Returns what has to be repaired, if it is damaged.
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

    /// What was lost of a command's payload is found, or will not be.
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
            // The next turn reads it again.
            RepairOutcome::Unanswered => self.is_reading = false,
            // What was read wrongly, here and there, may be read well the next time.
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

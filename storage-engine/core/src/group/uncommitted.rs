//! Rewrites long-uncommitted entries at the end of the disk's log, so that they do not block its truncation.
//!
//! A replica without a quorum must keep its last entries indefinitely: it may have acknowledged them, and a quorum may depend
//! on them. Until they are committed or replaced, recovery must find them, so the disk's log cannot be truncated past them. All volumes
//! on the disk share that log. Their garbage in it cannot be collected, and the disk would fill up although little on it is live. So
//! when the log has grown far past such entries, the replica reads them back and appends them again, unchanged.
//! The log can then be truncated up to the copies.
//!
//! # Why nothing is lost
//! - *The replica is unchanged.* Its term, vote, Raft log and map stay the same, and raft-rs is not involved. Its acknowledgements stay
//!   valid.
//! - *The originals count until all copies are durable.* Only then do the entries get their new locations, and a checkpoint may
//!   truncate the old ones ([`Group::oldest_frame_needed`]).
//! - *Copies are written in order, with no other entry of the group between them.* A batch is written only if the Raft log still ends
//!   at the same entry, and none of the entries has been committed. Otherwise the attempt is abandoned, and the originals stay.
//!
//! # Recovery
//! Recovery finds originals and copies, only the copies, or the last originals and all copies.
//! - *Originals and copies:* entries with the same index and term are identical (Raft's Log Matching property), so the copy is skipped.
//!   It must not replace the original: that would drop the following entries, whose copies may not be durable.
//! - *Only the last originals:* there is a gap between the start of the Raft log and them, so they are skipped. All copies follow.
//!
//! An entry that commits while it is being copied keeps the location that it had when it was applied, which is the one in the map.
//! Recovery may choose the other location, and counts live blocks accordingly.
//!
//! # Cost
//! Entries are rewritten after the log has grown by [`GROWN_BY_MIN`] times the size of all uncommitted entries on the
//! disk, or if they keep a corrupt header in the log. A disk that is short of space may be unable to grow its log that
//! far. There they are rewritten once writers have written as much, or have come to a halt. They are not rewritten
//! again before a write, nor before the log is truncated past their originals. Otherwise the copies of several
//! replicas would chase each other, and take the space that the last one needs.
//!
//! One batch of at most [`BATCH_BLOCKS_MAX`] blocks is in memory. The copies may use up to about half of the disk's
//! reserve, because they are what frees space. `disk::space::tails` says why they fit.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::BlockCrcs;
use cairn_format::peer::RepairSource;
use raft::RaftLog;

use super::lost_blocks::note_placeholders;
use super::storage::payload_blocks;
use super::{Group, GroupLog, Location};
use crate::disk::repair::RepairOutcome;
use crate::disk::repair::loss::Loss;
use crate::disk::space::tails::Tail;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{DiskFault, GroupSpec};
use crate::log::{Record, Ticket};
use crate::time::Timestamp;

/// The most payload blocks that are read back at once, unless a single entry has more.
const BATCH_BLOCKS_MAX: u64 = 1024;
/// Entries are rewritten only once the disk's log has grown by this many times their size.
const GROWN_BY_MIN: u64 = 4;
/// On a disk that is short of space, uncommitted entries may pin this many log segments before they are rewritten.
const HELD_SEGMENTS_MAX: usize = 2;
/// A disk's writers have come to a halt if none has written for this long.
const HALTED_AFTER: Duration = Duration::from_millis(200);
/// Election timeouts without a commit after which entries without a leader are stranded. An election takes fewer.
const STRANDED_TIMEOUTS: u32 = 3;

/// An uncommitted entry that is being read back in order to be rewritten.
struct CopiedEntry {
    term: u64,
    header: Bytes,
    payload: Bytes,
    /// The disk block that the entry's payload is read from.
    block: u64,
}

/// One attempt to copy a replica's uncommitted entries to the end of the disk's log.
struct Rewriting {
    serial: u64,
    /// The index of the first entry to copy. `last` and `last_term` identify the last one.
    first: u64,
    last: u64,
    last_term: u64,
    /// The locations of the copies, in log order.
    places: Vec<Location>,
    /// The index of the first entry that is not copied yet, at which `batch` starts.
    next: u64,
    batch: Vec<CopiedEntry>,
    /// The number of payload reads in flight.
    reading: usize,
}

/// A replica's state for rewriting old uncommitted entries, so that they do not block truncation of the disk's log.
#[derive(Default)]
pub(super) struct Uncommitted {
    rewriting: Option<Rewriting>,
    /// The ticket of the last copy's log record, until that is durable.
    written: Option<Ticket>,
    serial_last: u64,
    /// The earliest time for the next attempt.
    next: Timestamp,
    /// What the disk's ledger counts for this replica.
    tail: Tail,
    /// The commit index, and since when entries have waited behind it.
    waiting: Option<(u64, Timestamp)>,
    is_stranded: bool,
    /// The disk's count of written bytes when the entries were last rewritten.
    rewritten_at: Option<u64>,
    /// The log segment in which their originals began then, as a [`position`].
    originals: Option<i128>,
}

impl Group {
    /// Tells the disk's ledger how long the replica's uncommitted entries are.
    #[inline]
    pub(super) fn count_tail(&mut self, context: &mut DiskContext) {
        let log: &RaftLog<GroupLog> = &self.node.raft.raft_log;
        let blocks: u64 = match log.store.last().saturating_sub(log.committed) {
            entries @ 1.. if self.members.applied().voters.len() > 1 => {
                entries + log.store.bytes_after(log.committed) / BLOCK_BYTES
            }
            _ => 0,
        };
        if blocks != self.uncommitted.tail.blocks {
            self.uncommitted.count(context, blocks);
        }
    }

    /// Notes for how long the replica's uncommitted entries have waited.
    pub(super) fn watch_tail(&mut self, context: &mut DiskContext) {
        self.count_tail(context);
        if self.uncommitted.tail.blocks == 0 && self.uncommitted.waiting.is_none() {
            return;
        }
        let (committed, is_leaderless): (u64, bool) = (self.node.raft.raft_log.committed, self.leader().is_none());
        let own: &mut Uncommitted = &mut self.uncommitted;
        own.waiting = own.waiting.filter(|(index, _)| *index == committed);
        own.waiting = (own.tail.blocks > 0).then(|| own.waiting.unwrap_or((committed, context.now)));
        own.is_stranded = is_leaderless && own.has_waited(context, STRANDED_TIMEOUTS);
        own.count(context, own.tail.blocks);
    }
}

impl Uncommitted {
    pub(super) const fn tail(&self) -> Tail {
        self.tail
    }

    /// Sets the length of the replica's tail in the disk's ledger.
    pub(super) const fn count(&mut self, context: &mut DiskContext, blocks: u64) {
        let stranded_blocks: u64 = if self.is_stranded { blocks } else { 0 };
        let new = Tail {
            blocks,
            stranded_blocks,
        };
        context.ledger.tails.replace(&mut self.tail, new);
    }

    /// Whether entries have waited for so many election timeouts without any commit.
    pub(super) fn has_waited(&self, context: &DiskContext, timeouts: u32) -> bool {
        let wait: Duration = context.config.timing.election_timeout() * timeouts;
        self.waiting.is_some_and(|(_, since)| context.now.since(since) >= wait)
    }

    /// Whether writers wait for space, and have left garbage behind the entries that only a rewrite can free.
    fn blocks_writers(&self, context: &DiskContext) -> bool {
        let (written, last): (u64, Timestamp) = context.ledger.writers().total();
        let is_worthwhile = |then: u64| {
            written - then >= context.ledger.tails.blocks() * BLOCK_BYTES
                || (written > then && context.now.since(last) >= HALTED_AFTER)
        };
        context.is_pressed() && self.has_waited(context, 1) && self.rewritten_at.is_none_or(is_worthwhile)
    }

    pub(super) fn may_begin(&self, now: Timestamp) -> bool {
        self.rewriting.is_none() && self.written.is_none() && now >= self.next
    }

    /// Starts to rewrite the entries after `applied`, if they block truncation of the disk's log.
    pub(super) fn begin_if_due(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &RaftLog<GroupLog>,
        applied: u64,
    ) {
        if !self.holds_log(context, log, applied) {
            return;
        }
        let store = &log.store;
        let (first, last) = (applied + 1, store.last());
        let Some(last_term) = store.term_at(last) else { return };
        self.serial_last += 1;
        tracing::info!(%group, first, last, "uncommitted entries hold the disk's log: rewriting them");
        self.rewriting = Some(Rewriting {
            serial: self.serial_last,
            first,
            last,
            last_term,
            places: Vec::new(),
            next: first,
            batch: Vec::new(),
            reading: 0,
        });
        self.read_batch(context, group, log);
    }

    /// Reads the payloads of the next batch of entries to rewrite.
    fn read_batch(&mut self, context: &mut DiskContext, group: GroupId, log: &RaftLog<GroupLog>) {
        let Some(rewriting) = &mut self.rewriting else {
            return;
        };
        let (store, mut all) = (&log.store, 0);
        for index in rewriting.next..=rewriting.last {
            let blocks = store.get(index).map(|entry| payload_blocks(&entry.header));
            let (Some(entry), Some(Ok(blocks))) = (store.get(index), blocks) else {
                return self.abandon(context);
            };
            all += u64::from(blocks);
            if all > BATCH_BLOCKS_MAX && !rewriting.batch.is_empty() {
                break;
            }
            let block = entry.location.map_or(0, |location| location.payload_block);
            if blocks > 0 {
                rewriting.reading += 1;
                let purpose = ReadPurpose::Uncommitted {
                    group,
                    serial: rewriting.serial,
                    index,
                };
                #[allow(clippy::cast_possible_truncation, reason = "an entry has at most 1 MiB of payload")]
                let length = (u64::from(blocks) * BLOCK_BYTES) as u32;
                context.read(block * BLOCK_BYTES, length, purpose);
            }
            rewriting.batch.push(CopiedEntry {
                term: entry.term,
                header: entry.header.clone(),
                payload: Bytes::new(),
                block,
            });
        }
        self.write_batch(context, group, log);
    }

    /// Handles the read of an entry's payload. If that is corrupt, returns what has to be repaired.
    pub(super) fn payload_read(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &RaftLog<GroupLog>,
        serial: u64,
        index: u64,
        result: Result<Bytes, DiskFault>,
    ) -> Option<Loss> {
        let entry: &CopiedEntry = self.copied_entry(serial, index)?;
        let Ok(crcs) = BlockCrcs::of_header(&entry.header) else {
            self.abandon(context);
            return None;
        };
        match result {
            Ok(payload) if crcs.verify(&payload).is_ok() => {
                self.complete_copy(context, group, log, serial, index, payload);
                None
            }
            result => {
                let (term, block, crcs): (Term, u64, Vec<u32>) = (Term(entry.term), entry.block, crcs.iter().collect());
                Some(Loss {
                    group,
                    source: RepairSource::Entry {
                        index: LogIndex(index),
                        term,
                    },
                    at: 0,
                    block,
                    crcs,
                    data: result.ok(),
                })
            }
        }
    }

    /// Handles the repair of an uncommitted entry's payload. Lost blocks of a volume are rewritten as placeholders.
    pub(super) fn repaired(
        &mut self,
        context: &mut DiskContext,
        spec: &GroupSpec,
        log: &RaftLog<GroupLog>,
        serial: u64,
        index: u64,
        outcome: RepairOutcome,
    ) {
        let Some(header) = self.copied_entry(serial, index).map(|entry| entry.header.clone()) else {
            return;
        };
        let group: GroupId = spec.group;
        match outcome {
            RepairOutcome::Found(blocks) => {
                self.complete_copy(context, group, log, serial, index, blocks.concat().into());
            }
            RepairOutcome::Lost { blocks, .. } if !spec.is_external() => {
                let payload: Bytes = blocks.concat().into();
                note_placeholders(context, group, LogIndex(index), &header, &payload);
                self.complete_copy(context, group, log, serial, index, payload);
            }
            RepairOutcome::Lost { .. } | RepairOutcome::Unanswered => self.abandon(context),
        }
    }

    /// An entry of the current batch; `None` if the attempt `serial` was abandoned.
    fn copied_entry(&mut self, serial: u64, index: u64) -> Option<&mut CopiedEntry> {
        let rewriting: &mut Rewriting = self.rewriting.as_mut().filter(|own| own.serial == serial)?;
        rewriting.batch.get_mut(usize::try_from(index - rewriting.next).ok()?)
    }

    fn complete_copy(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &RaftLog<GroupLog>,
        serial: u64,
        index: u64,
        payload: Bytes,
    ) {
        if let Some(entry) = self.copied_entry(serial, index) {
            entry.payload = payload;
            self.rewriting.iter_mut().for_each(|own| own.reading -= 1);
            self.write_batch(context, group, log);
        }
    }

    /// Appends the batch of entries to the disk's log, once all their payloads have been read.
    fn write_batch(&mut self, context: &mut DiskContext, group: GroupId, log: &RaftLog<GroupLog>) {
        let Some(rewriting) = self.rewriting.as_mut().filter(|batch| batch.reading == 0) else {
            return;
        };
        let store = &log.store;
        let is_as_it_was = store.last() == rewriting.last && store.term_at(rewriting.last) == Some(rewriting.last_term);
        let is_uncommitted = log.committed < rewriting.first;
        let blocks = |entry: &CopiedEntry| entry.payload.len() as u64 / BLOCK_BYTES + 1;
        let fits = rewriting.batch.iter().map(blocks).sum::<u64>() <= context.log.free_blocks_in_reserve();
        if !(is_as_it_was && is_uncommitted && fits) {
            return self.abandon(context);
        }
        for entry in std::mem::take(&mut rewriting.batch) {
            let ticket = context.log.push(Record::Entry {
                group,
                term: Term(entry.term),
                index: LogIndex(rewriting.next),
                header: entry.header,
                payload: entry.payload,
            });
            rewriting.next += 1;
            self.written = Some(ticket);
        }
    }

    /// Abandons the attempt until an election timeout has passed. The entries keep their original locations.
    fn abandon(&mut self, context: &DiskContext) {
        self.rewriting = None;
        self.next = context.now.after(context.config.timing.election_timeout());
    }

    /// Returns whether a newly placed log record is the copy of a rewritten entry, and if so notes its location.
    pub(super) fn is_copy(&mut self, log: &GroupLog, index: u64, term: u64, location: Location) -> bool {
        let entry = log.get(index);
        let is_copy = entry.is_some_and(|entry| entry.term == term && entry.location.is_some());
        if is_copy
            && let Some(rewriting) = &mut self.rewriting
            && rewriting.first + rewriting.places.len() as u64 == index
        {
            rewriting.places.push(location);
        }
        is_copy
    }

    /// Continues once the batch up to `ticket` is durable. After the last, the entries use their new locations.
    pub(super) fn durable(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        log: &mut RaftLog<GroupLog>,
        applied: u64,
        ticket: Ticket,
    ) {
        if self.written.take_if(|written| *written <= ticket).is_none() {
            return;
        }
        let is_over = |rewriting: &mut Rewriting| rewriting.next > rewriting.last;
        let Some(over) = self.rewriting.take_if(is_over) else {
            return self.read_batch(context, group, log);
        };
        let store = &mut log.store;
        let is_there = store.term_at(over.last) == Some(over.last_term);
        if !is_there || over.first + over.places.len() as u64 <= over.last {
            return self.abandon(context);
        }
        // Entries that were applied meanwhile keep their old locations, to which the block map points.
        let copies = (over.first..).zip(over.places);
        self.rewritten_at = Some(context.ledger.writers().total().0);
        let oldest: Option<u64> = store.frame_behind(applied.max(store.truncated()));
        let ordinal: Option<usize> = oldest.and_then(|offset| context.log.ordinal(offset));
        self.originals = ordinal.map(|ordinal| position(context, ordinal));
        store.replace_places(copies.filter(|(index, _)| *index > applied));
        context
            .checkpoint_needs
            .request_if(context.log.free_segments_count() <= context.ledger.low());
    }

    /// Whether uncommitted entries alone pin enough of the disk's log to make rewriting them worthwhile.
    fn holds_log(&self, context: &DiskContext, raft_log: &RaftLog<GroupLog>, applied: u64) -> bool {
        let (log, store) = (&context.log, &raft_log.store);
        let is_waiting: bool = raft_log.committed == applied && store.last() > applied;
        let Some(oldest) = is_waiting
            .then(|| store.frame_behind(applied.max(store.truncated())))
            .flatten()
        else {
            return false;
        };
        let held = log.window_len().saturating_sub(1 + log.ordinal(oldest).unwrap_or(0));
        let held_max = if log.free_segments_count() > context.ledger.low() {
            context.window_segments_usual()
        } else {
            HELD_SEGMENTS_MAX
        };
        // A corrupt frame header must be truncated from the log, whatever that costs.
        let holds_damage: bool = held > 0
            && context
                .checkpoint_needs
                .damaged_frame()
                .is_some_and(|first| log.ordinal(oldest) <= Some(log.ordinal_of(first)));
        let is_urgent: bool = holds_damage || (held > 0 && self.blocks_writers(context));
        let has_originals: bool = self.originals.is_some_and(|first| position(context, 0) <= first);
        if (held <= held_max && !is_urgent) || (has_originals && !holds_damage) {
            return false;
        }
        let entries = (applied + 1..=store.last()).filter_map(|index| store.get(index));
        let blocks: u64 = entries
            .map(|entry| u64::from(payload_blocks(&entry.header).unwrap_or(0)) + 1)
            .sum();
        let all: u64 = blocks.max(context.ledger.tails.blocks());
        (is_urgent || all * GROWN_BY_MIN <= held as u64 * context.config.geometry.segment_blocks())
            && blocks <= log.free_blocks_in_reserve()
    }
}

/// A number for the log's segment at `ordinal` that stays the same when the log is truncated.
fn position(context: &DiskContext, ordinal: usize) -> i128 {
    i128::from(context.log.segments_begun()) - context.log.window_len() as i128 + ordinal as i128
}

//! Delays the error of a client's read until the loss is durable, so that no crash hides a loss that a client has seen.
//!
//! Only checkpoints store the list of lost blocks ([`super::lost`]). A verdict reaches that list as a finding, which may wait for an
//! evicted leaf. So a read is held while a finding about its blocks waits, or while they are listed and no durable checkpoint has them.
//! Meanwhile a checkpoint is requested, without the usual pause. A block whose loss is stored already fails at once.
//!
//! A reader that has been held for a second is told to ask again, like one that waits for a peer. A disk may be unable to write a
//! checkpoint at all. After [`TIMEOUT`] without one, reads fail unrecorded, because an error is better than a client that hangs.

use std::ops::Range;

use super::ask::READER_TIMEOUT;
use super::findings::{Finding, Verdict};
use super::loss::TIMEOUT;
use super::{Ended, RepairOutcome};
use crate::disk::DiskContext;
use crate::time::Timestamp;

/// Failed reads that wait until their loss is durable. The disk's limit on reads bounds their number.
#[derive(Default)]
pub(super) struct Recording {
    /// The held reads, each with the time at which its reader is told to retry.
    pub(super) held: Vec<(Timestamp, Ended)>,
    /// When the first read was held since the last checkpoint became durable.
    since: Option<Timestamp>,
}

impl DiskContext {
    /// Returns the outcome of a client's read if the client may be told now. Otherwise holds it, to be delivered later.
    pub(crate) fn hold_until_recorded(&mut self, ended: Ended) -> Option<Ended> {
        if !self.awaits_record(&ended) {
            return Some(ended);
        }
        let recording: &mut Recording = &mut self.repairs.recording;
        recording.since.get_or_insert(self.now);
        recording.held.push((self.now.after(READER_TIMEOUT), ended));
        self.release_recorded();
        None
    }

    /// Called when a checkpoint is durable: releases the held reads whose losses it has stored.
    pub(crate) fn losses_recorded(&mut self) {
        self.lost.note_stored();
        self.repairs.recording.since = None;
        self.release_recorded();
    }

    /// Ends the reads that need not or must not wait any longer, and requests a checkpoint for the others.
    pub(super) fn release_recorded(&mut self) {
        for (deadline, mut ended) in std::mem::take(&mut self.repairs.recording.held) {
            if self.awaits_record(&ended) {
                if self.now < deadline {
                    self.repairs.recording.held.push((deadline, ended));
                    continue;
                }
                ended.outcome = RepairOutcome::Unanswered;
            }
            self.repairs.ended.push_back(ended);
        }
        if !self.repairs.recording.held.is_empty() && !self.lost.is_saved() {
            self.checkpointed.request();
        }
    }

    fn awaits_record(&self, ended: &Ended) -> bool {
        let RepairOutcome::Lost { at, blocks, .. } = &ended.outcome else {
            return false;
        };
        let addresses: Range<u64> = *at..at + blocks.len() as u64;
        let is_unlisted = |finding: &Finding| {
            finding.verdict == Verdict::Lost && finding.group == ended.group && addresses.contains(&finding.lba)
        };
        let since: Option<Timestamp> = self.repairs.recording.since;
        since.is_none_or(|since| self.now.since(since) <= TIMEOUT)
            && (self.repairs.findings.iter().any(is_unlisted) || !self.lost.is_stored(ended.group, &addresses))
    }
}

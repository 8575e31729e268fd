//! Keeps bad sectors out of free segments, because recovery reads those, and new data is written there.
//!
//! A dead segment in which a sector has failed is overwritten with zeros before it is free, which makes the drive remap its bad sectors.
//! They come in clusters, and nothing has read the dead blocks, so all are written, and read back.
//!
//! # Quarantine
//! A segment that does not read back is *quarantined*. Checkpoints list it as used, so recovery never searches it, and
//! nothing is written there. It leaves the quarantine as a segment without live blocks, which only a checkpoint frees:
//! the log never enters a segment that the last checkpoint does not list as free.
//!
//! The ledger does not allow for quarantined segments. So a segment is quarantined only if the next checkpoint and
//! garbage collection can do without it, and collection then avoids other suspects while its reserve is in use. If
//! writes stall, and all groups have other replicas to repair new data from, the quarantine is lifted for an hour.
//! Otherwise writes fail for lack of space.
//!
//! A segment that the disk cannot do without is likewise reused only if all groups have other replicas. Otherwise it stays dead, and is
//! rewritten until it reads back or can be spared. Unlike a quarantined one, it then needs no checkpoint, for which there may be no space.
//!
//! # Restarts
//! Recovery does not need the header of a segment that the log is not in. So a segment that is not free, and has no
//! header, has either lost it to a fault, or was marked as a suspect by [`DiskContext::mark_suspects`] or by the zeros
//! before its quarantine. Recovery suspects all of them. A checkpoint that lets recovery skip the headers records which
//! are missing.
//!
//! A free segment needs no header, and a dead one is listed as free. So checkpoints name those that have yet to be
//! cleared, and recovery withdraws them from the free segments again. It leaves only what the log and the next
//! checkpoint need.
//!
//! # Suspects in the reserve
//! The last free segments are promised, so a suspect among them cannot simply be withdrawn. It is exchanged for the next segment that
//! becomes free, which leaves their number as it was.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;

use super::heal::{Heal, REWRITES_MAX};
use crate::capacity::LOG_SEGMENTS_MIN;
use crate::disk::DiskContext;
use crate::disk::space::segments::Role;
use crate::time::Timestamp;

/// The length of one write of zeros: 1 MiB.
const PIECE_BLOCKS: usize = 256;
const PIECE_BYTES: usize = PIECE_BLOCKS * BLOCK_SIZE as usize;
/// Writes count as stalled when free segments have been short for this long, and the log has not filled another.
const STALL_MAX: Duration = Duration::from_secs(10);
const SUSPENSION: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Clearing {
    /// The segments in which a sector has failed since they were last cleared.
    suspects: BTreeSet<u32>,
    /// Writes to quarantined or dead segments that did not read back: the first block of each, and its length in bytes.
    failed: BTreeMap<u64, usize>,
    /// Since when the log has been short of segments, and how many it had begun then.
    stalled: Option<(Timestamp, u64)>,
    suspended_until: Timestamp,
}

impl Clearing {
    pub(super) fn failed_count(&self) -> usize {
        self.failed.len()
    }

    fn has_failed(&self, blocks: Range<u64>) -> bool {
        self.failed.range(blocks).next().is_some()
    }
}

const fn zeros_at(block: u64, data: Bytes) -> Heal {
    Heal {
        owner: None,
        block,
        data,
        failures: 0,
    }
}

impl DiskContext {
    /// Marks the segment of a block as a suspect, because the block is unreadable or a write to it did not read back.
    pub(crate) fn note_bad_sector(&mut self, block: u64) {
        self.repairs.clearing.suspects.insert(self.segments.segment_of(block));
        self.repairs.is_surface_owed = true;
    }

    pub(crate) fn is_suspect(&self, segment: u32) -> bool {
        self.repairs.clearing.suspects.contains(&segment)
    }

    /// A segment with a bad sector that is still free, because too few free segments were left to withdraw it.
    pub(crate) fn free_suspect(&self) -> Option<u32> {
        let mut suspects = self.repairs.clearing.suspects.iter().copied();
        suspects.find(|segment| self.log.is_free(*segment))
    }

    /// Marks a free segment dead, if more than `floor` segments are free.
    pub(crate) fn retire_free(&mut self, segment: u32, floor: usize) {
        if let Some(free) = self.log.withdraw(segment, floor) {
            self.segments.use_for(free, Role::Free, 0);
            self.retire_segment(segment);
        }
    }

    fn retire_if_spare(&mut self, segment: u32) {
        if self.can_spare_segment() {
            self.retire_free(segment, LOG_SEGMENTS_MIN);
        }
    }

    /// Called when a segment has become free: withdraws a free segment with a bad sector in exchange.
    pub(crate) fn exchange_free_suspect(&mut self) {
        if let Some(suspect) = self.free_suspect() {
            self.retire_if_spare(suspect);
        }
    }

    /// The segments that recovery must not assume to be healthy. A segment that is being zeroed for the first time
    /// counts only if the disk is short of space. Otherwise a failed write quarantines it, with a checkpoint of its
    /// own.
    pub(crate) fn uncleared_segments(&self) -> BTreeSet<u32> {
        let clearing: &Clearing = &self.repairs.clearing;
        let is_uncleared = |segment: &u32| {
            let blocks: Range<u64> = self.segments.blocks_of(*segment);
            (self.is_pressed() && self.repairs.healing.refers_to(&blocks)) || clearing.has_failed(blocks)
        };
        let dead = self.segments.dead().filter(is_uncleared);
        dead.chain(clearing.suspects.iter().copied()).collect()
    }

    /// Suspects a free segment that the last checkpoint lists as not cleared. Called during recovery, when no free
    /// segment is promised to a write yet.
    pub(crate) fn recall_free_suspect(&mut self, segment: u32) {
        if self.log.is_free(segment) {
            self.repairs.clearing.suspects.insert(segment);
            self.retire_if_spare(segment);
        }
    }

    /// Whether garbage collection would spend its last free segments on emptying this one, which would probably be
    /// quarantined instead of freed.
    pub(crate) fn is_poor_victim(&self, segment: u32) -> bool {
        self.is_suspect(segment)
            && self.segments.has_quarantined()
            && self.log.free_segments_count() < self.ledger.reserve()
    }

    /// Zeroes the headers of the suspect segments that are in use and not in the log, so that recovery recognizes them.
    pub(crate) fn mark_suspects(&mut self) {
        for segment in self.repairs.clearing.suspects.clone() {
            if self.segments.role(segment).is_filled() && self.segments.has_header(segment) {
                self.clear_header(segment);
            }
        }
    }

    /// Suspects the used segments that have no header, during recovery. Empty ones beyond the last checkpoint's
    /// `segment_count` are exempt: they have none because the disk was expanded.
    pub(crate) fn recall_suspects(&mut self, segment_count: usize) {
        let is_marked = |segment: &u32| !self.segments.has_header(*segment);
        for segment in Vec::from_iter(self.segments.of_role(Role::is_filled).filter(is_marked)) {
            let is_empty: bool = self.segments.role(segment) == Role::Data && self.segments.live_in(segment) == 0;
            if !is_empty || (segment as usize) < segment_count {
                self.repairs.clearing.suspects.insert(segment);
                // A checkpoint frees the segment, so that it is tested before the first scrub.
                self.checkpoint_needs.request_if(is_empty);
            }
        }
    }

    /// Whether a dead segment has yet to be zeroed, or is being zeroed. Ignores segments that keep failing.
    pub(crate) fn is_clearing(&self) -> bool {
        let is_written = |segment: u32| {
            let blocks: Range<u64> = self.segments.blocks_of(segment);
            self.repairs.healing.refers_to(&blocks) && !self.repairs.clearing.has_failed(blocks)
        };
        self.segments
            .dead()
            .any(|segment| self.is_suspect(segment) || is_written(segment))
    }

    fn zeros(&self, bytes: usize) -> Bytes {
        self.memory.filled(bytes, &mut |buffer| buffer.fill(0))
    }

    /// Queues a write of zeros to the header of a segment that the log is not in. The segment is not reused meanwhile.
    pub(crate) fn clear_header(&mut self, segment: u32) {
        let (block, zeros): (u64, Bytes) = (self.segments.blocks_of(segment).start, self.zeros(BLOCK_SIZE as usize));
        self.repairs.healing.offer(zeros_at(block, zeros));
        self.segments.forget_header(segment);
        self.checkpointed.request();
    }

    /// Returns whether an idle dead segment has no known bad sector. If it has one, queues zeros for the whole segment,
    /// which stays unavailable meanwhile.
    pub(crate) fn clear_if_suspect(&mut self, segment: u32) -> bool {
        if !self.is_suspect(segment) {
            return true;
        }
        if !self.repairs.healing.is_full() {
            let (blocks, zeros): (Range<u64>, Bytes) = (self.segments.blocks_of(segment), self.zeros(PIECE_BYTES));
            self.repairs.clearing.suspects.remove(&segment);
            self.repairs.forget_blocks(&blocks);
            for block in blocks.clone().step_by(PIECE_BLOCKS) {
                let bytes: usize = (block..blocks.end).take(PIECE_BLOCKS).count() * BLOCK_SIZE as usize;
                self.repairs.healing.push(zeros_at(block, zeros.slice(..bytes)));
            }
        }
        false
    }

    /// Handles a write of zeros that was read back. `is_kept` says whether the data matched.
    pub(super) fn cleared(&mut self, heal: Heal, is_kept: bool, is_replicated: impl FnOnce() -> bool) {
        let segment: u32 = self.segments.segment_of(heal.block);
        let role: Role = self.segments.role(segment);
        if is_kept {
            self.repairs.clearing.failed.remove(&heal.block);
            let blocks: Range<u64> = self.segments.blocks_of(segment);
            let has_failed: bool = self.repairs.clearing.has_failed(blocks.clone());
            if role == Role::Quarantined && !has_failed && !self.repairs.healing.refers_to(&blocks) {
                self.segments.end_quarantine(segment);
            }
            return;
        }
        match role {
            Role::Dead(_) if self.now >= self.repairs.clearing.suspended_until && self.can_spare_segment() => {
                self.segments.quarantine(segment);
                self.checkpointed.request();
                self.repairs.healing.pause(heal, self.now);
            }
            Role::Dead(_) if is_replicated() => {
                tracing::warn!(disk = %self.config.disk, segment, "a segment does not read back, and is reused: the disk cannot do without it");
                self.repairs.clearing.failed.remove(&heal.block);
            }
            Role::Dead(_) => {
                if heal.failures >= REWRITES_MAX
                    && self
                        .repairs
                        .clearing
                        .failed
                        .insert(heal.block, heal.data.len())
                        .is_none()
                {
                    tracing::error!(disk = %self.config.disk, segment, disk_block = heal.block, "a segment is quarantined, and writes may fail for lack of it: replace the disk");
                    // If there is no space for a checkpoint, the last one has named the segment already.
                    if self.can_spare_segment() {
                        self.checkpointed.request();
                    }
                }
                self.repairs.healing.pause(heal, self.now);
            }
            Role::Quarantined if self.repairs.clearing.failed.contains_key(&heal.block) => {}
            Role::Quarantined if heal.failures < REWRITES_MAX => self.repairs.healing.pause(heal, self.now),
            Role::Quarantined => {
                tracing::error!(disk = %self.config.disk, segment, disk_block = heal.block, "a segment is quarantined: the drive does not keep writes there");
                self.repairs.clearing.failed.insert(heal.block, heal.data.len());
            }
            // The write was to the header of a segment that is in use.
            Role::Free | Role::Log | Role::Data | Role::Cold | Role::Index => self.note_bad_sector(heal.block),
        }
    }

    /// Retries the failed writes to quarantined segments, in case the fault was transient.
    pub(super) fn rewrite_quarantined(&mut self) {
        if self.repairs.clearing.failed.is_empty() {
            return;
        }
        let zeros: Bytes = self.zeros(PIECE_BYTES);
        for (&block, &bytes) in &self.repairs.clearing.failed {
            self.repairs.healing.offer(zeros_at(block, zeros.slice(..bytes)));
        }
    }

    /// If writes have stalled, lifts the quarantine, provided that `is_replicated`. Without other replicas it only
    /// retries the failed writes.
    pub(crate) fn tick_quarantine(&mut self, is_replicated: impl FnOnce() -> bool) {
        let (is_short, begun): (bool, u64) = (
            self.segments.has_quarantined() && self.is_pressed(),
            self.log.segments_begun(),
        );
        let clearing: &mut Clearing = &mut self.repairs.clearing;
        // Records without payload may begin one more segment although writes are stalled.
        let ongoing: Option<(Timestamp, u64)> = clearing.stalled.filter(|(_, then)| begun <= then + 1);
        clearing.stalled = is_short.then(|| ongoing.unwrap_or((self.now, begun)));
        let has_stalled = |(since, _): &mut (Timestamp, u64)| self.now.since(*since) >= STALL_MAX;
        if clearing.stalled.take_if(has_stalled).is_none() {
            return;
        }
        if !is_replicated() {
            return self.rewrite_quarantined();
        }
        tracing::error!(disk = %self.config.disk, "writes have stalled, so segments with bad sectors are reused: replace the disk");
        clearing.suspended_until = self.now.after(SUSPENSION);
        clearing.failed.clear();
        self.repairs
            .healing
            .cancel(|heal| heal.owner.is_none() && heal.failures > 0);
        for segment in self.segments.quarantined() {
            self.segments.end_quarantine(segment);
        }
    }
}

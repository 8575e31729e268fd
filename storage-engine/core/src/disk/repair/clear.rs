//! Keeps bad sectors out of free segments: a start reads those, and new data goes there.
//!
//! A dead segment in which a sector has failed is overwritten with zeros before it is free, which makes the drive remap its bad sectors.
//! They come in clusters, and nothing has read the dead blocks, so all are written, and read back.
//!
//! # Quarantine
//! A segment that does not read back is *quarantined*. Checkpoints list it as used, so no start searches it, and nothing is written there.
//! It leaves the quarantine as a segment without live blocks, which only a checkpoint frees: the log never enters a segment that the last
//! checkpoint does not list as free.
//!
//! No format knows the quarantine. But its segments have neither a header nor a live block, and are not free. So a start suspects such
//! segments, and they are tested again.
//!
//! The ledger does not count on quarantined segments being away. So a segment is quarantined only if the next checkpoint and garbage
//! collection can do without it. If writes stall nevertheless, all are released, and none is quarantined for an hour: new data
//! on a bad sector can be repaired from another replica, and a stalled disk could not even be evacuated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;

use super::heal::{Heal, REWRITES_MAX};
use crate::disk::Shared;
use crate::disk::space::segments::Role;
use crate::time::Timestamp;

/// Of one write: 1 MiB.
const PIECE_BLOCKS: usize = 256;
const PIECE_BYTES: usize = PIECE_BLOCKS * BLOCK_SIZE as usize;
/// The quarantine ends when free segments have been short for so long, and the log has not begun another.
const STALL_MAX: Duration = Duration::from_secs(15);
const SUSPENSION: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Clearing {
    /// The segments in which a sector has failed since they were last cleared.
    suspects: BTreeSet<u32>,
    /// What the drive does not keep in quarantined segments: the first block of each write, and its length in bytes.
    failed: BTreeMap<u64, usize>,
    /// Since when the log has been short of segments, and how many it had begun then.
    stalled: Option<(Timestamp, u64)>,
    suspended_until: Timestamp,
}

impl Clearing {
    pub(super) fn failed_count(&self) -> usize {
        self.failed.len()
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

impl Shared {
    /// This block cannot be read, or has not kept a write.
    pub(crate) fn note_bad_sector(&mut self, block: u64) {
        self.repairs.clearing.suspects.insert(self.segments.segment_of(block));
        self.repairs.is_surface_owed = true;
    }

    pub(crate) fn is_suspect(&self, segment: u32) -> bool {
        self.repairs.clearing.suspects.contains(&segment)
    }

    /// At a start: has the segments tested again that were quarantined, of the first `segment_count`.
    pub(crate) fn recall_quarantine(&mut self, segment_count: usize) {
        for segment in self.segments.without_life() {
            if (segment as usize) < segment_count && !self.segments.has_header(segment) {
                self.repairs.clearing.suspects.insert(segment);
                self.checkpointed.request();
            }
        }
    }

    /// Whether write-backs or the clearing of a dead segment have yet to end.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.repairs.write_backs() > 0 || self.segments.dead().any(|segment| self.is_suspect(segment))
    }

    fn zeros(&self, bytes: usize) -> Bytes {
        self.memory.filled(bytes, &mut |buffer| buffer.fill(0))
    }

    /// Plans to write zeros to an unreadable block that holds nothing. Its segment is not reused meanwhile.
    pub(crate) fn clear_block(&mut self, block: u64) {
        let zeros: Bytes = self.zeros(BLOCK_SIZE as usize);
        self.repairs.healing.offer(zeros_at(block, zeros));
        self.repairs.is_surface_owed = true;
    }

    /// Whether a dead segment that nothing else uses has no known bad sector. If it has, it is overwritten, and is in use meanwhile.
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

    /// Zeros were written and read back.
    pub(super) fn cleared(&mut self, heal: Heal, is_kept: bool) {
        let segment: u32 = self.segments.segment_of(heal.block);
        let role: Role = self.segments.role(segment);
        if is_kept {
            self.repairs.clearing.failed.remove(&heal.block);
            let blocks: Range<u64> = self.segments.blocks_of(segment);
            let has_failed: bool = self.repairs.clearing.failed.range(blocks.clone()).next().is_some();
            if role == Role::Quarantined && !has_failed && !self.repairs.healing.is_about(&blocks) {
                self.segments.end_quarantine(segment);
            }
            return;
        }
        match role {
            Role::Dead(_) if self.now >= self.repairs.clearing.suspended_until && self.can_spare_segment() => {
                self.segments.quarantine(segment);
                self.checkpointed.request();
                self.repairs.healing.pause(heal, self.now);
                self.clear_block(self.segments.blocks_of(segment).start);
            }
            Role::Dead(_) => {
                tracing::error!(disk = %self.config.disk, segment, "a segment with a bad sector is reused: the disk cannot do without it");
            }
            Role::Quarantined if self.repairs.clearing.failed.contains_key(&heal.block) => {}
            Role::Quarantined if heal.failures < REWRITES_MAX => self.repairs.healing.pause(heal, self.now),
            Role::Quarantined => {
                tracing::error!(disk = %self.config.disk, segment, disk_block = heal.block, "a segment is quarantined: the drive does not keep writes there");
                self.repairs.clearing.failed.insert(heal.block, heal.data.len());
            }
            // The header of a segment that is in use.
            Role::Free | Role::Log | Role::Data | Role::Cold | Role::Index => self.note_bad_sector(heal.block),
        }
    }

    /// Writes what has failed in quarantined segments once more, in case the fault has passed.
    pub(super) fn rewrite_quarantined(&mut self) {
        if self.repairs.clearing.failed.is_empty() {
            return;
        }
        let zeros: Bytes = self.zeros(PIECE_BYTES);
        for (&block, &bytes) in &self.repairs.clearing.failed {
            self.repairs.healing.offer(zeros_at(block, zeros.slice(..bytes)));
        }
    }

    /// Ends the quarantine if writes have stalled.
    pub(super) fn tick_quarantine(&mut self) {
        let (quarantined, begun): (Vec<u32>, u64) = (self.segments.quarantined(), self.log.segments_begun());
        let is_short: bool = self.is_pressed() && !quarantined.is_empty();
        let clearing: &mut Clearing = &mut self.repairs.clearing;
        let ongoing: Option<(Timestamp, u64)> = clearing.stalled.filter(|(_, then)| *then == begun);
        clearing.stalled = is_short.then(|| ongoing.unwrap_or((self.now, begun)));
        if clearing
            .stalled
            .is_none_or(|(since, _)| self.now.since(since) < STALL_MAX)
        {
            return;
        }
        tracing::error!(disk = %self.config.disk, "writes have stalled, so segments with bad sectors are reused: replace the disk");
        (clearing.stalled, clearing.suspended_until) = (None, self.now.after(SUSPENSION));
        clearing.failed.clear();
        self.repairs
            .healing
            .cancel(|heal| heal.owner.is_none() && heal.failures > 0);
        for segment in quarantined {
            self.segments.end_quarantine(segment);
        }
    }
}

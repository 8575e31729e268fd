//! Discards freed segments, so that an SSD or a thin device need not keep their garbage.
//!
//! A freed segment is free at once, and only noted here. One at a time is then taken back, and is dead again until the device has
//! answered. So nothing is written under a discard, checkpoints still list the segment as free, and a slow discard withholds one segment.
//!
//! - The first block stays. Without that header, recovery would restart the segment's epochs at 1.
//! - Recovery may fall back from a corrupt anchor to the previous checkpoint, whose log and pages are in the segments
//!   that were freed last. So checkpoints write both anchors before they free anything.
//! - The segments that the log takes next are skipped. They are about to be written, and recovery searches them in
//!   order. If the log reaches a slow discard all the same, a checkpoint tells recovery that the log may skip that
//!   segment.
//!
//! The pending discards are not stored. After a restart, all free segments that were ever used are discarded, once both
//! anchors are written.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use cairn_api::units::BLOCK_BYTES;

use super::segments::Role;
use crate::disk::DiskContext;
use crate::event::{Effect, IoId};
use crate::log::SegmentEpoch;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The pause after a discard while the disk has clients, as a multiple of the discard's duration. Some devices serve no
/// other I/O during a discard.
const PAUSE: u32 = 9;
/// A discard that takes longer than this has hung, so its duration does not predict that of the next.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// This many of the segments that the log takes next are not discarded. As many stay free beyond what writers need.
const NEXT_SEGMENTS: usize = 2;

#[derive(Default)]
pub(crate) struct DeviceDiscards {
    has_started: bool,
    due: BTreeSet<u32>,
    /// The segment that was withdrawn for a discard, until it is free again.
    taken: Option<u32>,
    in_flight: Option<(IoId, Timestamp)>,
    /// Whether a checkpoint was requested, and a warning logged, for the discard in flight.
    is_recorded: bool,
    is_reported: bool,
    /// When the next discard may start on a disk without clients, and on one with clients. Which applies is known only
    /// after the last discard has ended, because it may have blocked all clients.
    next_if_idle: Timestamp,
    next_if_busy: Timestamp,
}

impl DeviceDiscards {
    pub(crate) const fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }
}

impl DiskContext {
    /// When the next discard may start, if one is due.
    pub(crate) fn discard_deadline(&self) -> Option<Timestamp> {
        (!self.discards.due.is_empty()).then(|| match self.throttle.has_clients(self.now) {
            true => self.discards.next_if_busy,
            false => self.discards.next_if_idle,
        })
    }

    pub(crate) fn is_discarding(&self, segment: u32) -> bool {
        self.discards.in_flight.is_some()
            && self.discards.taken == Some(segment)
            && !mutated!(self.seeded, ReusedUnderDiscard)
    }

    pub(crate) fn note_freed(&mut self, segment: u32) {
        if self.discards.taken.take_if(|taken| *taken == segment).is_none() && self.config.limits.space.discards {
            self.discards.due.insert(segment);
        }
    }

    /// Starts the next discard if it is due.
    pub(crate) fn discard_freed(&mut self) {
        if !self.config.limits.space.discards {
            return;
        }
        if !std::mem::replace(&mut self.discards.has_started, true) {
            self.discards.due.extend(self.log.used_free_segments());
        }
        self.watch_discard();
        // A withdrawn segment may be quarantined instead of freed, so its role is checked.
        let is_taken: bool = self.discards.taken.is_some_and(|taken| self.segments.is_dead(taken));
        if self.discard_deadline().is_none_or(|next| self.now < next) || is_taken || self.discards.in_flight.is_some() {
            return;
        }
        let floor: usize = self.ledger.needed() + NEXT_SEGMENTS;
        while self.log.free_segments_count() > floor
            && let Some(segment) = self.discards.due.pop_first()
        {
            let is_next: bool = self
                .log
                .free_segments_in_order()
                .take(NEXT_SEGMENTS)
                .any(|next| next == segment);
            if is_next || self.is_suspect(segment) {
                continue;
            }
            let Some(SegmentEpoch { epoch, .. }) = self.log.withdraw(segment, floor) else {
                continue;
            };
            // Freeing increments the epoch, so this returns the segment with its current one.
            let last = SegmentEpoch {
                segment,
                epoch: epoch - 1,
            };
            self.segments.use_for(last, Role::Free, 0);
            self.retire_segment(segment);
            let (io, blocks): (IoId, Range<u64>) = (self.io.next(), self.segments.blocks_of(segment));
            (self.discards.taken, self.discards.in_flight) = (Some(segment), Some((io, self.now)));
            (self.discards.is_recorded, self.discards.is_reported) = (false, false);
            let (offset, end): (u64, u64) = ((blocks.start + 1) * BLOCK_BYTES, blocks.end * BLOCK_BYTES);
            let length: u64 = end - offset;
            return self.io.emit(Effect::Discard { io, offset, length });
        }
    }

    fn watch_discard(&mut self) {
        let (Some(segment), Some((_, since))) = (self.discards.taken, self.discards.in_flight) else {
            return;
        };
        if !self.discards.is_recorded && self.log.would_take_next(segment) {
            self.discards.is_recorded = true;
            self.checkpoint_needs.request();
        }
        if self.now.since(since) >= HUNG_AFTER && !std::mem::replace(&mut self.discards.is_reported, true) {
            tracing::warn!(disk = %self.config.disk, "a discard has not ended for 10 s: check the device, or set discard = false");
        }
    }

    /// Handles a completed write. Returns whether it was the discard.
    pub(crate) fn end_discard(&mut self, io: IoId) -> bool {
        let Some((_, since)) = self.discards.in_flight.take_if(|(own, _)| *own == io) else {
            return false;
        };
        let took: Duration = self.now.since(since).min(HUNG_AFTER);
        (self.discards.next_if_idle, self.discards.next_if_busy) = (self.now.after(took), self.now.after(took * PAUSE));
        true
    }
}

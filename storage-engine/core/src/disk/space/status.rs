//! Reports how a disk's space is used.

use std::time::Duration;

use crate::capacity::capacity_blocks;
use crate::disk::DiskContext;
use crate::event::{Report, SpaceStatus};
use crate::time::Timestamp;

/// The minimum interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the disk's space usage periodically, if it has changed.
#[derive(Debug, Default)]
pub(crate) struct Teller {
    next: Timestamp,
    last: SpaceStatus,
}

impl Teller {
    pub(crate) fn tick(&mut self, context: &mut DiskContext) {
        if context.now < self.next {
            return;
        }
        self.next = context.now.after(REPORT_INTERVAL);
        let status = context.space_status();
        if status != self.last {
            self.last = status;
            context.report(Report::Space(status));
        }
    }
}

impl DiskContext {
    /// What the disk's space is used for.
    pub(crate) fn space_status(&self) -> SpaceStatus {
        let geometry = &self.config.geometry;
        let [data, cold, index]: [u32; 3] = self.segments.filled_counts();
        SpaceStatus {
            segment_bytes: geometry.segment_size,
            segments: geometry.segment_count,
            reserve: u32::try_from(self.ledger.reserve()).unwrap_or(u32::MAX),
            live_blocks: self.live_blocks(),
            charged_blocks: self.charged_blocks() + self.ledger.tails.charged_blocks(),
            transfer_blocks: self.ledger.transfer_blocks(),
            capacity_blocks: capacity_blocks(geometry),
            free_blocks: self.log.free_blocks(),
            pinned_blocks: if self.is_pressed() {
                self.segments.pinned_blocks()
            } else {
                0
            },
            starved: u32::try_from(self.tallies.starved_count()).unwrap_or(u32::MAX),
            map_bytes: self.pager.bytes() as u64,
            map_pages_read: self.pager.pages_read(),
            awake: self.beats.awake().len() as u64,
            free: u32::try_from(self.log.free_segments_count()).unwrap_or(u32::MAX),
            log: u32::try_from(self.log.window_len()).unwrap_or(u32::MAX),
            data,
            cold,
            index,
            dead: u32::try_from(self.segments.dead_count() + self.segments.quarantined().len()).unwrap_or(u32::MAX),
        }
    }
}

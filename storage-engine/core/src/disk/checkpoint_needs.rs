//! Requests and constraints that other parts of a core place on the next checkpoint.

use super::DiskContext;

#[derive(Default)]
pub(crate) struct CheckpointNeeds {
    is_requested: bool,
    damaged_frame: Option<u64>,
    cold_segments: Vec<u32>,
}

impl CheckpointNeeds {
    /// Requests a checkpoint, to free space or to make state durable.
    pub(crate) const fn request(&mut self) {
        self.is_requested = true;
    }

    pub(crate) const fn request_if(&mut self, is_needed: bool) {
        self.is_requested |= is_needed;
    }

    pub(crate) const fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// A checkpoint begins, and serves all earlier requests.
    pub(crate) const fn begin(&mut self) {
        self.is_requested = false;
    }

    /// The first frame of the newest log segment with a corrupt header. The log must be truncated past that segment.
    pub(crate) const fn damaged_frame(&self) -> Option<u64> {
        self.damaged_frame
    }

    /// Forgets the corrupt header if `is_gone` says that its frame was truncated. Returns whether it did.
    pub(crate) fn forget_damage_if(&mut self, is_gone: impl FnOnce(&mut u64) -> bool) -> bool {
        self.damaged_frame.take_if(is_gone).is_some()
    }

    /// The cold segments that garbage collection is filling. They must not be freed, although they may have no live block yet.
    pub(crate) fn cold_segments(&self) -> &[u32] {
        &self.cold_segments
    }

    pub(crate) fn set_cold_segments(&mut self, segments: Vec<u32>) {
        self.cold_segments = segments;
    }
}

impl DiskContext {
    /// Records that the header of the frame at `offset` is corrupt, for which the next recovery would refuse the disk.
    pub(crate) fn header_damaged(&mut self, offset: u64) {
        if let Some(begins) = self.log.ordinal(offset).and_then(|ordinal| self.log.beginning(ordinal)) {
            self.header_damaged_in(begins.sequence, offset);
        }
    }

    /// Records a corrupt header at `offset`, in the log segment that begins with the frame `first`.
    pub(crate) fn header_damaged_in(&mut self, first: u64, offset: u64) {
        if self.log.has_frame(first) && self.checkpoint_needs.damaged_frame < Some(first) {
            tracing::warn!(disk = %self.config.disk, offset, "a header of the log is damaged: a checkpoint will take its place");
            self.checkpoint_needs.damaged_frame = Some(first);
        }
    }
}

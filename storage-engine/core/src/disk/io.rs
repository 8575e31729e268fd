//! What a core asks of its driver: effects, and among them the numbered disk operations.

use bytes::Bytes;

use super::ReadPurpose;
use crate::event::{Effect, IoId};
use crate::ring::Ring;

/// Allocates the ids of disk operations.
#[derive(Debug, Default)]
pub(crate) struct IoNumbers {
    last: u64,
}

impl IoNumbers {
    /// The id that was allocated last.
    pub(crate) const fn last(&self) -> IoId {
        IoId(self.last)
    }

    pub(crate) fn next(&mut self) -> IoId {
        self.last += 1;
        IoId(self.last)
    }
}

pub(crate) struct Io {
    effects: Vec<Effect>,
    numbers: IoNumbers,
    /// The reads in flight, by I/O id.
    reads: Ring<ReadPurpose>,
    /// The writes in flight outside the log, with their offsets.
    writes: Vec<(IoId, u64)>,
}

impl Io {
    pub(super) fn new(numbers: IoNumbers) -> Self {
        Self {
            effects: Vec::new(),
            numbers,
            reads: Ring::new(),
            writes: Vec::new(),
        }
    }

    /// Exchanges the list of effects with the driver's, before and after each step.
    pub(crate) const fn swap_effects(&mut self, effects: &mut Vec<Effect>) {
        std::mem::swap(&mut self.effects, effects);
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// The id of the latest disk operation.
    pub(crate) const fn last(&self) -> IoId {
        self.numbers.last()
    }

    /// Allocates an id for a disk operation that the caller emits.
    pub(crate) fn next(&mut self) -> IoId {
        self.numbers.next()
    }

    pub(crate) fn write(&mut self, offset: u64, buffers: Vec<Bytes>) -> IoId {
        let io: IoId = self.numbers.next();
        self.effects.push(Effect::Write { io, offset, buffers });
        self.writes.push((io, offset));
        io
    }

    pub(crate) fn end_write(&mut self, io: IoId) {
        self.writes.retain(|(other, _)| *other != io);
    }

    /// Whether a write outside the log that begins at `offset` is in flight.
    pub(crate) fn is_writing_at(&self, offset: u64) -> bool {
        self.writes.iter().any(|(_, other)| *other == offset)
    }

    pub(super) fn read(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        let io: IoId = self.numbers.next();
        self.reads.insert(io.0, purpose);
        self.effects.push(Effect::Read { io, offset, length });
    }

    /// Removes a completed read and returns its purpose; `None` if it was cancelled.
    pub(crate) fn end_read(&mut self, io: IoId) -> Option<ReadPurpose> {
        self.reads.remove(io.0)
    }

    /// Cancels the reads that `is_kept` rejects, so that their results are ignored.
    pub(crate) fn retain_reads(&mut self, is_kept: impl FnMut(&ReadPurpose) -> bool) {
        self.reads.retain(is_kept);
    }

    pub(super) fn oldest_read(&self) -> Option<IoId> {
        self.reads.first().map(IoId)
    }

    pub(crate) fn reads_in_flight(&self) -> usize {
        self.reads.len()
    }
}

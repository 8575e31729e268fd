//! The locations of the last durable checkpoint's table and directory, for scrubbing, and whether another checkpoint is
//! required.

use cairn_format::anchor::LogBeginning;
use cairn_format::directory::{Directory, DirectoryChunk};
use cairn_format::table::Table;

use super::head::ChunkPlace;
use crate::log::recovery::LogStart;

/// Where a checkpoint tells recovery to look for the log.
pub(crate) struct LogOrigin {
    begins: LogBeginning,
    /// [`Table::free`] and [`Table::freed`].
    free: Vec<(u32, u32)>,
    freed: Vec<(u32, u32)>,
    durable_upto: u64,
}

impl LogOrigin {
    pub(crate) fn new(begins: LogBeginning, table: &Table) -> Self {
        Self {
            begins,
            free: table.free.clone(),
            freed: table.freed.clone(),
            durable_upto: table.durable_upto(),
        }
    }

    /// The starting point for recovery on a disk with `segment_count` segments.
    pub(crate) fn start(&self, segment_count: u32) -> LogStart {
        let segments = |(first, count): &(u32, u32)| *first..first.saturating_add(*count).min(segment_count);
        LogStart {
            begins: Some(self.begins),
            free: Some(self.free.iter().flat_map(segments).collect()),
            freed: self.freed.iter().flat_map(segments).collect(),
            durable_upto: self.durable_upto,
            skipped: Vec::new(),
        }
    }
}

/// The chunks of the last durable checkpoint that recovery would read.
#[derive(Default)]
pub(crate) struct CheckpointChunks {
    /// Each chunk with the generation of the checkpoint that wrote it, in ascending order.
    chunks: Vec<(u64, ChunkPlace)>,
    /// `None` before the first checkpoint.
    origin: Option<LogOrigin>,
    /// A chunk or an anchor is corrupt, and no checkpoint has begun since that was found.
    is_damaged: bool,
    /// The generations of the last durable checkpoint, of the last one that began, and of the requested one.
    durable: u64,
    begun: u64,
    awaited: u64,
}

impl CheckpointChunks {
    pub(crate) const fn generation(&self) -> u64 {
        self.durable
    }

    /// Requests a checkpoint that begins after this call, so that it stores the current state.
    pub(crate) const fn request(&mut self) {
        self.awaited = self.begun + 1;
    }

    /// Requests a checkpoint because a chunk of the last one, or an anchor, is corrupt. The new one reuses no chunk,
    /// and writes both anchors.
    pub(crate) const fn replace(&mut self) {
        self.is_damaged = true;
        self.request();
    }

    pub(crate) const fn is_requested(&self) -> bool {
        self.awaited > self.begun
    }

    pub(crate) const fn begin(&mut self, generation: u64) {
        (self.begun, self.is_damaged) = (generation, false);
    }

    /// The generation that meets all requests so far, and that includes any checkpoint in progress.
    pub(crate) fn owed(&self) -> u64 {
        self.awaited.max(self.begun)
    }

    pub(crate) const fn is_writing(&self) -> bool {
        self.begun > self.durable
    }

    /// Records a checkpoint that has become durable, or that recovery has loaded.
    pub(crate) fn set(
        &mut self,
        generation: u64,
        table: &[ChunkPlace],
        directory: Option<&Directory>,
        origin: Option<LogOrigin>,
    ) {
        (self.durable, self.begun, self.origin) = (generation, generation, origin);
        let listed = directory.iter().flat_map(|directory| &directory.chunks);
        let listed = listed.map(
            |&DirectoryChunk {
                 generation,
                 block,
                 blocks,
                 ..
             }| (generation, ChunkPlace { block, blocks }),
        );
        self.chunks = listed.chain(table.iter().map(|place| (generation, *place))).collect();
        self.chunks.sort_unstable();
    }

    pub(crate) fn chunks(&self) -> &[(u64, ChunkPlace)] {
        &self.chunks
    }

    /// Where recovery would look for the log, on a disk with this many segments.
    pub(crate) fn log_start(&self, segment_count: u32) -> Option<LogStart> {
        self.origin.as_ref().map(|origin| origin.start(segment_count))
    }

    pub(crate) const fn is_damaged(&self) -> bool {
        self.is_damaged
    }
}

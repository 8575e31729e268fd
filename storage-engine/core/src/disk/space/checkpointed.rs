//! Where the table and the directory of the last durable checkpoint are, so that they can be scrubbed, and whether another one is owed.

use cairn_format::anchor::LogBeginning;
use cairn_format::directory::{Directory, DirectoryChunk};
use cairn_format::table::Table;

use super::head::ChunkPlace;
use crate::log::recovery::LogStart;

/// Where a checkpoint has a start look for the log.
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

    /// On a disk with so many segments.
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

/// What a start would read of the last durable checkpoint.
#[derive(Default)]
pub(crate) struct CheckpointChunks {
    /// Each with the generation of the checkpoint that wrote it, in ascending order.
    chunks: Vec<(u64, ChunkPlace)>,
    /// `None` before the first checkpoint.
    origin: Option<LogOrigin>,
    /// One is damaged, and no checkpoint has begun since.
    is_damaged: bool,
    /// The generation of the last durable checkpoint, of the last one that began, and of the one that somebody waits for.
    durable: u64,
    begun: u64,
    awaited: u64,
}

impl CheckpointChunks {
    pub(crate) const fn generation(&self) -> u64 {
        self.durable
    }

    /// A checkpoint must store the state as it is now.
    pub(crate) const fn request(&mut self) {
        self.awaited = self.begun + 1;
    }

    /// A part of the last checkpoint, or an anchor, is corrupt. The next one refers to none of its chunks, and writes both anchors.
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

    /// A checkpoint is durable, or was loaded.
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

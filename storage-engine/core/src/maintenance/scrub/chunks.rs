//! Scrubs the table and the directory of the last checkpoint. Recovery must read all their chunks, and refuses the disk
//! otherwise.
//!
//! A running core has their content in memory. So corruption costs only a checkpoint that lists all
//! leaves, and refers to no older chunk.

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::chunk;

use crate::disk::DiskContext;
use crate::disk::space::head::ChunkPlace;
use crate::event::{DiskFault, ReadRange};

pub(super) struct ChunkScrub {
    /// The chunks that existed when the round began and are not read yet. They are read from the end.
    unread: Vec<(u64, ChunkPlace)>,
}

impl ChunkScrub {
    pub(super) fn new(context: &DiskContext) -> Self {
        Self {
            unread: context.checkpointed.chunks().to_vec(),
        }
    }

    /// What to read next; `None` when all was read. Chunks that are not needed any more are passed over.
    pub(super) fn next(&mut self, context: &DiskContext) -> Option<ReadRange> {
        let is_gone = |own: &mut (u64, ChunkPlace)| context.checkpointed.chunks().binary_search(own).is_err();
        while self.unread.pop_if(is_gone).is_some() {}
        let (_, ChunkPlace { block, blocks }) = *self.unread.last()?;
        Some(ReadRange {
            offset: block * BLOCK_BYTES,
            length: blocks * BLOCK_SIZE,
        })
    }

    /// Returns whether the chunk is corrupt.
    pub(super) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) -> bool {
        let Some((generation, ChunkPlace { block, .. })) = self.unread.pop() else {
            return false;
        };
        let found = result.as_ref().ok().and_then(|bytes| chunk::decode(bytes).ok());
        let own = (context.config.disk, block, generation);
        let is_corrupt: bool = found.is_none_or(|(info, _)| (info.disk, info.block, info.generation) != own);
        if is_corrupt {
            tracing::warn!(disk = %context.config.disk, offset = block * BLOCK_BYTES, "the last checkpoint is corrupt: writing a new one");
            context.checkpointed.replace();
        }
        is_corrupt
    }
}

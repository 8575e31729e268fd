//! Scrubs the two anchors. Recovery needs the newer one, and cannot rely on the older one alone.
//!
//! An anchor may be rewritten while it is read, so a flaw counts only if a second reading finds it too.

use bytes::Bytes;
use cairn_api::units::BLOCK_SIZE;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};

use crate::disk::DiskContext;
use crate::event::{DiskFault, ReadRange};
use crate::mutation::mutated;

#[derive(Default)]
pub(super) struct AnchorScrub {
    /// The index of the next anchor location to read.
    next: usize,
    /// The generation of the last durable checkpoint when the read began.
    generation: u64,
    is_rereading: bool,
}

impl AnchorScrub {
    /// What to read next; `None` when all was read.
    pub(super) fn next(&mut self, context: &DiskContext) -> Option<ReadRange> {
        self.generation = context.checkpointed.generation();
        let offset: Option<&u64> = ANCHOR_OFFSETS.get(self.next);
        let offset: u64 = *offset.filter(|_| !mutated!(context.seeded, ScrubSkipsAnchors))?;
        Some(ReadRange {
            offset,
            length: BLOCK_SIZE,
        })
    }

    /// Returns whether an anchor is corrupt.
    pub(super) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) -> bool {
        let offset: u64 = ANCHOR_OFFSETS[self.next];
        let newer = Anchor {
            generation: self.generation,
            ..Anchor::formatted(context.config.disk)
        };
        let generation_min: u64 = self.generation.saturating_sub((offset != newer.offset()).into());
        let found: Option<Anchor> = result.as_ref().ok().and_then(|bytes| Anchor::decode(bytes).ok());
        let is_intact: bool = found.is_some_and(|own| own.disk == newer.disk && own.generation >= generation_min);
        self.is_rereading = !is_intact && !self.is_rereading;
        if self.is_rereading {
            return false;
        }
        self.next += 1;
        if !is_intact {
            tracing::warn!(disk = %context.config.disk, offset, "an anchor is corrupt: writing a new checkpoint");
            context.checkpointed.replace();
        }
        !is_intact
    }
}

//! Admission control for zeros and trims. They have no payload, but can grow a block map without bound: allocated zeros have leaves,
//! and so has a trim where it hides a clone's base.
//!
//! While the disk's maps stay within their allowance, this costs nothing (`disk::space::ledger`). Beyond it, such an entry is growth
//! like a write to new blocks, and needs the free segments by which it enlarges the next checkpoint.
//!
//! A long one also takes time to apply, and may be acknowledged before that. So a leader admits only a short backlog of them.

use std::ops::Range;

use cairn_format::entry::EntryHeader;
use cairn_format::peer::GatewayResult;

use super::super::Group;
use crate::disk::DiskContext;
use crate::disk::space::ledger::INDEX_CHARGE;
use crate::map::{IndexSize, LEAF_SLOTS};
use crate::pace::trims::LONG_TRIM_BLOCKS;

/// The leaves that admitted trims may still have to empty: 2 GiB of data, which take 50 ms.
const BACKLOG_LEAVES_MAX: usize = 1024;

/// What the zeros that a leader has admitted may still add to its map.
#[derive(Debug, Default)]
pub(super) struct Unapplied {
    bytes: u64,
    /// The last of their entries.
    index: u64,
    /// The leaves that long ones cover, and the last of those entries.
    leaves: usize,
    long_index: u64,
}

impl Group {
    /// The bytes that an entry without payload adds to the map at most.
    pub(super) fn index_growth(&self, header: &EntryHeader) -> u64 {
        let EntryHeader::Zero {
            lba, blocks, allocate, ..
        } = *header
        else {
            return 0;
        };
        let marked: Range<u64> = if allocate { 0..u64::MAX } else { self.map.base_range() };
        let (start, end): (u64, u64) = (lba.0.max(marked.start), lba.0.saturating_add(blocks).min(marked.end));
        if start >= end {
            return 0;
        }
        (end.div_ceil(LEAF_SLOTS) - start / LEAF_SLOTS) * IndexSize::ZERO_LEAF_BYTES
    }

    /// The answer to zeros or a trim that cannot be admitted now. With `None`, the entry is to be proposed next.
    pub(in crate::group) fn refuse_zeros(
        &mut self,
        context: &mut DiskContext,
        header: &EntryHeader,
    ) -> Option<GatewayResult> {
        let EntryHeader::Zero {
            lba,
            blocks: blocks @ LONG_TRIM_BLOCKS..,
            ..
        } = *header
        else {
            return self.refuse_map_growth(context, header);
        };
        let backlog: usize =
            self.admission.zeros.leaves * usize::from(self.applied.index() < self.admission.zeros.long_index);
        if backlog >= BACKLOG_LEAVES_MAX {
            return Some(GatewayResult::Retry);
        }
        let refusal: Option<GatewayResult> = self.refuse_map_growth(context, header);
        if refusal.is_none() {
            self.admission.zeros.leaves =
                backlog + self.map.head_leaves_in(&(lba.0..lba.0 + blocks), BACKLOG_LEAVES_MAX);
            self.admission.zeros.long_index = self.last_proposed().index.get() + 1;
        }
        refusal
    }

    fn refuse_map_growth(&mut self, context: &mut DiskContext, header: &EntryHeader) -> Option<GatewayResult> {
        let own: u64 = Some(self.index_growth(header)).filter(|bytes| *bytes > 0)?;
        let earlier: u64 = if self.applied.index() < self.admission.zeros.index {
            self.admission.zeros.bytes
        } else {
            0
        };
        let blocks: u64 = context.charge_for(earlier + own);
        if blocks > 0 {
            // One at a time, so that each is charged against the map as it then is.
            if earlier > 0 {
                return Some(GatewayResult::Retry);
            }
            if !self.all_have(context, |room| room.room_blocks >= blocks)
                && self.freed_by(context, header).is_none_or(|freed| freed < blocks)
            {
                return Some(self.refuse_growth(context, blocks));
            }
            if let Some(refusal) = self.refuse_for_segments(context, blocks.div_ceil(INDEX_CHARGE)) {
                return Some(refusal);
            }
        }
        self.admission.zeros = Unapplied {
            bytes: earlier + own,
            index: self.last_proposed().index.get() + 1,
            ..self.admission.zeros
        };
        None
    }
}

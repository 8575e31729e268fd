//! A replica's handling of lost blocks: it lists the placeholders that it stores for them, and supplies intact copies
//! to repair them (`docs/internals/repair.md`).

use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::{BLOCK_SIZE, Lba};
use cairn_format::checksum::crc32c;
use cairn_format::entry::EntryHeader;
use cairn_format::lost::{may_have_placeholder, placeholders};
use cairn_format::portion::{Portion, RowContent};

use super::moving::StoredBlocks;
use crate::disk::DiskContext;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::event::{GroupSpec, Supplied};
use crate::map::{LocatedBlock, Missing, Slot};
use crate::mutation::mutated;

/// Whether a replica is only kept as a donor of blocks for repairs.
#[derive(Default)]
pub(super) struct Donor {
    /// The replica has left its group, and only supplies blocks for repairs.
    is_fenced: bool,
}

impl Donor {
    pub(super) const fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    pub(super) const fn lift_fence(&mut self) {
        self.is_fenced = false;
    }

    /// Fences the replica. Returns `false` if it already was.
    pub(super) const fn fence(&mut self) -> bool {
        !std::mem::replace(&mut self.is_fenced, true)
    }
}

/// Adds the placeholders in a received part of a state transfer to the disk's list of lost blocks.
pub(super) fn note_received(context: &mut DiskContext, group: GroupId, portion: &Portion, data: &Bytes) {
    if !may_have_placeholder(data) || mutated!(context.seeded, PlaceholderNotListed) {
        return;
    }
    let mut rest: &[u8] = data;
    for row in &portion.rows {
        if let RowContent::Data(crcs) = &row.content {
            for offset in placeholders(rest, crcs.iter().copied()) {
                let lba: u64 = row.lba.0 + offset;
                context.lost.insert(group, lba, row.birth.get(), LogIndex(0));
            }
            rest = &rest[crcs.len() * BLOCK_SIZE as usize..];
        }
    }
}

/// Adds the placeholders in an entry's payload to the disk's list of lost blocks.
#[cold]
pub(super) fn note_placeholders(
    context: &mut DiskContext,
    group: GroupId,
    index: LogIndex,
    header: &Bytes,
    payload: &Bytes,
) {
    let (first, birth, crcs): (u64, u64, Vec<u32>) = match EntryHeader::decode(header) {
        Ok(EntryHeader::Write { lba, block_crcs, .. }) => (lba.0, index.get(), block_crcs),
        Ok(EntryHeader::Fill { lba, skip, block_crcs }) => (lba.0 + skip, 0, block_crcs),
        _ => return,
    };
    for offset in placeholders(payload, crcs.into_iter()) {
        if !mutated!(context.seeded, PlaceholderNotListed) {
            context.lost.insert(group, first + offset, birth, index);
        }
    }
}

/// Whether a lost block is replicated as a placeholder. Not in the meta group, where a partial command is useless.
pub(super) fn copies_placeholders(context: &DiskContext, spec: &GroupSpec) -> bool {
    !spec.is_external() && !mutated!(context.seeded, LossStopsCopies)
}

impl StoredBlocks<'_> {
    /// Reads other local versions of lost blocks that have the same checksum, to repair this volume or a clone of it. A
    /// revert or a flattening that met a read error may have left the snapshot's block intact.
    pub(super) fn read_twins(
        &self,
        context: &mut DiskContext,
        lost: &Loss,
        find_lost: impl Fn(&mut DiskContext, &Loss, Consumer),
    ) {
        for (offset, wanted) in (0..).zip(&lost.crcs) {
            let (lba, own): (u64, u64) = (lost.at + offset, lost.block + offset);
            let twin = |slot: Slot| match slot {
                Slot::Data { block, crc } if crc == *wanted && block.0 != own => Some(block.0),
                _ => None,
            };
            let is_intact = |block: &u64| !context.repairs.is_corrupt(*block);
            if let Ok(Some(block)) = self
                .map
                .look(|map| map.slots_at(Lba(lba)).filter_map(twin).find(is_intact))
            {
                let (crcs, data): (Vec<u32>, Option<Bytes>) = (vec![*wanted], None);
                find_lost(
                    context,
                    &Loss {
                        group: self.spec.group,
                        at: lba,
                        block,
                        crcs,
                        data,
                        ..*lost
                    },
                    Consumer::Twin { of: lost.group, lba },
                );
            }
        }
    }

    /// Repairs a lost block from another local version. If a map leaf was evicted meanwhile, a later retry does.
    pub(super) fn twin_read(&self, context: &mut DiskContext, lba: u64, outcome: &RepairOutcome) {
        if let RepairOutcome::Found(blocks) = outcome {
            let piece = |data: &Bytes| Supplied {
                blocks: lba..lba + 1,
                data: data.clone(),
            };
            _ = self.supply_lost(context, &Vec::from_iter(blocks.iter().map(piece)));
        }
    }

    /// Repairs the lost blocks whose checksums match the supplied data, and returns their number.
    pub(crate) fn supply_lost(&self, context: &mut DiskContext, pieces: &[Supplied]) -> Result<usize, Missing> {
        let group: GroupId = self.spec.group;
        let matching: Vec<(LocatedBlock, Bytes)> = self.map.look(|map| {
            let mut matching: Vec<(LocatedBlock, Bytes)> = Vec::new();
            for piece in pieces {
                for (lba, data) in piece
                    .blocks
                    .clone()
                    .zip(piece.data.as_chunks::<{ BLOCK_SIZE as usize }>().0)
                {
                    let address: Range<u64> = lba..lba + 1;
                    let births = context.lost.births_at(group, lba);
                    let versions = births.flat_map(|birth| map.born_at(&address, birth));
                    let fitting = versions.filter(|(_, lost)| lost.crc == crc32c(data));
                    matching.extend(fitting.map(|(_, lost)| (lost, piece.data.slice_ref(data))));
                }
            }
            matching
        })?;
        for (lost, data) in &matching {
            context.supply(group, lost.lba.0, lost.block.0, lost.crc, data);
        }
        Ok(matching.len())
    }
}

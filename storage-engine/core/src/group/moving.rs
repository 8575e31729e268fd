//! Block relocation for one replica: finds its live blocks in a segment, and records their new locations.

use std::ops::Range;

use cairn_api::ids::{GroupId, LogIndex, Term};
use cairn_api::units::Lba;
use cairn_format::entry::BlockCrcs;
use cairn_format::peer::RepairSource;

use super::Group;
use super::storage::LogEntry;
use crate::map::{DiskBlock, LEAF_SLOTS, LeafId, MapRun, Missing, Slot};

/// Leaves that a search looks at in one turn.
const SEARCH_LEAVES: usize = 256;

/// Live blocks on their way that must stay together: one of a volume, all of an entry's payload for the meta group.
pub(crate) struct Moving {
    pub(crate) group: GroupId,
    /// The volume's block, or the entry's index.
    pub(crate) lba: u64,
    /// The disk's block of the first.
    pub(crate) from: u64,
    pub(crate) crcs: Vec<u32>,
}

impl Moving {
    pub(crate) fn blocks(&self) -> u64 {
        self.crcs.len() as u64
    }
}

impl Group {
    /// Which of the disk's blocks from `first` on, written for the blocks from `lba` on (for the meta group: as the payload of
    /// the entry of that index), are alive; the leaves that must be here to know, if some are evicted.
    pub(crate) fn live_among(&self, lba: u64, first: u64, count: u64) -> Result<Vec<Moving>, Missing> {
        let mut found = Vec::new();
        if self.is_external() {
            self.kept_at(lba, first, &mut |moving| found.push(moving));
            return Ok(found);
        }
        self.map
            .look(|_| self.named_among(lba, first, count, &mut |moving| found.push(moving)))?;
        Ok(found)
    }

    fn named_among(&self, lba: u64, first: u64, count: u64, found: &mut impl FnMut(Moving)) {
        for at in 0..count {
            let (lba, from) = (lba + at, first + at);
            if lba >= self.map.extent_blocks() {
                return;
            }
            let named = self.map.slots_at(Lba(lba)).find_map(|slot| match slot {
                Slot::Data { block, crc } if block.0 == from => Some(crc),
                _ => None,
            });
            if let Some(crc) = named {
                found(Moving {
                    group: self.spec.group,
                    lba,
                    from,
                    crcs: vec![crc],
                });
            }
        }
    }

    /// The data of the volume as it is in a range of its blocks, in its order; the leaves that must be here to know, if some are evicted.
    pub(crate) fn data_in(&self, range: Range<u64>) -> Result<Vec<Moving>, Missing> {
        let range = range.start..range.end.min(self.map.size_blocks());
        if self.is_external() || range.is_empty() {
            return Ok(Vec::new());
        }
        self.map.look(|map| {
            let runs = map.now().runs(Lba(range.start), range.end - range.start);
            let mut found = Vec::new();
            for run in runs {
                if let MapRun::Data { lba, block, crcs, .. } = run {
                    found.extend(self.moving(block.0, lba.0, &crcs));
                }
            }
            found
        })
    }

    /// Blocks that follow each other in the volume and on the disk, each by itself.
    fn moving(&self, from: u64, lba: u64, crcs: &[u32]) -> impl Iterator<Item = Moving> {
        let group = self.spec.group;
        let places = (from..).zip(lba..).zip(crcs);
        places.map(move |((from, lba), crc)| Moving {
            group,
            lba,
            from,
            crcs: vec![*crc],
        })
    }

    /// Payloads in a range of the disk of kept entries.
    pub(crate) fn kept_in(&self, range: &Range<u64>, found: &mut impl FnMut(Moving)) {
        for index in self.node.store().truncated() + 1..=self.counted_to {
            let place = self.node.store().get(index).and_then(|entry| entry.location);
            if let Some(location) = place.filter(|location| range.contains(&location.payload_block)) {
                self.kept_at(index, location.payload_block, found);
            }
        }
    }

    /// The live blocks in a range of the disk that some leaves name, from one on; where to go on, or the leaves that must be here first.
    pub(crate) fn live_in(
        &self,
        range: &Range<u64>,
        from: LeafId,
        found: &mut impl FnMut(Moving),
    ) -> Result<Option<LeafId>, Missing> {
        let mut next = self.map.leaf_from(from);
        for looked in 0..SEARCH_LEAVES {
            let Some(leaf) = next else { return Ok(None) };
            if self.map.evicted(leaf).is_some() {
                let missing = || self.map.evicted_from(leaf, SEARCH_LEAVES);
                return if looked == 0 { Err(missing()) } else { Ok(next) };
            }
            let lba = Lba(leaf.number * LEAF_SLOTS);
            for run in self.map.runs_of(leaf.owner, lba, LEAF_SLOTS) {
                let MapRun::Data { lba, block, crcs, .. } = run else {
                    continue;
                };
                let moving = self.moving(block.0, lba.0, &crcs);
                moving
                    .filter(|moving| range.contains(&moving.from))
                    .for_each(&mut *found);
            }
            next = self.map.leaf_from(leaf.next());
        }
        Ok(next)
    }

    fn kept_at(&self, index: u64, first: u64, found: &mut impl FnMut(Moving)) {
        let entry = self.node.store().get(index);
        let is_there = |entry: &&LogEntry| entry.location.is_some_and(|location| location.payload_block == first);
        let Some(entry) = entry.filter(is_there).filter(|_| index <= self.counted_to) else {
            return;
        };
        if let Ok(crcs) = BlockCrcs::of_header(&entry.header)
            && crcs.count() > 0
        {
            found(Moving {
                group: self.spec.group,
                lba: index,
                from: first,
                crcs: crcs.iter().collect(),
            });
        }
    }

    /// The block, or the entry's payload, was copied from `old` to `new`. Says whether anything named the old place; or the leaves that
    /// must be here first.
    pub(crate) fn relocate(&mut self, lba: u64, old: u64, new: u64) -> Result<bool, Missing> {
        if self.is_external() {
            let is_moved = self.node.mut_store().relocate(lba, old, new);
            if is_moved {
                let outboxes = self.outboxes.values_mut();
                outboxes.for_each(|outbox| outbox.relocate(lba, old, new));
            }
            return Ok(is_moved);
        }
        if lba >= self.map.extent_blocks() {
            return Ok(false);
        }
        self.map.relocate(Lba(lba), DiskBlock(old), DiskBlock(new))
    }

    /// Where peers find the block, or the payload of the entry.
    pub(crate) fn source_of(&self, lba: u64) -> Option<RepairSource> {
        if !self.is_external() {
            return Some(RepairSource::Volume);
        }
        let entry = self.node.store().get(lba)?;
        Some(RepairSource::Entry {
            index: LogIndex(lba),
            term: Term(entry.term),
        })
    }
}

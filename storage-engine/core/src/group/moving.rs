//! Block relocation for one replica: finds its live blocks in a segment, and records their new locations.

use std::ops::Range;

use cairn_api::ids::{GroupId, LogIndex, Term};
use cairn_api::units::Lba;
use cairn_format::entry::BlockCrcs;
use cairn_format::moved::Stamp;
use cairn_format::peer::RepairSource;

use super::storage::{GroupLog, LogEntry};
use crate::disk::space::live::LiveBlocks;
use crate::event::GroupSpec;
use crate::map::{BlockMap, Content, DiskBlock, LEAF_SLOTS, LeafId, Missing, Piece};

/// The most map leaves that a search for a segment's live blocks scans in one step.
const SEARCH_LEAVES: usize = 256;

/// Live blocks that garbage collection relocates as a unit: one block of a volume, or a meta group entry's payload.
pub(crate) struct Moving {
    pub(crate) group: GroupId,
    /// The block's address in the volume, or in the meta group the entry's index.
    pub(crate) lba: u64,
    /// The disk block at which the data starts before it is moved.
    pub(crate) from: u64,
    pub(crate) crcs: Vec<u32>,
    /// The index of the log entry that wrote the data.
    pub(crate) birth: u64,
    /// Whether the data is lost, so that a placeholder is written instead.
    pub(crate) is_lost: bool,
    /// Whether the replica's map has confirmed the data as live, and not only the header of its frame or chunk.
    pub(crate) is_from_map: bool,
}

/// A block of a segment, as its frame or chunk describes it. Of the meta group, only the first block of an entry's payload matters.
#[derive(Clone, Copy)]
pub(crate) struct Named {
    pub(crate) group: GroupId,
    /// The block's address in the volume, or in the meta group the entry's index.
    pub(crate) lba: u64,
    pub(crate) block: u64,
    pub(crate) stamp: Option<Stamp>,
}

/// What is known about a block's liveness without loading its map leaves.
enum Known {
    Garbage,
    /// The block counts as live, though an unmerged patch may have replaced it (`map::patch`).
    Counted(Stamp),
}

impl Moving {
    pub(crate) fn blocks(&self) -> u64 {
        self.crcs.len() as u64
    }

    pub(crate) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.crcs.iter().map(|&crc| Stamp { birth: self.birth, crc })
    }

    pub(crate) fn named(&self) -> Named {
        Named {
            group: self.group,
            lba: self.lba,
            block: self.from,
            stamp: self.stamps().next(),
        }
    }
}

impl Named {
    fn known(&self, live: Option<&LiveBlocks>) -> Option<Known> {
        if live?.is_counted(self.group, self.lba, self.block)? {
            self.stamp.map(Known::Counted)
        } else {
            Some(Known::Garbage)
        }
    }

    /// Whether [`StoredBlocks::if_live`] needs the map leaves of this block's address in memory.
    pub(crate) fn needs_leaves(&self, live: Option<&LiveBlocks>) -> bool {
        self.known(live).is_none()
    }

    /// Points the map to the block's copy at `new`. Returns whether anything referred to the old location. The error
    /// lists the map leaves to load first.
    pub(super) fn relocate(&self, map: &mut BlockMap, new: u64, live: Option<&LiveBlocks>) -> Result<bool, Missing> {
        let (lba, old, new): (Lba, DiskBlock, DiskBlock) = (Lba(self.lba), DiskBlock(self.block), DiskBlock(new));
        match self.known(live) {
            Some(Known::Garbage) => Ok(false),
            Some(Known::Counted(stamp)) if map.relocate_blindly(lba, old, new, stamp) => Ok(true),
            Some(Known::Counted(_)) | None => map.relocate(lba, old, new),
        }
    }
}

/// The blocks that a replica has on its disk: those of its map, or the payloads of the entries that the meta group keeps.
pub(crate) struct StoredBlocks<'a> {
    pub(super) spec: &'a GroupSpec,
    pub(super) map: &'a BlockMap,
    pub(super) log: &'a GroupLog,
    /// The last meta group entry whose payload counts as live blocks in the segments' accounting.
    pub(super) counted_to: u64,
}

impl StoredBlocks<'_> {
    /// The block to relocate, if it is or may be live. The error lists the evicted map leaves needed to decide.
    pub(crate) fn if_live(&self, named: &Named, live: Option<&mut LiveBlocks>) -> Result<Option<Moving>, Missing> {
        let Named { group, lba, block, .. } = *named;
        if self.spec.is_external() {
            return Ok(self.kept_at(lba, block));
        }
        let known: Option<Known> = named.known(live.as_deref());
        let stamp: Option<Stamp> = match known {
            Some(Known::Garbage) => None,
            Some(Known::Counted(stamp)) => Some(stamp),
            None => {
                let found: Option<Stamp> = self.map.look(|map| map.stamp_of(Lba(lba), DiskBlock(block)))?;
                live.into_iter().for_each(|live| live.survey(group, self.map, lba));
                found
            }
        };
        Ok(stamp.map(|Stamp { birth, crc }| Moving {
            group,
            lba,
            from: block,
            crcs: vec![crc],
            is_from_map: known.is_none(),
            is_lost: false,
            birth,
        }))
    }

    /// The live volume's data blocks in an address range, in order. The error lists the map leaves to load first.
    pub(crate) fn data_in(&self, range: Range<u64>) -> Result<Vec<Moving>, Missing> {
        let range = range.start..range.end.min(self.map.size_blocks());
        if self.spec.is_external() || range.is_empty() {
            return Ok(Vec::new());
        }
        self.map.look(|map| {
            map.now()
                .pieces(range)
                .flat_map(|(lba, piece)| self.moving(lba, piece))
                .collect()
        })
    }

    /// Splits an extent of the map that starts at `lba` into single blocks to relocate.
    fn moving(&self, lba: u64, piece: Piece<'_>) -> impl Iterator<Item = Moving> {
        let (group, birth): (GroupId, u64) = (self.spec.group, piece.birth);
        let (first, crcs): (u64, &[u32]) = match piece.content {
            Content::Data { block, crcs } => (block.0, crcs),
            Content::Zero | Content::Trimmed | Content::Hole => (0, &[]),
        };
        (first..).zip(lba..).zip(crcs).map(move |((from, lba), crc)| Moving {
            group,
            lba,
            from,
            crcs: vec![*crc],
            is_from_map: true,
            is_lost: false,
            birth,
        })
    }

    /// Calls `found` for each retained meta group entry whose payload lies in this range of the disk.
    pub(crate) fn kept_in(&self, range: &Range<u64>, found: &mut impl FnMut(Moving)) {
        for index in self.log.truncated() + 1..=self.counted_to {
            let place = self.log.get(index).and_then(|entry| entry.location);
            if let Some(location) = place.filter(|location| range.contains(&location.payload_block)) {
                self.kept_at(index, location.payload_block)
                    .into_iter()
                    .for_each(&mut *found);
            }
        }
    }

    /// Scans some map leaves, starting at `from`, for live blocks in a range of the disk. Returns the leaf to continue
    /// at. The error lists the evicted leaves to load first.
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
            let is_inside =
                |piece: &Piece<'_>| matches!(piece.content, Content::Data { block, .. } if range.contains(&block.0));
            for piece in self.map.pieces_of(leaf).filter(is_inside) {
                self.moving(leaf.number * LEAF_SLOTS + piece.start as u64, piece)
                    .for_each(&mut *found);
            }
            next = self.map.leaf_from(leaf.next());
        }
        Ok(next)
    }

    fn kept_at(&self, index: u64, first: u64) -> Option<Moving> {
        let is_there = |entry: &&LogEntry| entry.location.is_some_and(|location| location.payload_block == first);
        let entry: &LogEntry = self
            .log
            .get(index)
            .filter(is_there)
            .filter(|_| index <= self.counted_to)?;
        let crcs: Vec<u32> = BlockCrcs::of_header(&entry.header).ok()?.iter().collect();
        (!crcs.is_empty()).then_some(Moving {
            group: self.spec.group,
            lba: index,
            from: first,
            crcs,
            birth: index,
            is_from_map: true,
            is_lost: false,
        })
    }

    /// How to ask peers for a copy of this block, or in the meta group of this entry's payload.
    pub(crate) fn source_of(&self, lba: u64) -> Option<RepairSource> {
        if !self.spec.is_external() {
            return Some(RepairSource::Volume);
        }
        let entry = self.log.get(lba)?;
        Some(RepairSource::Entry {
            index: LogIndex(lba),
            term: Term(entry.term),
        })
    }
}

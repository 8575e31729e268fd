//! Reconstructs a replica's block map at one point in time, one leaf at a time.
//!
//! 1. The replica's state gives the slots as of its index, or as of an older snapshot. They are in the checkpoint's
//!    pages or in the portions of a state transfer. A snapshot is read by rule 3 of the core's `map` module: the first
//!    slot in its delta, the newer deltas and the head, if that slot was born by then.
//! 2. The log's writes and trims up to that time replace slots.
//! 3. Blocks that flattening has copied fill the slots that are still empty, even if they were copied later: they are
//!    the base's blocks, which were visible there all along.
//!
//! A slot whose page is unreadable is lost unless a later entry replaces it. It is never mistaken for a hole.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use cairn_core::map::LEAF_SLOTS;
use cairn_format::entry::EntryHeader;
use cairn_format::frame::{Frame, FrameRecord};
use cairn_format::listing::StoredLeaf;
use cairn_format::page::{LeafPage, PageSlots};
use cairn_format::portion::{Portion, RowContent};

use crate::checkpoint::Leaf;
use crate::frames::payload_block;
use crate::history::History;
use crate::region::Region;
use crate::replica::{Entry, PortionPlace, Replica};
use crate::source::BLOCK;

/// The snapshot index that means the live volume.
pub(crate) const NOW: u64 = u64::MAX;

/// An entry that covers more leaves than this, such as the trim of a whole volume, is not listed under each of them.
const LISTED_LEAVES_MAX: u64 = 16;

/// Why blocks cannot be exported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// The device returns an error.
    Unreadable,
    /// The blocks fail their checksums.
    Corrupt,
    /// The part of the block map that locates the blocks is corrupt.
    Map,
    /// The blocks are in the clone's source snapshot, which this disk does not have.
    Base,
    /// The blocks are still in the backup that the volume is being restored from.
    Backup,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreadable => "the disk cannot read them",
            Self::Corrupt => "they fail their checksums",
            Self::Map => "their page of the block map is damaged",
            Self::Base => "they are in the clone's source snapshot, which is not on this disk",
            Self::Backup => "they were not restored from the backup yet",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Slot {
    /// Reads as zeros, or as the base of a clone.
    Hole,
    Zeros,
    Data {
        block: u64,
        crc: u32,
    },
    Lost(Loss),
}

/// One leaf of the live map or of a snapshot's delta: by block address, the Raft index of the write and the slot.
type Slots = BTreeMap<u64, (u64, Slot)>;

/// All versions of one leaf, by snapshot index ([`NOW`] for the live volume); `None` for a version that is lost.
type Owners = BTreeMap<u64, Option<Slots>>;

/// One replica's block map at one point in time, without the blocks of its clone source.
pub(crate) struct Layer<'a> {
    region: &'a Region<'a>,
    pub(crate) replica: &'a Replica,
    pub(crate) history: History,
    /// The index of the snapshot, or [`NOW`].
    pub(crate) at: u64,
    pub(crate) size_blocks: u64,
    pub(crate) is_directory_damaged: bool,
    /// The locations of the checkpointed pages, sorted by leaf; `None` if the table cannot be read.
    pages: Option<Vec<Leaf>>,
    /// Indices into the history's changes, by the leaf that they touch. Changes that cover many leaves are in `wide`
    /// instead.
    listed: BTreeMap<u64, Vec<usize>>,
    wide: Vec<usize>,
}

const fn owner_of(snapshot_index: u64) -> u64 {
    if snapshot_index == 0 { NOW } else { snapshot_index }
}

/// The addresses that an entry writes within `leaf`, each with the disk location of its data.
fn payload_of(header: &EntryHeader, entry: &Entry, leaf: u64) -> impl Iterator<Item = (u64, Slot)> {
    let first: u64 = match header {
        EntryHeader::Write { lba, .. } => lba.0,
        EntryHeader::Fill { lba, skip, .. } => lba.0 + skip,
        _ => 0,
    };
    let slots = (entry.payload_block..)
        .zip(header.block_crcs())
        .map(|(block, crc)| Slot::Data { block, crc: *crc });
    (first..).zip(slots).filter(move |(lba, _)| lba / LEAF_SLOTS == leaf)
}

impl<'a> Layer<'a> {
    pub(crate) fn new(
        region: &'a Region<'a>,
        replica: &'a Replica,
        history: History,
        at: u64,
        size_blocks: u64,
    ) -> Self {
        let (mut listed, mut wide): (BTreeMap<u64, Vec<usize>>, Vec<usize>) = Default::default();
        for (place, (_, blocks)) in history.changes.iter().enumerate() {
            let leaves: Range<u64> = blocks.start / LEAF_SLOTS..blocks.end.div_ceil(LEAF_SLOTS);
            if leaves.end - leaves.start > LISTED_LEAVES_MAX {
                wide.push(place);
            } else {
                leaves.for_each(|leaf| listed.entry(leaf).or_default().push(place));
            }
        }
        let (pages, is_intact): (Option<Vec<Leaf>>, Option<bool>) = match replica.has_pages {
            true => region.checkpoint.pages_of(region.source, replica.group).unzip(),
            false => (Some(Vec::new()), None),
        };
        Self {
            region,
            replica,
            history,
            at,
            size_blocks,
            is_directory_damaged: is_intact == Some(false),
            pages,
            listed,
            wide,
        }
    }

    /// The addresses at which a hole reads from the clone's base.
    pub(crate) fn base_range(&self) -> Range<u64> {
        let end: u64 = self.history.base().map_or(0, |base| base.blocks.min(self.size_blocks));
        self.history.end.filled_blocks..end
    }

    /// The first leaf from `leaf` on that may have anything but zeros. Only trims cover many leaves.
    pub(crate) fn next_leaf(&self, leaf: u64) -> Option<u64> {
        let paged: Option<u64> = match &self.pages {
            Some(pages) => pages
                .get(pages.partition_point(|page| page.0.leaf < leaf))
                .map(|page| page.0.leaf),
            None => Some(leaf),
        };
        let logged: Option<&u64> = self.listed.range(leaf..).next().map(|(leaf, _)| leaf);
        let received: Option<&u64> = self.replica.portions.range(leaf..).next().map(|(leaf, _)| leaf);
        paged.into_iter().chain(logged.copied()).chain(received.copied()).min()
    }

    /// All slots of a leaf.
    #[allow(clippy::cast_possible_truncation, reason = "places within a leaf")]
    pub(crate) fn slots(&self, leaf: u64) -> Vec<Slot> {
        let blocks: Range<u64> = leaf * LEAF_SLOTS..(leaf + 1) * LEAF_SLOTS;
        let mut owners: Owners = self.checkpointed(leaf);
        if let Some(transfer) = self.replica.installed {
            owners = self.received(leaf, transfer, &owners);
        }
        let mut slots: Vec<Slot> = blocks.clone().map(|lba| self.resolve(&owners, lba)).collect();
        let mut changes: Vec<usize> = self.listed.get(&leaf).cloned().unwrap_or_default();
        let covers = |place: &&usize| {
            let own: &Range<u64> = &self.history.changes[**place].1;
            own.start < blocks.end && blocks.start < own.end
        };
        changes.extend(self.wide.iter().filter(covers));
        changes.sort_unstable();
        for place in changes {
            let (index, own): &(u64, Range<u64>) = &self.history.changes[place];
            let entry: &Entry = &self.replica.entries[index];
            let Ok(header) = EntryHeader::decode(&entry.header) else {
                continue;
            };
            let is_fill = matches!(header, EntryHeader::Fill { .. });
            if matches!(header, EntryHeader::Zero { .. }) && *index <= self.at {
                let (start, end): (u64, u64) = (own.start.max(blocks.start), own.end.min(blocks.end));
                slots[(start - blocks.start) as usize..(end - blocks.start) as usize].fill(Slot::Zeros);
            }
            for (lba, data) in payload_of(&header, entry, leaf) {
                let slot: &mut Slot = &mut slots[(lba - blocks.start) as usize];
                if (is_fill && *slot == Slot::Hole) || (!is_fill && *index <= self.at) {
                    *slot = data;
                }
            }
        }
        slots[self.size_blocks.saturating_sub(blocks.start).min(LEAF_SLOTS) as usize..].fill(Slot::Zeros);
        slots
    }

    /// The Raft index at which to read the checkpointed map. During an unfinished state transfer, the replica's own
    /// state is kept there as a snapshot.
    fn time_in_state(&self) -> u64 {
        self.replica.staged.map_or(NOW, |staged| staged.have.get()).min(self.at)
    }

    fn resolve(&self, owners: &Owners, lba: u64) -> Slot {
        let at: u64 = self.time_in_state();
        for (_, slots) in owners.range(at..) {
            match slots.as_ref().map(|slots| slots.get(&lba)) {
                None => return Slot::Lost(Loss::Map),
                Some(Some((birth, slot))) => return if *birth <= at { *slot } else { Slot::Hole },
                Some(None) => {}
            }
        }
        Slot::Hole
    }

    fn checkpointed(&self, leaf: u64) -> Owners {
        let Some(pages) = &self.pages else {
            return Owners::from([(NOW, None)]);
        };
        let pages = pages[pages.partition_point(|page| page.0.leaf < leaf)..].iter();
        // A state transfer may reuse blocks of any snapshot, so after one all pages are needed.
        let is_needed =
            |page: &&Leaf| owner_of(page.0.owner) >= self.time_in_state() || self.replica.installed.is_some();
        let pages = pages.take_while(|page| page.0.leaf == leaf).filter(is_needed);
        pages.map(|page| (owner_of(page.0.owner), self.page(page))).collect()
    }

    fn page(&self, (key, StoredLeaf { page, patch, .. }): &Leaf) -> Option<Slots> {
        let range: Range<usize> = usize::from(page.at)..usize::from(page.at) + usize::from(page.bytes);
        let bytes: Bytes = self
            .region
            .source
            .read(page.block, range.end.div_ceil(BLOCK))?
            .slice(range);
        let is_meant = |found: &LeafPage| found.key == *key && LeafPage::checksum_in(&bytes) == Some(page.crc);
        let mut slots: Vec<(u64, (u64, Slot))> = Vec::new();
        for run in patch.runs(&LeafPage::decode(&bytes).ok().filter(is_meant)?) {
            let first: u64 = key.leaf * LEAF_SLOTS + u64::from(run.first);
            slots.extend((0..run.slots.count()).map(|at| {
                let slot: Slot = match run.slots {
                    PageSlots::Data { block, crcs } => Slot::Data {
                        block: block + at as u64,
                        crc: crcs[at],
                    },
                    PageSlots::Zero(_) | PageSlots::Trimmed(_) => Slot::Zeros,
                };
                (first + at as u64, (run.birth, slot))
            }));
        }
        Some(slots.into_iter().collect())
    }

    /// The leaf as state transfer number `transfer` left it. Blocks that the replica already had were not sent, and are
    /// found by their address and the Raft index of their write.
    fn received(&self, leaf: u64, transfer: u32, before: &Owners) -> Owners {
        let mut known: BTreeMap<(u64, u64), Slot> = BTreeMap::new();
        let slots = before.values().flatten().flatten();
        known.extend(slots.map(|(lba, (birth, slot))| ((*lba, *birth), *slot)));
        // If parts of the transfer are lost, the best guess is that every block that was not sent is unchanged.
        let is_guess: bool = self.replica.is_state_in_doubt;
        let mut owners: Owners = if is_guess { before.clone() } else { Owners::new() };
        let places = self.replica.portions.get(&leaf).into_iter().flatten();
        for place in places.take_while(|place| place.transfer <= transfer) {
            let Some((portion, mut block)) = self.portion(place) else {
                return Owners::from([(self.at, None)]);
            };
            for row in &portion.rows {
                for (at, lba) in (row.lba.0..row.lba.0 + u64::from(row.slots)).enumerate() {
                    if lba / LEAF_SLOTS != leaf {
                        continue;
                    }
                    let birth: u64 = row.birth.get();
                    let slot: Slot = match &row.content {
                        RowContent::Data(crcs) => Slot::Data {
                            block: block + at as u64,
                            crc: crcs[at],
                        },
                        RowContent::Zero | RowContent::Trimmed => Slot::Zeros,
                        RowContent::Kept => known
                            .get(&(lba, birth))
                            .copied()
                            .unwrap_or_else(|| self.superseded(lba, birth)),
                    };
                    known.insert((lba, birth), slot);
                    if (place.transfer == transfer || is_guess)
                        && let Some(own) = owners
                            .entry(owner_of(portion.owner.get()))
                            .or_insert(Some(Slots::new()))
                    {
                        own.insert(lba, (birth, slot));
                    }
                }
                block += u64::from(row.data_blocks());
            }
        }
        owners
    }

    /// The block that entry `birth`, from before the state transfer, wrote at `lba`. Blocks that flattening copied have
    /// birth 0.
    fn superseded(&self, lba: u64, birth: u64) -> Slot {
        let written = |entry: &Entry| {
            let header: EntryHeader = EntryHeader::decode(&entry.header).ok()?;
            let mut slots = payload_of(&header, entry, lba / LEAF_SLOTS);
            slots.find(|(own, _)| *own == lba).map(|(_, slot)| slot)
        };
        let index: Option<&u64> = match birth {
            0 => self.replica.fills.range(..=lba).next_back().map(|(_, index)| index),
            _ => Some(&birth),
        };
        let entry: Option<&Entry> = index.and_then(|index| self.replica.superseded.get(index));
        entry.and_then(written).unwrap_or(Slot::Lost(Loss::Map))
    }

    /// Rereads one portion of a state transfer, and returns it with the disk block at which its data starts.
    fn portion(&self, place: &PortionPlace) -> Option<(Portion, u64)> {
        let first: Bytes = self.region.source.read(place.frame_block, 1)?;
        let frame: Frame = self.region.source.frame(place.frame_block, &first).ok()??;
        match frame.records.get(place.record)? {
            FrameRecord::StageBlocks {
                payload_offset,
                portion,
                ..
            } => Some((portion.clone(), payload_block(&frame, *payload_offset))),
            _ => None,
        }
    }
}

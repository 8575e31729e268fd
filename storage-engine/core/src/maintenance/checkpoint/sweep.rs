//! Incremental checkpoints: the directory as a log, and the sweep that keeps it short (`cairn_format::directory`).
//!
//! A checkpoint of large maps lists the restated leaves (`map::frozen`), and the next *slice* of all leaves. The slice is three times as
//! long as the list of changes, so the log is about a third longer than a list of all leaves, and more after a burst of changes.
//! A *round* is the sweep over all keys.
//!
//! # Every leaf has an entry that is up to date
//! Each change of a stored form is listed by the next checkpoint, so a leaf's newest entry is right. A chunk is dropped only when the
//! sweep has passed all its keys in later checkpoints, and so has listed each of its leaves that still exists. Chunks are dropped
//! oldest first, so a removal outlives the entries that it cancels. A new map consists of dirty leaves, which are all listed.
//!
//! # Index segments
//! Each has the generation of the last checkpoint that listed a page in it, or wrote a chunk of the directory there. Once the log has
//! no chunk that old, nothing refers to it. A round also sums the pages in each segment. The next round moves those of sparse ones.
//!
//! That frees segments late. So if there are more than the ledger allows for, a checkpoint lists all leaves, and starts a new log.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;
use cairn_format::directory::{Directory, DirectoryChunk, SweepPosition};
use cairn_format::page::LeafKey;

use crate::disk::DiskContext;
use crate::map::IndexSize;

/// An index segment of whose bytes less than one in so many is used is emptied.
const SPARSE_PART: u64 = 4;
/// Leaves of a slice for each leaf that has changed, and for each that a step may visit.
const SLICE_PER_CHANGE: usize = 3;
const SLICE_STEPS_MAX: usize = 16;
/// A round takes at most so many checkpoints, however little changes.
const ROUND_CHECKPOINTS_MAX: usize = 256;
/// A disk with more segments always has a table of version 3, which spares a start reading their headers: 256 MiB.
const HEADERS_MAX: u32 = 1 << 16;

/// Which leaves a checkpoint lists, and where.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Listing {
    /// All, in a table of version 1 or 2.
    InTable,
    /// All, in a new log.
    Whole,
    /// The restated ones, and a slice of so many from this key on.
    Slice(LeafKey, usize),
}

#[derive(Default)]
struct IndexSegment {
    listed_in: u64,
    /// An upper bound on the pages in it that this round has passed or written.
    seen_bytes: u64,
    /// What the last round saw, if that was little.
    sparse_bytes: Option<u64>,
}

/// See the module. The default is that of a disk without checkpoints.
#[derive(Default)]
pub(crate) struct Sweep {
    /// Of the checkpoint in progress, or else the last one, if it has any.
    pub(crate) directory: Option<Directory>,
    segments: BTreeMap<u32, IndexSegment>,
}

impl Sweep {
    /// The checkpoint `generation` refers to something in a segment.
    pub(crate) fn note_listed(&mut self, segment: u32, generation: u64) {
        let known: &mut IndexSegment = self.segments.entry(segment).or_default();
        known.listed_in = known.listed_in.max(generation);
    }

    /// A segment has pages of so many bytes.
    pub(crate) fn note_pages(&mut self, segment: u32, bytes: u64) {
        self.segments.entry(segment).or_default().seen_bytes += bytes;
    }

    /// Whether the log refers to a segment, or else the checkpoint's table.
    pub(crate) fn uses(&self, segment: u32) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Decides at T. `may_list_removals` is asked whether there is space for so many more entries than leaves.
    pub(super) fn plan(&self, context: &DiskContext, may_list_removals: impl FnOnce(usize) -> bool) -> Listing {
        let (index, changed): (IndexSize, usize) = (context.pager.index(), context.pager.changed_leaves());
        if !context.pager.is_large() && index.patch_slots == 0 && context.segments.count() <= HEADERS_MAX {
            return Listing::InTable;
        }
        let leaves: usize = (changed * SLICE_PER_CHANGE).min(context.pager.step_leaves() * SLICE_STEPS_MAX)
            + index.leaves / ROUND_CHECKPOINTS_MAX
            + 1;
        let segments_max: u64 = 1 + index.bytes() * SPARSE_PART / context.config.geometry.segment_size;
        match self.directory.as_ref().filter(|_| !context.checkpointed.is_damaged()) {
            Some(directory)
                if leaves < index.leaves
                    && self.segments.len() as u64 <= segments_max
                    && may_list_removals(changed) =>
            {
                Listing::Slice(directory.next.key, leaves)
            }
            _ => Listing::Whole,
        }
    }

    /// A checkpoint of these maps begins.
    pub(super) fn begin(&mut self, listing: Listing, since: BTreeMap<GroupId, u64>) {
        if let (Listing::Slice(..), Some(directory)) = (listing, &mut self.directory) {
            directory.since = since;
            return;
        }
        self.segments.values_mut().for_each(|known| known.seen_bytes = 0);
        self.directory = (listing == Listing::Whole).then(|| Directory {
            since,
            next: SweepPosition {
                round: 0,
                key: LeafKey::FIRST,
            },
            chunks: Vec::new(),
        });
    }

    /// The slice ends before this key, or with `None` ends the round. `head` is the segment that is being filled.
    pub(super) fn advance(&mut self, until: Option<LeafKey>, head: Option<u32>, segment_bytes: u64) {
        if let Some(Directory { next, chunks, .. }) = &mut self.directory {
            next.round += u64::from(until.is_none());
            next.key = until.unwrap_or(LeafKey::FIRST);
            let repeated: usize = chunks.iter().take_while(|chunk| chunk.until <= *next).count();
            chunks.drain(..repeated);
        }
        for (segment, known) in self.segments.iter_mut().filter(|_| until.is_none()) {
            let is_sparse = |bytes: &u64| (1..segment_bytes / SPARSE_PART).contains(bytes) && head != Some(*segment);
            known.sparse_bytes = Some(std::mem::take(&mut known.seen_bytes)).filter(is_sparse);
        }
    }

    /// The sparse segments with the bytes of their pages, the emptiest first.
    pub(super) fn sparse(&self) -> Vec<(u64, u32)> {
        let mut sparse: Vec<(u64, u32)> = self
            .segments
            .iter()
            .filter_map(|(segment, known)| Some((known.sparse_bytes?, *segment)))
            .collect();
        sparse.sort_unstable();
        sparse
    }

    /// Appends a chunk to the log, after [`Self::advance`]. `last` is its last key.
    pub(super) fn append(
        &mut self,
        listing: Listing,
        last: LeafKey,
        chunk: impl FnOnce(SweepPosition) -> DirectoryChunk,
    ) {
        if let Some(Directory { next, chunks, .. }) = &mut self.directory {
            // A whole listing is in order, so it can go chunk by chunk. Restated leaves may be anywhere.
            chunks.push(chunk(match listing {
                Listing::Slice(..) => SweepPosition {
                    round: next.round + 1,
                    ..*next
                },
                Listing::InTable | Listing::Whole => SweepPosition {
                    key: LeafKey {
                        leaf: last.leaf + 1,
                        ..last
                    },
                    ..*next
                },
            }));
        }
    }

    /// The checkpoint `generation` has listed all that it will. Forgets the segments that nothing refers to any more.
    pub(super) fn end(&mut self, generation: u64) {
        let first: Option<&DirectoryChunk> = self.directory.as_ref().and_then(|directory| directory.chunks.first());
        let oldest: u64 = first.map_or(generation, |chunk| chunk.generation);
        self.segments.retain(|_, known| known.listed_in >= oldest);
    }
}

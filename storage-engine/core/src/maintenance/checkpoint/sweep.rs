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

/// An index segment is emptied if less than this fraction (1/n) of it is in use.
const SPARSE_PART: u64 = 4;
/// A slice lists this many leaves for each changed leaf, but no more than `SLICE_STEPS_MAX` steps can visit.
const SLICE_PER_CHANGE: usize = 3;
const SLICE_STEPS_MAX: usize = 16;
/// A sweep over all leaves takes at most this many checkpoints, however little changes.
const ROUND_CHECKPOINTS_MAX: usize = 256;
/// A disk with more segments than this always gets a table of version 3, which spares recovery 256 MiB of header reads.
const HEADERS_MAX: u32 = 1 << 16;

/// Which leaves a checkpoint lists, and where.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Listing {
    /// All leaves, in a table of version 1 or 2.
    InTable,
    /// All leaves, in a new directory log.
    Whole,
    /// The changed leaves, and a slice of this many leaves from this key on.
    Slice(LeafKey, usize),
}

#[derive(Default)]
struct IndexSegment {
    listed_in: u64,
    /// An upper bound on the bytes of the segment's pages that the current sweep has visited or written.
    seen_bytes: u64,
    /// The bytes of pages that the last sweep found in the segment, if it was sparse.
    sparse_bytes: Option<u64>,
}

/// The state of the directory log and of its index segments. The default is that of a disk without checkpoints.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The directory of the checkpoint in progress, or else of the last one, if that has a directory.
    pub(crate) directory: Option<Directory>,
    segments: BTreeMap<u32, IndexSegment>,
}

impl Sweep {
    /// The checkpoint `generation` refers to something in a segment.
    pub(crate) fn note_listed(&mut self, segment: u32, generation: u64) {
        let known: &mut IndexSegment = self.segments.entry(segment).or_default();
        known.listed_in = known.listed_in.max(generation);
    }

    /// Adds `bytes` to the pages that the current sweep has seen in a segment.
    pub(crate) fn note_pages(&mut self, segment: u32, bytes: u64) {
        self.segments.entry(segment).or_default().seen_bytes += bytes;
    }

    /// Whether the directory log refers to a segment or, without a directory, the checkpoint's table does.
    pub(crate) fn uses(&self, segment: u32) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Chooses the listing for a checkpoint that begins. `may_list_removals` says whether there is space for that many
    /// entries beyond one for each leaf.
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

    /// Begins a checkpoint. `since` has, for each map, the generation of the first checkpoint that contained it.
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

    /// Advances the sweep to the key `until`, or ends its round with `None`. `head` is the open index segment.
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

    /// Appends a chunk to the directory log, after [`Self::advance`]. `last` is the chunk's last key.
    pub(super) fn append(
        &mut self,
        listing: Listing,
        last: LeafKey,
        chunk: impl FnOnce(SweepPosition) -> DirectoryChunk,
    ) {
        if let Some(Directory { next, chunks, .. }) = &mut self.directory {
            // A full listing is in key order, so its chunks can be dropped one by one. Changed leaves may have any key.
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

    /// Ends the listing of the checkpoint `generation`, and forgets the segments that nothing refers to any more.
    pub(super) fn end(&mut self, generation: u64) {
        let first: Option<&DirectoryChunk> = self.directory.as_ref().and_then(|directory| directory.chunks.first());
        let oldest: u64 = first.map_or(generation, |chunk| chunk.generation);
        self.segments.retain(|_, known| known.listed_in >= oldest);
    }
}

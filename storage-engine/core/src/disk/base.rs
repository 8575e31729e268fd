//! Reads of a copy-on-write clone, which fall through to its base.
//!
//! A clone is a volume with its own Raft group and log. Its replicas are on the same disks as those of its source. Where its map has no
//! slot, it shows its *base*, a snapshot of the source ([`crate::map`]), so creating a clone copies nothing. The base's blocks are read
//! from the same disk, through the map of the source's local replica.
//!
//! # Why that replica need not be the source's leader
//! A snapshot is immutable, and identical on every replica that has applied its entry. A replica that lags or is being rebuilt has no
//! snapshot with that id. The reader then retries until the replica has caught up, or another replica of the clone leads.
//! Linearizability of the *clone's* reads is up to the clone's own leader: the lease or ReadIndex is checked first, as for every read.
//!
//! # Why the snapshot outlives its readers
//! The catalogue deletes a snapshot only when no clone needs it: the entry that completed the flattening and dropped the base must be
//! applied on *every* replica of the clone. The leader alone is not enough. A later leader also applies that entry before it serves
//! reads, but a lagging replica may still have the base in its map, and a clone of the clone may read through it. If the snapshot were
//! already being deleted, a replica that had meanwhile received the source's state might have an incomplete copy (`group::catch_up`).
//!
//! # Chains
//! The base may itself be a snapshot of a clone. Each level is looked up in its own map, to a depth of [`BASES_MAX`]. A base that is
//! incomplete on this disk, for whatever reason, is never read as zeros.
//!
//! # Allocated zeros
//! Allocated zeros of a base appear as holes in the clone. They take no disk space, and copying them during flattening would cost
//! memory.

use std::borrow::Cow;
use std::ops::Range;

use cairn_api::block::{Allocation, BlockError};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::Lba;
use cairn_format::base::Base;
use cairn_format::peer::GatewayResult;
use cairn_format::standing::Opened;

use crate::disk::Origin;
use crate::disk::pager::LookupError;
use crate::map::{DiskBlock, MapRun, Maps, View};

/// The maximum depth of a chain of clones. Each level costs a read one more map lookup.
pub const BASES_MAX: usize = 8;

/// What a read request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Query {
    Blocks {
        lba: Lba,
        blocks: u32,
        snapshot: Option<SnapshotId>,
        opened: Option<Opened>,
    },
    Status {
        lba: Lba,
        blocks: u64,
        extents_max: u32,
        snapshot: Option<SnapshotId>,
        opened: Option<Opened>,
    },
    /// Completes once everything committed so far has been handed to the external state machine.
    Barrier,
    Reservations,
    /// Asks for the volume's description, and whether it has this snapshot.
    Account(Option<SnapshotId>),
}

/// A read that may need the maps of several groups: a read of a clone, or one that waits for evicted leaves.
#[derive(Debug)]
pub(crate) struct MapRead {
    pub(crate) group: GroupId,
    pub(crate) origin: Origin,
    pub(crate) query: Query,
}

/// A run of consecutive blocks as a reader of the volume sees it, with clone bases resolved.
#[derive(Debug)]
pub(crate) struct Shown<'a> {
    pub(crate) lba: Lba,
    pub(crate) blocks: u64,
    pub(crate) content: ShownContent<'a>,
}

/// The content of a run of blocks.
#[derive(Debug)]
pub(crate) enum ShownContent<'a> {
    /// Data that is contiguous on the disk. `home` is this volume, or a source that it was cloned from.
    Data {
        home: GroupId,
        block: DiskBlock,
        crcs: Cow<'a, [u32]>,
    },
    Zeros(Allocation),
    /// The blocks are still in the backup, and a worker must fetch them first (`group::restore`).
    InBackup,
}

impl Shown<'_> {
    pub(crate) fn into_owned(self) -> Shown<'static> {
        Shown {
            lba: self.lba,
            blocks: self.blocks,
            content: match self.content {
                ShownContent::Data { home, block, crcs } => ShownContent::Data {
                    home,
                    block,
                    crcs: Cow::Owned(crcs.into_owned()),
                },
                ShownContent::Zeros(allocation) => ShownContent::Zeros(allocation),
                ShownContent::InBackup => ShownContent::InBackup,
            },
        }
    }
}

type Take<'t, 'a> = &'t mut dyn FnMut(Shown<'a>) -> bool;

/// Passes the runs that `view`, a view of the volume `home`, has in `range` to `take`, in order, until `take` returns
/// `false`. Returns whether the whole range was visited.
///
/// Fails with the reply for the reader if a base is not on this disk. Also fails if leaves are evicted, and the runs
/// passed so far are then invalid.
pub(crate) fn walk<'a>(
    maps: &'a dyn Maps,
    (home, view): (GroupId, View<'a>),
    range: Range<u64>,
    take: Take<'_, 'a>,
) -> Result<bool, LookupError<GatewayResult>> {
    walk_at(maps, (home, view), range, 0, take)
}

/// The prefix of `range` that [`walk`] can cover in one turn, with only a few leaves of each map in memory.
pub(crate) fn step_of<'a>(maps: &'a dyn Maps, view: View<'a>, range: Range<u64>) -> Range<u64> {
    let below = |view: &View<'a>| view_of(maps, view.map().base()?);
    std::iter::successors(Some(view), below)
        .take(BASES_MAX + 1)
        .fold(range, |range, view| view.step_of(range))
}

/// The view of a base snapshot, if this disk can serve it. A witness cannot, since it has none of the snapshot's
/// blocks. Nor can a replica that is set aside, whose blocks differ.
fn view_of(maps: &dyn Maps, base: Base) -> Option<View<'_>> {
    maps.source_map(base.group)?.snapshot(base.snapshot)
}

fn walk_at<'a>(
    maps: &'a dyn Maps,
    (home, view): (GroupId, View<'a>),
    range: Range<u64>,
    depth: usize,
    take: Take<'_, 'a>,
) -> Result<bool, LookupError<GatewayResult>> {
    let looked = view.map().look(|_| {
        let end = range.end.min(view.size_blocks());
        if range.start < end {
            for run in view.runs(Lba(range.start), end - range.start) {
                let (lba, blocks) = (run.lba(), run.blocks());
                let content = match run {
                    MapRun::Data { block, crcs, .. } => ShownContent::Data { home, block, crcs },
                    MapRun::Zeros { .. } if depth == 0 => ShownContent::Zeros(Allocation::Zero),
                    MapRun::Zeros { .. } | MapRun::Trimmed { .. } => ShownContent::Zeros(Allocation::Hole),
                    MapRun::Hole { .. } => {
                        if !walk_hole(maps, view, lba.0..lba.0 + blocks, depth, take)? {
                            return Ok(false);
                        }
                        continue;
                    }
                };
                if !take(Shown { lba, blocks, content }) {
                    return Ok(false);
                }
            }
        }
        Ok(take_hole(range.start.max(end)..range.end, take))
    });
    looked.map_err(|missing| LookupError::Evicted(home, missing))?
}

/// Resolves a range in which the map has no slots: from the base where that is visible, and as zeros elsewhere.
fn walk_hole<'a>(
    maps: &'a dyn Maps,
    view: View<'a>,
    hole: Range<u64>,
    depth: usize,
    take: Take<'_, 'a>,
) -> Result<bool, LookupError<GatewayResult>> {
    let shows = view.map().base_range();
    let through = shows.start.clamp(hole.start, hole.end)..shows.end.clamp(hole.start, hole.end);
    let Some(base) = view.map().base().filter(|_| !through.is_empty()) else {
        return Ok(take_hole(hole, take));
    };
    if base.is_backup() {
        let missing = Shown {
            lba: Lba(through.start),
            blocks: through.end - through.start,
            content: ShownContent::InBackup,
        };
        return Ok(take_hole(hole.start..through.start, take)
            && take(missing)
            && take_hole(through.end..hole.end, take));
    }
    if depth == BASES_MAX {
        let reason = format!("more than {BASES_MAX} volumes are clones of each other");
        return Err(LookupError::Refused(GatewayResult::Failed(BlockError::Io(reason))));
    }
    let below: View<'a> = view_of(maps, base).ok_or(LookupError::Refused(GatewayResult::Retry))?;
    Ok(take_hole(hole.start..through.start, take)
        && walk_at(maps, (base.group, below), through.clone(), depth + 1, take)?
        && take_hole(through.end..hole.end, take))
}

fn take_hole(hole: Range<u64>, take: Take<'_, '_>) -> bool {
    hole.is_empty()
        || take(Shown {
            lba: Lba(hole.start),
            blocks: hole.end - hole.start,
            content: ShownContent::Zeros(Allocation::Hole),
        })
}

//! A replica as the disk records it: a base state, and the Raft log that follows that state.
//!
//! The state is the checkpoint's, an empty volume, or one that was received from a leader later. Entries are only collected here, as
//! Raft appends and replaces them; [`crate::history`] works out their effect once the log has been read to its end.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, ReplicaId, SnapshotId, Term};
use cairn_core::LOG_BASE;
use cairn_core::map::LEAF_SLOTS;
use cairn_core::membership::Membership;
use cairn_format::base::Base;
use cairn_format::entry::EntryHeader;
use cairn_format::frame::MovedRun;
use cairn_format::member::Member;
use cairn_format::portion::Portion;
use cairn_format::table::{KeptEntry, TableGroup};
use cairn_format::transfer::{CHECKPOINTED, CatchingUp, PRIVATE_SNAPSHOT, Transfer};
use cairn_format::volume_state::VolumeState;

/// How many already applied entries are remembered, to tell a rewritten entry from one that replaces another.
const CONTAINED_MAX: u64 = 1 << 16;

/// A snapshot that a replica has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The id of the snapshot within its volume.
    pub id: SnapshotId,
    /// The Raft index of the entry that created the snapshot.
    pub at: u64,
    /// The volume's size when the snapshot was taken.
    pub size_blocks: u64,
}

/// A volume at one index of its log, except for its blocks.
#[derive(Clone)]
pub(crate) struct State {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) epoch: Epoch,
    pub(crate) holder: Holder,
    pub(crate) size_blocks: u64,
    pub(crate) base: Option<Base>,
    pub(crate) filled_blocks: u64,
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) snapshot_last: SnapshotId,
    pub(crate) members: Membership,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) term: u64,
    pub(crate) header: Bytes,
    pub(crate) payload_block: u64,
}

/// The location of one portion of a state transfer. A transfer can be as large as its volume, so portions are reread on
/// demand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PortionPlace {
    /// The state transfer that the portion belongs to, counted from 1.
    pub(crate) transfer: u32,
    pub(crate) record: usize,
    pub(crate) frame_block: u64,
}

/// A replica that was found on a disk.
pub struct Replica {
    /// The Raft group (volume) that the replica belongs to.
    pub group: GroupId,
    /// The replica's id in its group; 0 if the record of its creation is lost.
    pub id: ReplicaId,
    pub(crate) is_witness: bool,
    pub(crate) state: State,
    /// Whether the checkpoint has pages of this replica's block map.
    pub(crate) has_pages: bool,
    /// The sequence number of the frame that created the replica, until replay reaches it. Earlier records belong to a
    /// previous replica of the group.
    pub(crate) created_in: Option<u64>,
    pub(crate) entries: BTreeMap<u64, Entry>,
    /// Entries from before a state transfer. The transferred state may still refer to their blocks.
    pub(crate) superseded: BTreeMap<u64, Entry>,
    /// The indices of the superseded entries that flatten a clone, by the first block that each writes.
    pub(crate) fills: BTreeMap<u64, u64>,
    /// For the meta group: the entries that the checkpoint keeps. They run from after index `cut` to the state's index.
    pub(crate) kept: Vec<KeptEntry>,
    pub(crate) cut: u64,
    pub(crate) commit: u64,
    /// The locations of state transfer portions, by block map leaf and in log order.
    pub(crate) portions: BTreeMap<u64, Vec<PortionPlace>>,
    transfers: u32,
    /// The index of the state that is being received, and whether the log has all of it.
    pub(crate) receiving: Option<(u64, bool)>,
    /// The unfinished state transfer that the checkpointed pages are part-way through.
    pub(crate) staged: Option<Transfer>,
    /// The number of the state transfer that brought [`Self::state`], unless the checkpointed pages already contain
    /// that state.
    pub(crate) installed: Option<u32>,
    /// Whether portions of the installed state transfer may be lost.
    pub(crate) is_state_in_doubt: bool,
    /// If the replica has discarded its blocks to free space for a state transfer: the Raft index of that state.
    pub(crate) floor: Option<u64>,
    /// The blocks that garbage collection has moved, by block map leaf and in log order.
    pub(crate) moves: BTreeMap<u64, Vec<MovedRun>>,
    /// Whether log frames are lost after the replica's last entry.
    pub(crate) is_end_in_doubt: bool,
    /// Lost frames may have replaced the entries from this one on.
    pub(crate) replaced_from: Option<u64>,
}

impl Replica {
    /// An empty replica, without blocks or entries.
    pub(crate) fn new(group: GroupId, id: ReplicaId, size_blocks: u64, base: Option<Base>, members: &[Member]) -> Self {
        Self {
            group,
            id,
            is_witness: Membership::of(members).is_witness(id),
            state: State {
                index: LOG_BASE,
                term: LOG_BASE,
                epoch: Epoch(0),
                holder: Holder::NOBODY,
                size_blocks,
                base,
                filled_blocks: 0,
                snapshots: Vec::new(),
                snapshot_last: SnapshotId(0),
                members: Membership::of(members),
            },
            has_pages: false,
            created_in: None,
            entries: BTreeMap::new(),
            superseded: BTreeMap::new(),
            fills: BTreeMap::new(),
            kept: Vec::new(),
            cut: LOG_BASE,
            commit: LOG_BASE,
            portions: BTreeMap::new(),
            transfers: 0,
            receiving: None,
            staged: None,
            installed: None,
            is_state_in_doubt: false,
            floor: None,
            moves: BTreeMap::new(),
            is_end_in_doubt: false,
            replaced_from: None,
        }
    }

    pub(crate) fn of_table(table: &TableGroup, catching_up: Option<&CatchingUp>) -> Self {
        let last = if table.group == GroupId::META {
            table.begins_after
        } else {
            table.applied
        };
        let snapshots = table
            .snapshots
            .iter()
            .filter(|snapshot| !snapshot.is_deleted && snapshot.id != PRIVATE_SNAPSHOT);
        let snapshots = snapshots.map(|own| Snapshot {
            id: own.id,
            at: own.at,
            size_blocks: own.size_blocks,
        });
        Self {
            state: State {
                index: last.index.get(),
                term: last.term.get(),
                epoch: table.epoch,
                holder: table.holder,
                size_blocks: table.size_blocks,
                base: table.base,
                filled_blocks: table.filled_blocks,
                snapshots: snapshots.collect(),
                snapshot_last: table.snapshot_last,
                members: Membership {
                    revision: table.revision,
                    voters: table.voters.clone(),
                    learners: table.learners.clone(),
                    replica_last: table.replica_last,
                },
            },
            has_pages: true,
            is_witness: table.mirrored.is_some(),
            receiving: catching_up.and_then(|own| Some((own.transfer?.staged.mark.get(), false))),
            staged: catching_up.and_then(|own| own.transfer),
            floor: catching_up.and_then(|own| Some(own.floor?.index.get())),
            created_in: Some(table.created_sequence),
            kept: table.kept.clone(),
            cut: table.cut.as_ref().map_or(LOG_BASE, |cut| cut.index.get()),
            commit: table.applied.index.get(),
            ..Self::new(table.group, table.replica, 0, None, &[])
        }
    }

    /// Notes that log frames are lost at this point of the replay.
    pub(crate) fn gap(&mut self) {
        self.is_end_in_doubt = true;
        self.receiving = self.receiving.map(|(mark, _)| (mark, false));
    }

    pub(crate) fn append(&mut self, index: u64, entry: Entry) {
        self.is_witness |= EntryHeader::is_elided(&entry.header);
        if let Some(same) = self.entries.get_mut(&index).filter(|known| known.term == entry.term) {
            // An uncommitted entry was rewritten unchanged, so the entries after it stay valid.
            *same = entry;
            return;
        }
        self.entries.split_off(&index);
        // One leader never replaces its own entries, and no leader a committed one.
        if std::mem::take(&mut self.is_end_in_doubt)
            && let Some((last, before)) = self.entries.last_key_value()
            && before.term != entry.term
            && *last > self.commit
        {
            self.replaced_from.get_or_insert(self.commit + 1);
        }
        if index <= self.state.index {
            self.entries.remove(&index.saturating_sub(CONTAINED_MAX));
        }
        self.entries.insert(index, entry);
    }

    pub(crate) fn begin_transfer(&mut self, mark: u64, term: Term) {
        self.transfers += 1;
        self.receiving = Some((mark, term != CHECKPOINTED));
    }

    pub(crate) fn portion(&mut self, portion: &Portion, frame_block: u64, record: usize) {
        let place = PortionPlace {
            transfer: self.transfers,
            record,
            frame_block,
        };
        for row in &portion.rows {
            for leaf in row.lba.0 / LEAF_SLOTS..(row.lba.0 + u64::from(row.slots)).div_ceil(LEAF_SLOTS) {
                let places: &mut Vec<PortionPlace> = self.portions.entry(leaf).or_default();
                if places.last() != Some(&place) {
                    places.push(place);
                }
            }
        }
    }

    /// Installs the state of a completed transfer, which supersedes the entries so far.
    pub(crate) fn install(&mut self, state: &VolumeState) {
        self.is_witness |= state.is_witness(self.id);
        let is_whole: bool = self.receiving.take() == Some((state.index.get(), true));
        let entries: BTreeMap<u64, Entry> = std::mem::take(&mut self.entries);
        (self.is_end_in_doubt, self.replaced_from, self.floor) = (false, None, None);
        if state.index.get() <= self.state.index {
            return;
        }
        let is_in_pages: bool = self.staged.take().and_then(|staged| staged.completed()) == Some(state.last());
        for (index, entry) in entries {
            if let Ok(EntryHeader::Fill { lba, skip, block_crcs }) = EntryHeader::decode(&entry.header)
                && !block_crcs.is_empty()
            {
                self.fills.entry(lba.0 + skip).or_insert(index);
            }
            self.superseded.insert(index, entry);
        }
        (self.installed, self.is_state_in_doubt) =
            ((!is_in_pages).then_some(self.transfers), !is_in_pages && !is_whole);
        (self.kept, self.cut, self.commit) = (Vec::new(), state.index.get(), state.index.get());
        let snapshots = state.snapshots.iter();
        let snapshots = snapshots.map(|own| Snapshot {
            id: own.id,
            at: own.at.get(),
            size_blocks: own.size_blocks,
        });
        self.state = State {
            index: state.index.get(),
            term: state.term.get(),
            epoch: state.epoch,
            holder: state.holder,
            size_blocks: state.size_blocks,
            base: state.base,
            filled_blocks: state.filled_blocks,
            snapshots: snapshots.collect(),
            snapshot_last: state.snapshot_last,
            members: Membership {
                revision: state.revision,
                voters: state.voters.clone(),
                learners: state.learners.clone(),
                replica_last: state.replica_last,
            },
        };
    }

    pub(crate) fn moved(&mut self, run: MovedRun) {
        let end: u64 = run.lba.saturating_add(u64::from(run.blocks));
        for leaf in run.lba / LEAF_SLOTS..end.div_ceil(LEAF_SLOTS) {
            self.moves.entry(leaf).or_default().push(run);
        }
    }

    /// The disk blocks that garbage collection has since copied `block` to, in order. `lba` is its volume address or,
    /// in the meta group, its command's index.
    pub(crate) fn copies_of(&self, lba: u64, mut block: u64) -> impl Iterator<Item = u64> {
        let moves = self.moves.get(&(lba / LEAF_SLOTS)).into_iter().flatten();
        moves.filter_map(move |run| {
            let at: u64 = block.checked_sub(run.from).filter(|at| *at < u64::from(run.blocks))?;
            block = run.to + at;
            Some(block)
        })
    }

    /// The entries after the base state. Those of an earlier term than the state's were replaced, and are skipped.
    pub(crate) fn log(&self) -> impl Iterator<Item = (u64, &Entry)> {
        let behind = self.entries.range(self.state.index + 1..);
        behind
            .filter(|(_, entry)| entry.term >= self.state.term)
            .map(|(index, entry)| (*index, entry))
    }
}

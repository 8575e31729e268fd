//! A group's Raft log as raft-rs sees it: recent entry headers in memory, older ones in the segment log.
//!
//! Raft asks for headers only. The in-memory *window* has at least every unapplied entry, so that raft-rs's synchronous
//! requests (applying, campaigning) never need the disk. For older entries only each log frame's position is kept. They
//! are read back on demand, and cached in `fetched` while raft-rs sends them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::{BlockCrcs, EntryId};
use cairn_format::member::Member;
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::message::raft_entry;
use super::payload_sums::PayloadSums;
use crate::membership::Membership;

/// The index and term that every group starts from. Not zero: raft-rs treats an empty log at index 0 as a replica that
/// was never initialised, and such a replica could vote.
pub const BASE: u64 = 5;
/// The notional entry that precedes every group's first real one.
pub(crate) const BASE_ENTRY: EntryId = EntryId {
    index: LogIndex(BASE),
    term: Term(BASE),
};

/// Where an entry is in the segment log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    /// The byte offset of the log frame that contains the entry.
    pub(crate) frame_offset: u64,
    /// The disk block at which the entry's payload starts; 0 if it has none.
    pub(crate) payload_block: u64,
}

/// A Raft log entry whose header is in memory.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) header: Bytes,
    /// The payload, kept in memory until the entry is durable here. Later it is read back from the disk.
    pub(crate) payload: Bytes,
    /// The entry's location on the disk, known once its log frame is built.
    pub(crate) location: Option<Location>,
}

/// An old entry whose header was read back from the disk for a lagging follower.
#[derive(Clone, Debug)]
pub(crate) struct FetchedEntry {
    pub(crate) term: u64,
    pub(crate) header: Bytes,
    pub(crate) payload_block: u64,
}

/// A request for old entries that raft-rs waits for.
#[derive(Debug)]
pub(crate) struct FetchRequest {
    pub(crate) low: u64,
    pub(crate) context: GetEntriesContext,
}

/// The snapshot that raft-rs is given for followers which need compacted entries.
pub(crate) struct OfferedState {
    /// The last log entry that the snapshot includes.
    pub(crate) last: EntryId,
    /// The group's members as of that entry.
    pub(crate) members: ConfState,
}

/// Entry headers of one group.
pub(crate) struct GroupLog {
    hard_state: HardState,
    /// The members at the applied index when the replica started: what raft-rs starts from.
    conf_state: ConfState,
    /// The last index that was compacted away. The log starts after it.
    truncated: u64,
    offered: Option<OfferedState>,
    /// The snapshot that a compacted meta group log offers: the entry at `truncated`, and the members there.
    cut: Option<Box<VolumeState>>,
    /// The followers that need a state transfer. A `RefCell`, since raft-rs calls `snapshot` on a shared reference.
    snapshots_wanted: std::cell::RefCell<Vec<ReplicaId>>,
    /// Index of `window[0]`.
    window_first: u64,
    window: VecDeque<LogEntry>,
    /// The first index and the term of each run of entries with equal terms, from `truncated` on.
    terms: Vec<(u64, u64)>,
    /// First index of each frame that holds entries of the group, and the frame's offset.
    frames: Vec<(u64, u64)>,
    payload: PayloadSums,
    fetched: BTreeMap<u64, FetchedEntry>,
    /// The old entries that raft-rs waits for. A `RefCell`, since it calls `entries` on a shared reference.
    wanted: std::cell::RefCell<Vec<FetchRequest>>,
}

impl GroupLog {
    pub(crate) fn new() -> Self {
        let mut hard_state = HardState::default();
        hard_state.set_term(BASE);
        hard_state.set_commit(BASE);
        Self {
            hard_state,
            conf_state: ConfState::default(),
            truncated: BASE,
            offered: None,
            cut: None,
            snapshots_wanted: std::cell::RefCell::default(),
            window_first: BASE + 1,
            window: VecDeque::new(),
            terms: vec![(BASE, BASE)],
            frames: Vec::new(),
            payload: PayloadSums::default(),
            fetched: BTreeMap::new(),
            wanted: std::cell::RefCell::default(),
        }
    }

    /// An empty log that starts after `entry`.
    pub(crate) fn beginning_behind(entry: EntryId, hard_state: HardState) -> Self {
        let mut log = Self::new();
        log.restore(entry);
        log.hard_state = hard_state;
        log
    }

    /// Records that an entry's payload moved from the disk block `old` to `new`. Returns whether it was at `old`.
    pub(crate) fn relocate(&mut self, index: u64, old: u64, new: u64) -> bool {
        let entry = self.get_mut(index);
        let location = entry.and_then(|entry| entry.location.as_mut());
        let Some(location) = location.filter(|location| location.payload_block == old) else {
            return false;
        };
        location.payload_block = new;
        true
    }

    /// Switches unapplied entries to the new locations at which they were rewritten.
    pub(crate) fn replace_places(&mut self, places: impl Iterator<Item = (u64, Location)>) {
        let mut first: Option<u64> = None;
        for (index, new) in places {
            first.get_or_insert(index);
            if let Some(entry) = self.get_mut(index) {
                entry.location = Some(new);
            }
        }
        let Some(first) = first else { return };
        pop_from(&mut self.frames, first);
        for index in first..=self.last() {
            let Some(location) = self.get(index).and_then(|entry| entry.location) else {
                break;
            };
            self.note_frame(index, location.frame_offset);
        }
    }

    /// The offset of the log frame with the entry after `index`; `None` if that has no frame yet.
    pub(crate) fn frame_behind(&self, index: u64) -> Option<u64> {
        let entry = self.get(index + 1);
        if entry.is_some_and(|entry| entry.location.is_none()) {
            return None;
        }
        (index < self.last())
            .then(|| self.frames_from(index + 1, 1).first().copied())
            .flatten()
    }

    /// The last entry in a log frame whose offset satisfies `is_before`, which must be true for a prefix of the frames.
    pub(crate) fn last_in(&self, is_before: impl Fn(u64) -> bool) -> u64 {
        let place = self.frames.partition_point(|(_, offset)| is_before(*offset));
        match self.frames.get(place) {
            Some((first, _)) => first - 1,
            // Entries without a frame yet come after all frames.
            None => self.first_unplaced() - 1,
        }
    }

    /// Forgets the frame offsets of the entries up to `upto`. They are kept although the disk's log was truncated past
    /// them, so it may reuse those offsets.
    pub(crate) fn leave_frames(&mut self, upto: u64) {
        for (first, offset) in &mut self.frames {
            if *first <= upto {
                *offset = 0;
            }
        }
    }

    fn first_unplaced(&self) -> u64 {
        let place = self.window.partition_point(|entry| entry.location.is_some());
        self.window_first + place as u64
    }

    /// Sets the membership that raft-rs starts from, which is that of the applied index.
    pub(crate) fn set_members(&mut self, members: &Membership) {
        self.conf_state = conf_state(members);
    }

    /// The last index that was compacted away.
    pub(crate) const fn truncated(&self) -> u64 {
        self.truncated
    }

    /// Forgets entries up to `upto`, which are applied. The terms and places of the others stay known.
    pub(crate) fn truncate_front(&mut self, upto: u64) {
        let Some(term) = self.term_at(upto).filter(|_| upto > self.truncated) else {
            return;
        };
        self.terms.retain(|(start, _)| *start > upto);
        self.terms.insert(0, (upto, term));
        let first_kept = self
            .frames
            .partition_point(|(first, _)| *first <= upto + 1)
            .saturating_sub(1);
        self.frames.drain(..first_kept);
        while self.window_first <= upto && self.window.pop_front().is_some() {
            self.window_first += 1;
        }
        self.fetched = self.fetched.split_off(&(upto + 1));
        self.payload.drop_up_to(upto);
        self.truncated = upto;
    }

    /// Empties the log, so that it restarts after `entry`.
    pub(crate) fn restore(&mut self, entry: EntryId) {
        let (index, term) = (entry.index.get(), entry.term.get());
        self.truncated = index;
        (self.window_first, self.window) = (index + 1, VecDeque::new());
        self.terms = vec![(index, term)];
        self.frames.clear();
        self.payload = PayloadSums::default();
        self.fetched.clear();
        self.wanted.get_mut().clear();
    }

    /// Empties the log, so that it restarts after a transferred state.
    pub(crate) fn restore_to(&mut self, state: &VolumeState) {
        self.restore(state.last());
        self.cut = (state.size_blocks == 0).then(|| Box::new(state.clone()));
    }

    /// Compacts the meta group's log up to `cut`. At least one later entry must be applied.
    pub(crate) fn cut_at(&mut self, cut: VolumeState) {
        self.truncate_front(cut.index.get());
        // Otherwise `leave_frames` would clear this frame's offset because of compacted entries in it.
        if let Some((first, _)) = self.frames.first_mut() {
            *first = self.truncated + 1;
        }
        self.window.shrink_to_fit();
        self.cut = Some(Box::new(cut));
    }

    pub(crate) fn cut(&self) -> Option<&VolumeState> {
        self.cut.as_deref()
    }

    /// Sets or clears the snapshot that raft-rs is given for followers which need compacted entries.
    pub(crate) fn offer(&mut self, offered: Option<OfferedState>) {
        self.offered = offered;
    }

    /// The followers for which raft-rs has asked for a snapshot since the last call.
    pub(crate) fn take_snapshots_wanted(&mut self) -> Vec<ReplicaId> {
        std::mem::take(self.snapshots_wanted.get_mut())
    }

    pub(crate) fn last(&self) -> u64 {
        self.window_first + self.window.len() as u64 - 1
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Appends an entry, dropping what stood at its index and after.
    pub(crate) fn append(&mut self, index: u64, entry: LogEntry) {
        assert!(
            index <= self.last() + 1,
            "entry {index} leaves a gap after {}",
            self.last()
        );
        assert!(
            index >= self.window_first,
            "entry {index} replaces one that was applied"
        );
        if index <= self.last() {
            self.truncate(index);
        }
        if self.term_at(index - 1) != Some(entry.term) {
            self.terms.push((index, entry.term));
        }
        if let Some(location) = entry.location {
            self.note_frame(index, location.frame_offset);
        }
        let bytes: u64 = match entry.payload.len() {
            0 => u64::from(payload_blocks(&entry.header).unwrap_or(0)) * BLOCK_BYTES,
            length => length as u64,
        };
        self.payload.push(index, bytes);
        self.window.push_back(entry);
    }

    /// An estimate of the payload bytes in the log's entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.payload.bytes_after(index)
    }

    #[allow(clippy::cast_possible_truncation, reason = "an offset within the window")]
    fn truncate(&mut self, index: u64) {
        self.window.truncate((index - self.window_first) as usize);
        pop_from(&mut self.terms, index);
        pop_from(&mut self.frames, index);
        self.fetched.split_off(&index);
        self.payload.drop_after(index - 1);
    }

    fn note_frame(&mut self, index: u64, frame_offset: u64) {
        if self.frames.last().is_none_or(|(_, offset)| *offset != frame_offset) {
            self.frames.push((index, frame_offset));
        }
    }

    #[allow(clippy::cast_possible_truncation, reason = "an offset within the window")]
    pub(crate) fn get(&self, index: u64) -> Option<&LogEntry> {
        index
            .checked_sub(self.window_first)
            .and_then(|offset| self.window.get(offset as usize))
    }

    #[allow(clippy::cast_possible_truncation, reason = "an offset within the window")]
    fn get_mut(&mut self, index: u64) -> Option<&mut LogEntry> {
        index
            .checked_sub(self.window_first)
            .and_then(|offset| self.window.get_mut(offset as usize))
    }

    /// The bytes of payload that are in memory.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.window.iter().map(|entry| entry.payload.len() as u64).sum()
    }

    pub(crate) fn fetched(&self, index: u64) -> Option<&FetchedEntry> {
        self.fetched.get(&index)
    }

    /// Records an entry's location once its log frame is built. Ignored if another entry has taken its index since.
    pub(crate) fn place(&mut self, index: u64, term: u64, location: Location) {
        let Some(entry) = self.get_mut(index).filter(|entry| entry.term == term) else {
            return;
        };
        entry.location = Some(location);
        // Frames are composed in order, but an entry may have been replaced while its predecessors were queued.
        pop_from(&mut self.frames, index);
        self.note_frame(index, location.frame_offset);
    }

    /// Frees the in-memory payload of these entries, which are durable.
    pub(crate) fn release_payload(&mut self, entries: RangeInclusive<u64>) {
        for index in entries {
            if let Some(entry) = self.get_mut(index).filter(|entry| entry.location.is_some()) {
                entry.payload = Bytes::new();
            }
        }
    }

    /// Forgets headers of applied entries beyond `kept_max`.
    pub(crate) fn evict(&mut self, applied: u64, kept_max: usize) {
        while self.window.len() > kept_max
            && self.window_first <= applied
            && self.window.front().is_some_and(|entry| entry.location.is_some())
        {
            self.window.pop_front();
            self.window_first += 1;
        }
    }

    /// The offset of the frame that holds `index`, and the offsets of up to `count - 1` that follow.
    pub(crate) fn frames_from(&self, index: u64, count: usize) -> Vec<u64> {
        let start = self
            .frames
            .partition_point(|(first, _)| *first <= index)
            .saturating_sub(1);
        self.frames[start..]
            .iter()
            .take(count)
            .map(|(_, offset)| *offset)
            .collect()
    }

    /// Caches an old entry that was read back. Returns `false` if it is not in the log, or is in memory.
    pub(crate) fn park(&mut self, index: u64, entry: FetchedEntry) -> bool {
        if index >= self.window_first || self.term_at(index) != Some(entry.term) {
            return false;
        }
        self.fetched.insert(index, entry);
        true
    }

    /// Drops the cached old entries before `index`.
    pub(crate) fn unpark_before(&mut self, index: u64) {
        self.fetched = self.fetched.split_off(&index);
    }

    pub(crate) fn fetched_count(&self) -> usize {
        self.fetched.len()
    }

    pub(crate) fn take_wanted(&mut self) -> Vec<FetchRequest> {
        std::mem::take(self.wanted.get_mut())
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index < self.truncated || index > self.last() {
            return None;
        }
        let run = self.terms.partition_point(|(start, _)| *start <= index);
        self.terms.get(run.checked_sub(1)?).map(|(_, term)| *term)
    }
}

/// raft-rs's form of a group's members.
pub(super) fn conf_state(members: &Membership) -> ConfState {
    let numbers = |members: &[Member]| members.iter().map(|member| member.replica.get()).collect();
    let mut conf_state = ConfState::default();
    conf_state.set_voters(numbers(&members.voters));
    conf_state.set_learners(numbers(&members.learners));
    conf_state
}

/// Converts a transferred state to a raft-rs snapshot. raft-rs refuses one whose members exclude the receiver, as a
/// compacted meta log's may ([`super::compaction`]), so that is added as a learner.
pub(super) fn snapshot_for(state: &VolumeState, receiver: ReplicaId) -> Snapshot {
    let mut members: ConfState = conf_state(&membership_of(state));
    if !state.has_member(receiver) {
        members.learners.push(receiver.get());
    }
    snapshot(state.last(), &members)
}

/// The membership that a transferred state records.
pub(crate) fn membership_of(state: &VolumeState) -> Membership {
    Membership {
        revision: state.revision,
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        replica_last: state.replica_last,
    }
}

/// A raft-rs snapshot without data: only its last entry and its members.
fn snapshot(last: EntryId, members: &ConfState) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = last.index.get();
    metadata.term = last.term.get();
    metadata.set_conf_state(members.clone());
    snapshot
}

/// Drops the pairs that start at `index` or after.
fn pop_from(pairs: &mut Vec<(u64, u64)>, index: u64) {
    while pairs.last().is_some_and(|(start, _)| *start >= index) {
        pairs.pop();
    }
}

/// What an entry costs in raft-rs's size bounds beside its header.
const ENTRY_OVERHEAD: u64 = 16;

impl Storage for GroupLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        assert!(
            high <= self.last() + 1,
            "entries up to {high} of a log that ends at {}",
            self.last()
        );
        if low <= self.truncated {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let size_max = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let mut entries = Vec::new();
        for index in low..high {
            let entry = if let Some(entry) = self.get(index) {
                raft_entry(index, entry.term, &entry.header)
            } else if let Some(entry) = self.fetched.get(&index) {
                raft_entry(index, entry.term, &entry.header)
            } else {
                break;
            };
            size += entry.data.len() as u64 + ENTRY_OVERHEAD;
            if !entries.is_empty() && size > size_max {
                return Ok(entries);
            }
            entries.push(entry);
        }
        if entries.is_empty() && low < high {
            if context.can_async() {
                self.wanted.borrow_mut().push(FetchRequest { low, context });
                return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
            }
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_at(index).ok_or(raft::Error::Store(if index < self.truncated {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        }))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        if let Some(cut) = self.cut() {
            return Ok(snapshot_for(cut, ReplicaId(to)));
        }
        self.snapshots_wanted.borrow_mut().push(ReplicaId(to));
        match &self.offered {
            // raft-rs refuses a snapshot whose members exclude the receiver.
            Some(OfferedState { last, members }) if members.voters.contains(&to) || members.learners.contains(&to) => {
                Ok(snapshot(*last, members))
            }
            _ => Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)),
        }
    }
}

/// The number of payload blocks of the entry with this encoded header; 0 for Raft's own empty entry.
pub(super) fn payload_blocks(header: &Bytes) -> Result<u32, ()> {
    if header.is_empty() {
        return Ok(0);
    }
    BlockCrcs::of_header(header).map(|crcs| crcs.count()).map_err(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(frame_offset: u64, payload_block: u64) -> Location {
        Location {
            frame_offset,
            payload_block,
        }
    }

    fn entry(term: u64, frame_offset: u64) -> LogEntry {
        LogEntry {
            term,
            header: Bytes::from_static(b"h"),
            payload: Bytes::from_static(b"p"),
            location: Some(location(frame_offset, 1)),
        }
    }

    fn entry_id(index: u64, term: u64) -> EntryId {
        let (index, term) = (LogIndex(index), Term(term));
        EntryId { index, term }
    }

    fn log_of(terms: &[u64]) -> GroupLog {
        let mut log = GroupLog::new();
        for (offset, term) in terms.iter().enumerate() {
            log.append(BASE + 1 + offset as u64, entry(*term, 100 * offset as u64));
        }
        log
    }

    #[test]
    fn a_conflicting_entry_replaces_the_tail() {
        let mut log = log_of(&[5, 5, 6, 6]);
        log.append(BASE + 3, entry(7, 900));
        assert_eq!(log.last(), BASE + 3);
        assert_eq!(log.term_at(BASE + 3), Some(7));
        assert_eq!(log.term_at(BASE + 2), Some(5));
        assert_eq!(log.term_at(BASE + 4), None);
        assert_eq!(log.frames_from(BASE + 3, 4), vec![900]);
    }

    #[test]
    fn evicted_entries_are_asked_for_and_served_once_parked() {
        let mut log = log_of(&[5, 5, 5, 5]);
        log.evict(BASE + 3, 1);
        assert!(log.get(BASE + 3).is_none());
        let context = GetEntriesContext::empty(true);
        assert!(log.entries(BASE + 1, BASE + 5, None, context).is_err());
        assert_eq!(log.take_wanted()[0].low, BASE + 1);
        assert_eq!(log.frames_from(BASE + 1, 2), vec![0, 100]);
        let parked = FetchedEntry {
            term: 5,
            header: Bytes::from_static(b"h"),
            payload_block: 1,
        };
        assert!(log.park(BASE + 1, parked.clone()));
        assert!(!log.park(BASE + 2, FetchedEntry { term: 9, ..parked }));
        let entries = log
            .entries(BASE + 1, BASE + 5, None, GetEntriesContext::empty(true))
            .unwrap();
        assert_eq!(entries.len(), 1, "what follows is still on the disk");
        assert_eq!(log.term(BASE + 1), Ok(5), "terms stay known");
    }

    #[test]
    fn what_is_truncated_is_asked_for_as_a_state() {
        let mut log = log_of(&[5, 5, 6, 6]);
        log.truncate_front(BASE + 2);
        assert_eq!((log.first_index(), log.last_index()), (Ok(BASE + 3), Ok(BASE + 4)));
        assert_eq!(log.term(BASE + 2), Ok(5), "what the first entry follows stays known");
        assert_eq!(log.term(BASE + 1), Err(raft::Error::Store(StorageError::Compacted)));
        let context = || GetEntriesContext::empty(true);
        assert!(log.entries(BASE + 2, BASE + 5, None, context()).is_err());
        assert_eq!(log.entries(BASE + 3, BASE + 5, None, context()).unwrap().len(), 2);
        assert_eq!(log.frames_from(BASE + 3, 2), vec![200, 300]);
        assert!(log.snapshot(0, 7).is_err(), "there is no mark");
        let offered = |learner| {
            let mut members = ConfState::default();
            members.set_voters(vec![1, 2]);
            members.set_learners(vec![learner]);
            let last = entry_id(BASE + 4, 6);
            Some(OfferedState { last, members })
        };
        log.offer(offered(8));
        assert!(
            log.snapshot(0, 7).is_err(),
            "raft-rs would refuse a state without its receiver"
        );
        log.offer(offered(7));
        let metadata = log.snapshot(0, 7).unwrap().take_metadata();
        assert_eq!((metadata.index, metadata.term), (BASE + 4, 6));
        assert_eq!(log.take_snapshots_wanted(), [7; 3].map(ReplicaId));
    }

    #[test]
    fn a_state_restarts_the_log() {
        let mut log = log_of(&[5, 5, 6, 6]);
        log.restore(entry_id(BASE + 9, 8));
        assert_eq!((log.first_index(), log.last_index()), (Ok(BASE + 10), Ok(BASE + 9)));
        assert_eq!(log.term(BASE + 9), Ok(8));
        assert_eq!(log.term_at(BASE + 4), None);
        log.append(BASE + 10, entry(8, 900));
        assert_eq!((log.last(), log.frames_from(BASE + 10, 1)), (BASE + 10, vec![900]));
    }

    #[test]
    fn entries_that_are_not_applied_are_never_evicted() {
        let mut log = log_of(&[5, 5, 5, 5]);
        log.evict(BASE + 1, 0);
        assert!(log.get(BASE + 1).is_none());
        assert!(log.get(BASE + 2).is_some());
    }

    #[test]
    fn a_stale_placement_is_ignored() {
        let mut log = log_of(&[5]);
        log.append(
            BASE + 2,
            LogEntry {
                location: None,
                ..entry(6, 0)
            },
        );
        log.place(BASE + 2, 5, location(7, 7));
        assert_eq!(log.get(BASE + 2).unwrap().location, None);
        log.place(BASE + 2, 6, location(700, 9));
        log.release_payload(BASE + 1..=BASE + 2);
        let placed = log.get(BASE + 2).unwrap();
        assert_eq!((placed.location.unwrap().payload_block, placed.payload.len()), (9, 0));
    }
}

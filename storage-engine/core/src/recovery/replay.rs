//! Log replay: rebuilds a disk's Raft groups from its records, in one pass and in order.
//!
//! An entry is retained when it is read, and applied only when it is known to be committed, normally from a hard state. So an entry
//! that a later leader replaced never touches the map. The remaining entries stay in the Raft log for raft-rs to decide.
//!
//! A membership change also proves a commit: a leader proposes one only after it has applied the previous one. Without this rule, a
//! replica whose hard state lagged could start with a configuration more than one change behind its log. It could then be elected by a
//! quorum that does not intersect those of the current configuration (`group::members`).
//!
//! An elided entry (the stub that a witness gets for a write) proves its own commit. So a witness never leads with
//! such an entry unapplied, which it would have to replicate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_api::units::Lba;
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::frame::MovedRun;
use cairn_format::member::MemberChange;
use cairn_format::transfer::{CHECKPOINTED, Transfer};
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::HardState;

use super::logged_transfer::Staging;
use super::lost::LostReplicas;
use super::refusal::Contradiction;
use crate::disk::MapFootprint;
use crate::disk::page_read::PageRead;
use crate::disk::pager::Arrival;
use crate::event::{DiskFault, GroupSpec};
use crate::group::{ApplyOutcome, BASE, Location, LogEntry, Recovered, apply_header, evicted_for, membership_of};
use crate::log::recovery::{RecoveredRecord, RecoverySink};
use crate::map::{BlockMap, DiskBlock, DiskRun, Missing, Touching};
use crate::mutation::{Seeded, mutated};

/// How many headers of applied entries each group keeps in memory during replay.
const HEADERS_KEPT: usize = 4096;
/// The limit on evicted leaves that are requested at once.
const AHEAD_MAX: usize = 256;
/// Slots of a transfer that are rolled back before their garbage is accounted for.
const ROLLBACK_SLOTS: u64 = 1 << 16;

/// The state of log replay: the groups that were rebuilt so far.
///
/// # After a checkpoint
/// The groups start as the checkpoint has them. The log's beginning precedes the moment of the checkpoint, so the log
/// repeats some of what the checkpoint contains.
///
/// - *Entries* that are already applied are only put into the Raft log. An entry that leaves a gap after the log's
///   beginning was later replaced or rewritten, or its predecessor would be there.
/// - *Rewritten entries* (`group::uncommitted`) are already in the Raft log, and all entries after them stay.
/// - *Hard states* may be older than the checkpoint's. Terms and commit indices only rise, and within a term a vote is
///   never taken back.
/// - *Records of a group before its creation* belong to another replica, which was dropped before the checkpoint, and
///   are ignored. The checkpoint has the sequence of the frame with the creation.
/// - *A transfer* continues from where the checkpoint has it. It is installed at its `StageDone` record, or rolled back
///   before the next entry is applied. If the checkpoint contains the installation, only the Raft log restarts at that
///   record.
/// - *Leaves* of the checkpoint may be evicted (`crate::disk::pager`). A record that needs them waits, and so do all
///   later records.
/// - *Moved blocks*: a slot with the old location gets the new one. `maintenance::collect` explains why the order does
///   not matter. A move from before the checkpoint began is contained in it, and must not be repeated: the old location
///   may have been reused since, even for the same block of the volume.
pub(crate) struct Replay {
    groups: BTreeMap<GroupId, Recovered>,
    /// Replicas of the checkpoint whose creation is still to come in the log.
    upcoming: BTreeMap<GroupId, Recovered>,
    /// Groups that were dropped before the checkpoint. Their remaining records in the log are ignored.
    past: BTreeSet<GroupId>,
    /// The first frame that was composed after the checkpoint was begun.
    next_sequence: u64,
    /// The replica id under which each group was last dropped.
    dropped: BTreeMap<GroupId, ReplicaId>,
    /// The last change of members in each group's log that is not known to be committed.
    changes: BTreeMap<GroupId, u64>,
    /// The transfers that are replayed from the log.
    stagings: BTreeMap<GroupId, Staging>,
    pub(super) lost: LostReplicas,
    /// The first record that contradicts the log before it.
    pub(crate) problem: Option<Contradiction>,
    /// The pending steps, in order.
    steps: VecDeque<ReplayStep>,
    /// The evicted leaves that the first pending step needs, and some that later steps will need.
    missing: Option<MissingLeaves>,
    footprint: MapFootprint,
    seeded: Seeded,
}

/// Leaves of a group's map that are needed and evicted.
struct MissingLeaves {
    group: GroupId,
    leaves: Missing,
}

/// One step of the replay.
#[allow(clippy::large_enum_variant, reason = "nearly every step is a record")]
enum ReplayStep {
    /// Processes the next record of the log.
    Record(RecoveredRecord),
    /// Applies what is known to be committed, up to this index.
    Commit(GroupId, u64),
}

impl MapFootprint {
    /// Discards a map and frees its blocks.
    fn discard(&mut self, group: GroupId, map: &mut BlockMap) {
        self.discarded.discard(&mut self.segments, &mut self.pager, group, map);
    }

    /// Accounts for the garbage and the memory of a map that has changed.
    fn account(&mut self, map: &mut BlockMap) {
        for run in map.take_garbage() {
            self.segments.gone(run);
        }
        self.pager.weigh(map);
    }
}

impl Replay {
    /// A replay without any group. `footprint` accounts for the maps' disk space and memory.
    pub(crate) fn new(seeded: Seeded, footprint: MapFootprint) -> Self {
        Self {
            groups: BTreeMap::new(),
            upcoming: BTreeMap::new(),
            past: BTreeSet::new(),
            next_sequence: 0,
            dropped: BTreeMap::new(),
            changes: BTreeMap::new(),
            stagings: BTreeMap::new(),
            lost: LostReplicas::default(),
            problem: None,
            steps: VecDeque::new(),
            missing: None,
            footprint,
            seeded,
        }
    }

    /// Starts from a checkpoint's groups. The log begins with the frame `begins`, and `next_sequence` is the first
    /// frame that was composed after the checkpoint began.
    pub(crate) fn behind(
        self,
        begins: u64,
        next_sequence: u64,
        mut groups: BTreeMap<GroupId, Recovered>,
        dropped: BTreeMap<GroupId, ReplicaId>,
    ) -> Self {
        for found in groups.values_mut() {
            found.map.set_seeded(self.seeded);
        }
        let (upcoming, groups) = groups
            .into_iter()
            .partition(|(_, found)| found.created_sequence >= begins);
        Self {
            groups,
            upcoming,
            past: dropped.keys().copied().collect(),
            dropped,
            next_sequence,
            ..self
        }
    }

    /// Drops a replica that has lost a page of its map. Its later records are ignored.
    pub(crate) fn lose(&mut self, group: GroupId, what: String) {
        let is_upcoming: bool = self.upcoming.contains_key(&group);
        let Some(mut found) = self.upcoming.remove(&group).or_else(|| self.groups.remove(&group)) else {
            return;
        };
        self.footprint.discard(group, &mut found.map);
        self.changes.remove(&group);
        self.past.insert(group);
        self.dropped.insert(group, found.replica);
        self.lost.add(found, what, is_upcoming);
    }

    /// Runs the pending steps until one needs evicted leaves.
    pub(crate) fn go_on(&mut self) {
        self.missing = None;
        while let Some(step) = self.steps.pop_front() {
            let missing = match &step {
                ReplayStep::Commit(group, index) => self.commit(*group, *index),
                ReplayStep::Record(record) => self.evicted_for(record),
            };
            if let Some(missing) = missing {
                self.missing = Some(missing);
                return self.steps.push_front(step);
            }
            if let ReplayStep::Record(record) = step {
                self.take(record);
            }
            self.footprint
                .pager
                .evict_excess(&mut self.groups, |found| &mut found.map);
        }
    }

    /// The page reads to start for the missing leaves; `None` if no leaf is missing.
    pub(crate) fn wanted(&mut self) -> Option<Vec<PageRead>> {
        let MissingLeaves { group, leaves } = self.missing.as_ref()?;
        let found = self.groups.get(group)?;
        Some(self.footprint.pager.begin(*group, &found.map, leaves.clone()))
    }

    /// Handles a completed read of a map page.
    pub(crate) fn page_read(&mut self, page: PageRead, result: Result<Bytes, DiskFault>) -> Arrival {
        match self.groups.get_mut(&page.group()) {
            Some(found) => {
                let arrival: Arrival = self.footprint.pager.arrived(&mut found.map, page, result);
                self.footprint.account(&mut found.map);
                arrival
            }
            None => Arrival::Done,
        }
    }

    /// The evicted leaves that a record needs. Entries that it commits are applied by a separate step.
    fn evicted_for(&self, record: &RecoveredRecord) -> Option<MissingLeaves> {
        let (group, leaves): (&GroupId, Missing) = match record {
            RecoveredRecord::Moved { group, runs, sequence } if *sequence >= self.next_sequence => {
                let map = &self.groups.get(group)?.map;
                let missing = |run: &MovedRun| {
                    let end = run.lba.saturating_add(u64::from(run.blocks));
                    map.evicted_for(Touching::All, run.lba..end)
                };
                (group, runs.iter().flat_map(missing).collect())
            }
            RecoveredRecord::StageBlocks { group, portion, .. } => {
                let found = self.groups.get(group)?;
                let staging = self.stagings.get(group)?;
                (group, found.map.look(|own| staging.is_kept(own, portion)).err()?)
            }
            _ => return None,
        };
        let group = *group;
        (!leaves.is_empty()).then_some(MissingLeaves { group, leaves })
    }

    /// Whether the group's records at this point of the log belong to a replica that was dropped before the checkpoint.
    fn is_superseded(&self, group: GroupId) -> bool {
        !self.groups.contains_key(&group) && (self.upcoming.contains_key(&group) || self.past.contains(&group))
    }

    /// Describes entries that the checkpoint proves durable, but that the completely read log lacks. An earlier
    /// release's checkpoint does not vouch for its last frames, but no entry is applied before it is durable.
    pub(crate) fn shortfall(&self) -> Option<String> {
        self.groups.iter().find_map(|(group, found)| {
            let (commit, last): (u64, u64) = (found.log.hard_state().commit, found.log.last());
            (commit > last).then(|| format!("group {group} had applied entry {commit}, and its log ends at {last}"))
        })
    }

    /// Ends the replay. Returns the groups, and the disk space and memory of their maps.
    pub(crate) fn finish(mut self) -> (BTreeMap<GroupId, Recovered>, MapFootprint) {
        // Read-ahead for entries that were never applied may still be in flight when the log ends.
        self.footprint.pager.forget_reads();
        // A replica whose creation record is not in the log does not exist.
        for (group, mut found) in std::mem::take(&mut self.upcoming) {
            self.footprint.discard(group, &mut found.map);
        }
        for found in self.groups.values_mut() {
            if mutated!(self.seeded, RecoveryForgetsLastEntry) {
                found.applied = found.log.hard_state().commit;
                found.applied_term = found.log.term_at(found.applied).unwrap_or(BASE);
            }
            if mutated!(self.seeded, HardStateForgotten) {
                let mut hard_state = HardState::default();
                hard_state.set_term(BASE);
                hard_state.set_commit(found.log.hard_state().commit);
                found.log.set_hard_state(hard_state);
            }
        }
        (self.groups, self.footprint)
    }

    pub(crate) fn dropped(&self) -> &BTreeMap<GroupId, ReplicaId> {
        &self.dropped
    }

    /// Replays a replica's creation or, with `floor`, its reset to an empty state that must catch up to that entry.
    fn created(&mut self, spec: GroupSpec, replica: ReplicaId, floor: Option<EntryId>, sequence: u64) {
        let group = spec.group;
        self.lost.created(group, replica);
        let is_awaited = |found: &Recovered| found.created_sequence == sequence;
        if self.upcoming.get(&group).is_some_and(is_awaited) {
            self.groups.extend(self.upcoming.remove_entry(&group));
            if let Some(found) = self.groups.get_mut(&group) {
                found.floor = floor.filter(|floor| floor.index.get() > found.applied);
            }
            return;
        }
        // The record is stale if the checkpoint has a later replica of the group, or has dropped this one or a later
        // one.
        let is_past = self.upcoming.contains_key(&group)
            || self.past.contains(&group) && self.dropped.get(&group).is_some_and(|dropped| *dropped >= replica);
        if is_past {
            return;
        }
        self.stagings.remove(&group);
        if let Some(floor) = floor
            && let Some(found) = self.groups.remove(&group)
        {
            self.changes.remove(&group);
            let (mut renewed, discarded) = found.renewed(floor);
            if let Some(mut map) = discarded {
                self.footprint.discard(group, &mut map);
            }
            renewed.created_sequence = sequence;
            self.groups.insert(group, renewed);
        }
        let found = self.groups.entry(group).or_insert_with(|| Recovered {
            created_sequence: sequence,
            ..Recovered::empty(spec, replica)
        });
        found.map.set_seeded(self.seeded);
    }

    fn entry(&mut self, group: GroupId, index: u64, entry: LogEntry) {
        if self.is_superseded(group) {
            return;
        }
        let Some(found) = self.groups.get_mut(&group) else {
            return self.complain(Contradiction::EntryOfNoGroup(group, index));
        };
        if let Some(begins) = found.begins.map(|begins| begins.index.get())
            && (index <= begins || (index > found.log.last() + 1 && found.log.last() == begins))
        {
            return;
        }
        if found.log.term_at(index) == Some(entry.term) {
            return;
        }
        let is_repeated = found.begins.is_some() && found.applied == found.checkpointed;
        if index > found.log.last() + 1 || (index <= found.applied && !is_repeated) {
            let (last, applied) = (found.log.last(), found.applied);
            return self.complain(Contradiction::EntryOutOfOrder {
                group,
                index,
                last,
                applied,
            });
        }
        let is_change = EntryHeader::is_members(&entry.header);
        let is_salvage: bool = is_change
            && matches!(
                EntryHeader::decode(&entry.header),
                Ok(EntryHeader::Members {
                    change: MemberChange::Salvage(_)
                })
            );
        let (term, is_elided): (u64, bool) = (entry.term, EntryHeader::is_elided(&entry.header));
        found.log.append(index, entry);
        if is_salvage {
            // A salvage entry is committed once it is in the log. The hard state with its commit index and term may
            // have been lost with the next frame.
            let mut hard_state: HardState = found.log.hard_state().clone();
            if hard_state.term < term {
                (hard_state.term, hard_state.vote) = (term, 0);
            }
            found.log.set_hard_state(hard_state);
            self.changes.remove(&group);
            return self.committed(group, index);
        }
        if self.changes.get(&group).is_some_and(|change| *change >= index) {
            self.changes.remove(&group);
        }
        if is_change && let Some(before) = self.changes.insert(group, index) {
            self.committed(group, before);
        }
        if is_elided {
            self.committed(group, index);
        }
    }

    /// Replays the beginning of a state transfer. The entries up to `staging.have` were committed by then.
    fn stage_begun(&mut self, group: GroupId, staging: Staging) {
        if self.is_superseded(group) {
            return;
        }
        if !self.groups.contains_key(&group) {
            return self.complain(Contradiction::RecordOfNoGroup(group, "a state"));
        }
        // Portions are compared with the map when they are replayed, which is after the committed entries are applied.
        self.committed(group, staging.have.get());
        let before: Option<Staging> = self.stagings.remove(&group);
        if staging.term != CHECKPOINTED {
            self.stagings.insert(group, staging.following(before));
        }
    }

    /// Replaces the replica's state by the transferred one, as `Group::install` does.
    fn stage_done(&mut self, group: GroupId, state: &VolumeState) {
        if self.is_superseded(group) {
            return;
        }
        // The entries after the transferred state are gone, so their membership changes prove no commit.
        self.changes.remove(&group);
        let staging: Option<Staging> = self.stagings.remove(&group);
        let Some(found) = self.groups.get_mut(&group) else {
            return self.complain(Contradiction::RecordOfNoGroup(group, "the end of a state"));
        };
        if let Some(begins) = found.begins.filter(|_| state.index.get() <= found.checkpointed) {
            // The checkpoint already contains the installed state.
            return found.log.restore(begins);
        }
        match staging.map(|staging| staging.finish(state)) {
            Some(Ok(mut map)) => {
                // Kept blocks are in both maps, so they are counted again before the old map is discarded.
                map.data().for_each(|run| self.footprint.segments.born(run));
                self.footprint.pager.weigh(&mut map);
                self.footprint
                    .discard(group, &mut std::mem::replace(&mut found.map, map));
            }
            Some(Err(flaw)) => return self.complain(Contradiction::StateFlawed(group, state.index, flaw)),
            None if state.is_witness(found.replica) => found.map.install_mirrored(LogIndex(found.applied), state),
            None if found.map.transfer().and_then(Transfer::completed) == Some(state.last()) => {
                found.map.install_transfer(state);
            }
            None => return self.complain(Contradiction::StateMissing(group)),
        }
        let (index, term) = (state.index.get(), state.term.get());
        found.membership = membership_of(state);
        (found.epoch, found.holder, found.standing) = (state.epoch, state.holder, state.standing);
        found.reservations.clone_from(&state.reservations);
        (found.applied, found.applied_term) = (index, term);
        found.log.restore_to(state);
        let mut hard_state = found.log.hard_state().clone();
        if hard_state.term < term {
            // A vote in that term would have been durable before.
            hard_state.set_term(term);
            hard_state.set_vote(0);
        }
        hard_state.commit = index;
        found.log.set_hard_state(hard_state);
        found.floor = None;
    }

    /// Schedules the entries up to `index`, which are in the log and committed, to be applied before any other step.
    fn committed(&mut self, group: GroupId, index: u64) {
        self.steps.push_front(ReplayStep::Commit(group, index));
    }

    /// Applies the committed entries up to `index`. Returns the evicted leaves that must be loaded first, if any.
    fn commit(&mut self, group: GroupId, index: u64) -> Option<MissingLeaves> {
        let found = self.groups.get_mut(&group)?;
        let mut hard_state = found.log.hard_state().clone();
        if hard_state.commit < index {
            hard_state.commit = index;
            found.log.set_hard_state(hard_state);
        }
        let applied = apply_to(found, index, &mut self.footprint, self.seeded);
        self.footprint.account(&mut found.map);
        match applied {
            Ok(leaves) => (!leaves.is_empty()).then_some(MissingLeaves { group, leaves }),
            Err(problem) => {
                self.complain(problem);
                None
            }
        }
    }

    fn hard_state(&mut self, group: GroupId, mut hard_state: HardState) {
        if self.is_superseded(group) {
            return;
        }
        let Some(found) = self.groups.get_mut(&group) else {
            return self.complain(Contradiction::RecordOfNoGroup(group, "a hard state"));
        };
        let commit = hard_state.commit;
        if commit > found.log.last() {
            let last = found.log.last();
            return self.complain(Contradiction::CommitBeyondLog { group, commit, last });
        }
        let before = found.log.hard_state();
        let known = before.commit;
        let is_older = (hard_state.term, hard_state.vote != 0) < (before.term, before.vote != 0);
        if is_older && found.begins.is_some() {
            (hard_state.term, hard_state.vote) = (before.term, before.vote);
        }
        found.log.set_hard_state(HardState {
            commit: commit.max(known),
            ..hard_state
        });
        let held_back = u64::from(mutated!(self.seeded, RecoveryForgetsLastEntry));
        self.committed(group, commit.saturating_sub(held_back));
    }

    fn moved(&mut self, group: GroupId, runs: &[MovedRun], sequence: u64) {
        if sequence < self.next_sequence {
            return;
        }
        let segments = runs.iter().map(|run| self.footprint.segments.segment_of(run.to));
        self.lost.moved_to.extend(segments);
        // A group that was dropped since refers to no block any more.
        let Some(found) = self.groups.get_mut(&group) else {
            return;
        };
        for run in runs {
            if found.spec.size_blocks == 0 {
                found.log.relocate(run.lba, run.from, run.to);
                continue;
            }
            for at in 0..u64::from(run.blocks) {
                let (old, new) = (DiskBlock(run.from + at), DiskBlock(run.to + at));
                if found.map.relocate(Lba(run.lba + at), old, new) == Ok(true) {
                    self.footprint.segments.gone(DiskRun::new(old.0, 1));
                    self.footprint.segments.born(DiskRun::new(new.0, 1));
                    if let Some(staging) = self.stagings.get_mut(&group) {
                        staging.relocate(Lba(run.lba + at), old, new);
                    }
                }
            }
        }
        self.footprint.account(&mut found.map);
    }

    fn drop_group(&mut self, group: GroupId) {
        self.lost.dropped(group);
        self.changes.remove(&group);
        if let Some(mut found) = self.groups.remove(&group) {
            self.dropped.insert(group, found.replica);
            self.footprint.discard(group, &mut found.map);
        }
    }

    fn complain(&mut self, problem: Contradiction) {
        tracing::error!(%problem, "the log contradicts itself");
        self.problem.get_or_insert(problem);
    }
}

/// Applies committed entries until one needs evicted leaves. Returns those leaves, and the ones that the next entries
/// need.
fn apply_to(
    found: &mut Recovered,
    commit: u64,
    footprint: &mut MapFootprint,
    seeded: Seeded,
) -> Result<Missing, Contradiction> {
    while found.applied < commit && found.map.transfer().is_some() {
        found.map.begin_rollback();
        let missing: Missing = found.map.roll_back(ROLLBACK_SLOTS);
        footprint.account(&mut found.map);
        if !missing.is_empty() {
            return Ok(missing);
        }
    }
    while found.applied < commit {
        let index = found.applied + 1;
        let group = found.spec.group;
        let Some(entry) = found.log.get(index) else {
            return Err(Contradiction::EntryMissing(group, index));
        };
        if !entry.header.is_empty() {
            let mut header = EntryHeader::decode(&entry.header)
                .map_err(|error| Contradiction::EntryUndecodable(group, index, error))?;
            if let EntryHeader::Resize { size_blocks } = &mut header
                && mutated!(seeded, ResizeNotReplayed)
            {
                *size_blocks = 1;
            }
            if let EntryHeader::Write { block_crcs, .. } = &mut header
                && block_crcs.len() > 1
                && mutated!(seeded, LastBlockNotRebuilt)
            {
                block_crcs.pop();
            }
            let missing = evicted_for(&header, &found.map);
            if !missing.is_empty() {
                return Ok(with_read_ahead(found, missing, index + 1..=commit));
            }
            let is_snapshot = matches!(header, EntryHeader::SnapshotCreate { .. });
            let late = u64::from(is_snapshot && mutated!(seeded, SnapshotAtAnotherIndex));
            let payload_block = entry.location.map_or(0, |location| location.payload_block);
            let outcome = apply_header(
                &header,
                LogIndex(index + late),
                payload_block,
                &mut found.map,
                (&mut found.epoch, &mut found.holder),
                (&mut found.reservations, &mut found.standing),
                seeded,
            );
            if outcome == ApplyOutcome::Done && header.payload_blocks() > 0 {
                let blocks = u64::from(header.payload_blocks());
                footprint.segments.born(DiskRun::new(payload_block, blocks));
                footprint.account(&mut found.map);
            }
            if outcome == ApplyOutcome::Elided {
                let (index, term): (LogIndex, Term) = (LogIndex(index), Term(entry.term));
                found.map.raise_mirrored(EntryId { index, term });
            }
            if let ApplyOutcome::Members(change) = outcome
                && !mutated!(seeded, MembersForgotten)
            {
                found.membership.apply(LogIndex(index), &change);
            }
        }
        found.applied_term = entry.term;
        found.applied = index;
    }
    found.floor.take_if(|floor| floor.index.get() <= found.applied);
    // A later record may replace an entry that the checkpoint has applied, until replay passes the checkpoint.
    if found.spec.size_blocks != 0 && (found.applied > found.checkpointed || found.begins.is_none()) {
        found.log.evict(found.applied, HEADERS_KEPT);
    }
    Ok(Missing::new())
}

/// Adds the evicted leaves that the `next` entries will need, so that all are read with one wait.
fn with_read_ahead(found: &Recovered, mut missing: Missing, next: RangeInclusive<u64>) -> Missing {
    for index in next {
        let header = found.log.get(index).map(|entry| EntryHeader::decode(&entry.header));
        if missing.len() >= AHEAD_MAX {
            break;
        }
        if let Some(Ok(header)) = header {
            missing.extend(evicted_for(&header, &found.map));
        }
    }
    missing
}

impl RecoverySink for Replay {
    fn record(&mut self, record: RecoveredRecord) {
        self.steps.push_back(ReplayStep::Record(record));
        if self.missing.is_none() {
            self.go_on();
        }
    }
}

impl Replay {
    fn take(&mut self, record: RecoveredRecord) {
        match record {
            RecoveredRecord::Entry { placed, header } => {
                let location = Some(Location {
                    frame_offset: placed.frame_offset,
                    payload_block: placed.payload_block,
                });
                // A copy, so that an entry header that is kept does not pin the whole frame header.
                let header = Bytes::copy_from_slice(&header);
                let entry = LogEntry {
                    term: placed.term.get(),
                    header,
                    payload: Bytes::new(),
                    location,
                };
                self.entry(placed.group, placed.index.get(), entry);
            }
            RecoveredRecord::HardState {
                group,
                term,
                vote,
                commit,
            } => {
                let mut hard_state = HardState::default();
                hard_state.set_term(term.get());
                hard_state.set_vote(vote.get());
                hard_state.set_commit(commit.get());
                self.hard_state(group, hard_state);
            }
            RecoveredRecord::StageBegin {
                group,
                mark,
                term,
                have,
            } => self.stage_begun(group, Staging::new(mark, term, have)),
            RecoveredRecord::StageBlocks {
                group,
                portion,
                payload_block,
            } => {
                if let Some((staging, found)) = self.stagings.get_mut(&group).zip(self.groups.get(&group)) {
                    staging.take(&portion, payload_block, &found.map);
                }
            }
            RecoveredRecord::StageDone { group, state } => self.stage_done(group, &state),
            RecoveredRecord::GroupCreated {
                spec,
                replica,
                index,
                term,
                sequence,
            } => {
                let floor = (index.get() != BASE).then_some(EntryId { index, term });
                self.created(spec, replica, floor, sequence);
            }
            RecoveredRecord::Moved { group, runs, sequence } => self.moved(group, &runs, sequence),
            RecoveredRecord::GroupDropped(group) => self.drop_group(group),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::{DiskId, Epoch, NodeId, Term};
    use cairn_format::member::Member;
    use cairn_format::superblock::Geometry;

    use super::*;
    use crate::disk::pager::Pager;
    use crate::disk::space::discarded::DiscardedMaps;
    use crate::disk::space::segments::Segments;
    use crate::log::Placed;
    use crate::map::MapRun;

    const GROUP: GroupId = GroupId(7);

    fn member(number: u8) -> Member {
        Member::data(
            ReplicaId(u64::from(number)),
            NodeId::from_bytes([number; 16]),
            DiskId::from_bytes([number; 16]),
        )
    }

    fn footprint() -> MapFootprint {
        let geometry = Geometry::for_device(1 << 30, 4 << 20).unwrap();
        MapFootprint {
            pager: Pager::new(0),
            segments: Segments::new(geometry),
            discarded: DiscardedMaps::default(),
        }
    }

    fn created(replica: u64) -> Replay {
        let mut replay = Replay::new(Seeded::default(), footprint());
        create(&mut replay, replica);
        replay
    }

    fn create(replay: &mut Replay, replica: u64) {
        replay.record(RecoveredRecord::GroupCreated {
            spec: GroupSpec {
                base: None,
                group: GROUP,
                size_blocks: 100,
                members: vec![member(1), member(2), member(3)],
            },
            replica: ReplicaId(replica),
            index: LogIndex(BASE),
            term: Term(BASE),
            sequence: 1,
        });
    }

    fn commit_first_entry(replay: &mut Replay) {
        replay.record(RecoveredRecord::HardState {
            group: GROUP,
            term: Term(6),
            vote: ReplicaId(0),
            commit: LogIndex(BASE + 1),
        });
    }

    fn entry(replay: &mut Replay, index: u64, term: u64, change: Option<MemberChange>) {
        let header = change.map_or_else(Bytes::new, |change| EntryHeader::Members { change }.encode());
        let placed = Placed {
            group: GROUP,
            term: Term(term),
            index: LogIndex(index),
            payload_block: 0,
            frame_offset: 4096 * index,
        };
        replay.record(RecoveredRecord::Entry { placed, header });
    }

    fn voters(replay: Replay) -> (Vec<u64>, u64, u64) {
        assert_eq!(replay.problem, None);
        let found = &replay.finish().0[&GROUP];
        let voters = found.membership.voters.iter().map(|voter| voter.replica.get());
        (voters.collect(), found.applied, found.log.hard_state().commit)
    }

    /// Otherwise a replica could start with members two changes behind its log.
    #[test]
    fn a_change_proves_that_the_one_before_it_is_committed() {
        let mut replay = created(1);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::Remove(ReplicaId(3))));
        entry(&mut replay, BASE + 2, 6, None);
        entry(&mut replay, BASE + 3, 6, Some(MemberChange::Remove(ReplicaId(2))));
        assert_eq!(voters(replay), (vec![1, 2], BASE + 1, BASE + 1));
    }

    #[test]
    fn a_change_that_was_replaced_proves_nothing() {
        let mut replay = created(1);
        entry(&mut replay, BASE + 1, 6, None);
        entry(&mut replay, BASE + 2, 6, Some(MemberChange::Remove(ReplicaId(3))));
        entry(&mut replay, BASE + 2, 7, None);
        entry(&mut replay, BASE + 3, 7, Some(MemberChange::Remove(ReplicaId(2))));
        assert_eq!(voters(replay), (vec![1, 2, 3], BASE, BASE));
    }

    /// The copies of the others may not have become durable.
    #[test]
    fn a_rewritten_entry_keeps_the_entries_after_it() {
        let mut replay = created(1);
        for index in [1, 2, 3, 4, 1, 2] {
            entry(&mut replay, BASE + index, 6, None);
        }
        assert_eq!(replay.problem, None);
        let found = replay.finish().0.remove(&GROUP).unwrap();
        assert_eq!(found.log.last(), BASE + 4);
    }

    #[test]
    fn a_log_that_ends_before_what_the_checkpoint_has_applied_falls_short() {
        let (mut groups, footprint) = created(1).finish();
        let found: &mut Recovered = groups.get_mut(&GROUP).unwrap();
        (found.applied, found.checkpointed) = (BASE + 2, BASE + 2);
        found.begins = Some(crate::group::BASE_ENTRY);
        found.log.set_hard_state(HardState {
            commit: BASE + 2,
            ..HardState::default()
        });
        let mut replay = Replay::new(Seeded::default(), footprint).behind(2, 4, groups, BTreeMap::new());
        entry(&mut replay, BASE + 1, 6, None);
        assert!(replay.shortfall().is_some());
        entry(&mut replay, BASE + 2, 6, None);
        assert_eq!((replay.shortfall(), replay.problem), (None, None));
    }

    /// The place that a block has left may hold a later version of the same block by the time of the checkpoint.
    #[test]
    fn a_move_from_before_the_checkpoint_is_not_repeated() {
        for (sequence, expected) in [(3, 5000), (4, 6000)] {
            let mut replay: Replay = created(1);
            let write = EntryHeader::Write {
                epoch: Epoch(0),
                lba: Lba(0),
                block_crcs: vec![1],
            };
            let placed = Placed {
                group: GROUP,
                term: Term(6),
                index: LogIndex(BASE + 1),
                payload_block: 5000,
                frame_offset: 4999 * 4096,
            };
            replay.record(RecoveredRecord::Entry {
                placed,
                header: write.encode(),
            });
            commit_first_entry(&mut replay);
            let (groups, footprint) = replay.finish();
            let mut replay = Replay::new(Seeded::default(), footprint).behind(2, 4, groups, BTreeMap::new());
            let runs: Vec<MovedRun> = vec![MovedRun {
                lba: 0,
                from: 5000,
                to: 6000,
                blocks: 1,
            }];
            replay.record(RecoveredRecord::Moved {
                group: GROUP,
                runs,
                sequence,
            });
            let groups = replay.finish().0;
            let run = groups[&GROUP].map.runs(Lba(0), 1).next();
            assert!(
                matches!(run, Some(MapRun::Data { block, .. }) if block == DiskBlock(expected)),
                "{run:?}"
            );
        }
    }

    #[test]
    fn members_are_those_of_what_is_applied() {
        let mut replay = created(4);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::AddLearner(member(4))));
        commit_first_entry(&mut replay);
        let found = replay.finish().0.remove(&GROUP).unwrap();
        assert_eq!(found.replica, ReplicaId(4));
        assert_eq!(found.membership.learners, [member(4)]);
        assert_eq!(found.membership.revision, LogIndex(BASE + 1));
    }

    #[test]
    fn a_dropped_group_starts_empty_under_another_replica_id() {
        let mut replay = created(1);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::Remove(ReplicaId(3))));
        replay.record(RecoveredRecord::GroupDropped(GROUP));
        assert_eq!(replay.dropped()[&GROUP], ReplicaId(1));
        create(&mut replay, 4);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::Remove(ReplicaId(3))));
        assert_eq!(voters(replay), (vec![1, 2, 3], BASE, BASE));
    }
}

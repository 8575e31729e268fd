//! Log replay: rebuilds a disk's Raft groups from its records, in one pass and in order.
//!
//! An entry is retained when it is read, and applied only when it is known to be committed, normally from a hard state. So an entry
//! that a later leader replaced never touches the map. The remaining entries stay in the Raft log for raft-rs to decide.
//!
//! A membership change also proves a commit: a leader proposes one only after it has applied the previous one. Without this rule, a
//! replica whose hard state lagged could start with a configuration more than one change behind its log. It could then be elected by a
//! quorum that does not intersect those of the current configuration (`group::members`).
//!
//! An elided entry proves its own commit. So a witness never leads with one that it has not applied, and would have to send on.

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

/// Headers kept of each group while replaying, beyond those that are not applied.
const HEADERS_KEPT: usize = 4096;
/// Leaves that are asked for at once.
const AHEAD_MAX: usize = 256;
/// Slots of a transfer that are rolled back before their garbage is accounted for.
const ROLLBACK_SLOTS: u64 = 1 << 16;

/// The groups found so far.
///
/// # Behind a checkpoint
/// The groups are those of the checkpoint, and the log is read from its beginning, which lies before the moment of the
/// checkpoint: it repeats some of what the checkpoint contains already.
///
/// - *Entries* that are applied already are only put into the Raft log. One that leaves a gap behind the log's beginning was
///   replaced later, by an entry behind the beginning, or written anew there: otherwise the one before it would be there.
/// - *Entries that were written anew* (`group::uncommitted`) are there already, and all that stands behind them stays.
/// - *Hard states* may be older than the checkpoint's: terms and commits only rise, and so does the vote of a term from nobody to somebody.
/// - *Records of a group before its creation* are of another replica, which was dropped before the checkpoint: they mean nothing.
///   The checkpoint says by the sequence of its frame where the creation stands.
/// - *A transfer* continues from where the checkpoint has it. It is installed at its `StageDone` record, or rolled back before the next
///   entry is applied. If the checkpoint contains the installation, only the Raft log restarts at that record.
/// - *Leaves* of the checkpoint may be evicted (`crate::disk::pager`). Then what needs them waits, and all that stands behind it in the log.
/// - *Moved blocks*: a slot that names the old place names the new one. See `space::collect` for why the order is of no matter. What
///   was moved before the checkpoint was begun is contained, and must not be done again: the old place may be in use again since, for
///   the same block of the volume, too.
pub(crate) struct Replay {
    groups: BTreeMap<GroupId, Recovered>,
    /// Replicas of the checkpoint whose creation is still to come in the log.
    upcoming: BTreeMap<GroupId, Recovered>,
    /// Groups that the checkpoint knows to have been dropped: what the log still says of them means nothing.
    past: BTreeSet<GroupId>,
    /// The first frame that was composed after the checkpoint was begun.
    next_sequence: u64,
    /// The number under which each group was last dropped.
    dropped: BTreeMap<GroupId, ReplicaId>,
    /// The last change of members in each group's log that is not known to be committed.
    changes: BTreeMap<GroupId, u64>,
    /// The transfers that are replayed from the log.
    stagings: BTreeMap<GroupId, Staging>,
    pub(super) lost: LostReplicas,
    /// The first record that made no sense.
    pub(crate) problem: Option<Contradiction>,
    /// What is to be done next, in order.
    steps: VecDeque<ReplayStep>,
    /// The leaves that the first of them needs, and others that it will.
    missing: Option<MissingLeaves>,
    footprint: MapFootprint,
    seeded: Seeded,
}

/// Leaves of a group's map that are needed and evicted.
struct MissingLeaves {
    group: GroupId,
    leaves: Missing,
}

/// A part of the replay.
#[allow(clippy::large_enum_variant, reason = "nearly every step is a record")]
enum ReplayStep {
    /// Takes what stands in the log next.
    Record(RecoveredRecord),
    /// Applies what is known to be committed, up to this index.
    Commit(GroupId, u64),
}

impl MapFootprint {
    /// A map is given up.
    fn discard(&mut self, group: GroupId, map: &mut BlockMap) {
        self.discarded.discard(&mut self.segments, &mut self.pager, group, map);
    }

    /// A map has changed.
    fn account(&mut self, map: &mut BlockMap) {
        for run in map.take_garbage() {
            self.segments.gone(run);
        }
        self.pager.weigh(map);
    }
}

impl Replay {
    /// Begins with nothing, on a disk of which maps hold so much.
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

    /// Goes on from a checkpoint; the log begins with the frame `begins`, and `next_sequence` was to be the next when
    /// the checkpoint was begun.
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

    /// A page of the group's map is lost: from here on its records mean nothing.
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

    /// Does what can be done with the leaves that are here.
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

    /// What to read for the leaves that are missing; `None` if none are.
    pub(crate) fn wanted(&mut self) -> Option<Vec<PageRead>> {
        let MissingLeaves { group, leaves } = self.missing.as_ref()?;
        let found = self.groups.get(group)?;
        Some(self.footprint.pager.begin(*group, &found.map, leaves.clone()))
    }

    /// A leaf has come from the disk.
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

    /// What a record needs of the maps and is evicted. What is committed by it is applied by a step of its own.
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

    /// Whether the group has no replica at this place of the log that the checkpoint shows.
    fn is_of_the_past(&self, group: GroupId) -> bool {
        !self.groups.contains_key(&group) && (self.upcoming.contains_key(&group) || self.past.contains(&group))
    }

    /// What the checkpoint proves to have been durable and the log, read to its end, does not have. The checkpoint of an earlier release does
    /// not vouch for its last frames, but nothing is applied before it is durable.
    pub(crate) fn shortfall(&self) -> Option<String> {
        self.groups.iter().find_map(|(group, found)| {
            let (commit, last): (u64, u64) = (found.log.hard_state().commit, found.log.last());
            (commit > last).then(|| format!("group {group} had applied entry {commit}, and its log ends at {last}"))
        })
    }

    /// The groups, and what they hold.
    pub(crate) fn finish(mut self) -> (BTreeMap<GroupId, Recovered>, MapFootprint) {
        // Leaves that were asked for ahead may still be on their way when the log has ended: of entries that were never applied.
        self.footprint.pager.forget_reads();
        // Whoever was never created in the log that there is, is not there.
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

    /// A replica was made, or gave its own state up for that of `floor`.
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
        // The checkpoint's number was dropped later than this one was created, or this is that number.
        let is_past = self.upcoming.contains_key(&group)
            || self.past.contains(&group) && self.dropped.get(&group).is_some_and(|dropped| *dropped >= replica);
        if is_past {
            return;
        }
        self.stagings.remove(&group);
        if let Some(floor) = floor
            && let Some(mut found) = self.groups.remove(&group)
        {
            self.changes.remove(&group);
            self.footprint.discard(group, &mut found.map);
            let renewed = Recovered {
                created_sequence: sequence,
                ..found.renewed(floor)
            };
            self.groups.insert(group, renewed);
        }
        let found = self.groups.entry(group).or_insert_with(|| Recovered {
            created_sequence: sequence,
            ..Recovered::empty(spec, replica)
        });
        found.map.set_seeded(self.seeded);
    }

    fn entry(&mut self, group: GroupId, index: u64, entry: LogEntry) {
        if self.is_of_the_past(group) {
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
            // It is committed by being there. The hard state that says so, and has its term, may have been lost with the next frame.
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

    /// The replica began to receive a state; `have` was committed then.
    fn stage_begun(&mut self, group: GroupId, staging: Staging) {
        if self.is_of_the_past(group) {
            return;
        }
        if !self.groups.contains_key(&group) {
            return self.complain(Contradiction::RecordOfNoGroup(group, "a state"));
        }
        // What is staged is compared with the map when portions come, and those come after what is committed is applied.
        self.committed(group, staging.have.get());
        let before: Option<Staging> = self.stagings.remove(&group);
        if staging.term != CHECKPOINTED {
            self.stagings.insert(group, staging.following(before));
        }
    }

    /// What was received takes the place of the replica's own: as in `Group::install`.
    fn stage_done(&mut self, group: GroupId, state: &VolumeState) {
        if self.is_of_the_past(group) {
            return;
        }
        // Whatever stood in the log behind it is gone, and so is what it would prove.
        self.changes.remove(&group);
        let staging: Option<Staging> = self.stagings.remove(&group);
        let Some(found) = self.groups.get_mut(&group) else {
            return self.complain(Contradiction::RecordOfNoGroup(group, "the end of a state"));
        };
        if let Some(begins) = found.begins.filter(|_| state.index.get() <= found.checkpointed) {
            // The checkpoint contains it.
            return found.log.restore(begins);
        }
        match staging.map(|staging| staging.finish(state)) {
            Some(Ok(mut map)) => {
                // What was kept is in both.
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

    /// Everything up to an index that is in the log is committed: it is applied before anything else is done.
    fn committed(&mut self, group: GroupId, index: u64) {
        self.steps.push_front(ReplayStep::Commit(group, index));
    }

    /// Applies what is committed; gives the leaves that are needed first, if any are.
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
        if self.is_of_the_past(group) {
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
        // A group that was dropped since names nothing any more.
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

/// Applies what is known to be committed, up to an entry that needs leaves which are evicted: gives those, and what the ones behind it need.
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
                return Ok(and_what_follows(found, missing, index + 1..=commit));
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
    // What a checkpoint shows as applied may be replaced by its later self until the log has passed the checkpoint.
    if found.spec.size_blocks != 0 && (found.applied > found.checkpointed || found.begins.is_none()) {
        found.log.evict(found.applied, HEADERS_KEPT);
    }
    Ok(Missing::new())
}

/// What else will be missing for the entries that come next: read at the same time, they cost one wait.
fn and_what_follows(found: &Recovered, mut missing: Missing, next: RangeInclusive<u64>) -> Missing {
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
                // A copy, so that a header that is kept does not keep its whole frame's.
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
    fn an_entry_that_was_written_anew_leaves_what_stands_behind_it() {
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
        let mut replay: Replay = Replay::new(Seeded::default(), footprint).behind(2, 4, groups, BTreeMap::new());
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
            let mut replay: Replay = Replay::new(Seeded::default(), footprint).behind(2, 4, groups, BTreeMap::new());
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
    fn a_group_that_was_dropped_starts_anew_under_another_number() {
        let mut replay = created(1);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::Remove(ReplicaId(3))));
        replay.record(RecoveredRecord::GroupDropped(GROUP));
        assert_eq!(replay.dropped()[&GROUP], ReplicaId(1));
        create(&mut replay, 4);
        entry(&mut replay, BASE + 1, 6, Some(MemberChange::Remove(ReplicaId(3))));
        assert_eq!(voters(replay), (vec![1, 2, 3], BASE, BASE));
    }
}

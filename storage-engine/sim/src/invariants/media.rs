//! What a disk's media have of each replica's Raft state, derived from the frames that the disk has completed.
//!
//! A frame counts once it and all before it are complete, because recovery stops at the first that is missing. A crash may leave any of
//! the others too. So after a restart the core must have found at least what counted, and what it has found counts from then on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::IoId;
use cairn_core::{Core, LOG_BASE, ReplicaView};
use cairn_format::frame::{self, Frame, FrameRecord};

/// The records of a write, if it is a frame. The first of a segment follows that segment's header.
pub(super) fn records_of(disk: DiskId, offset: u64, buffers: &[Bytes]) -> Option<Vec<FrameRecord>> {
    let is_here = |frame: &Frame, block: u64| (frame.info.disk, frame.info.block) == (disk, block);
    let mut headers = buffers.iter().zip(offset / BLOCK_BYTES..).take(2);
    let frame: Frame =
        headers.find_map(|(header, block)| frame::decode(header).ok().filter(|own| is_here(own, block)))?;
    Some(frame.records)
}

/// The durable Raft state of a replica.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) replica: ReplicaId,
    pub(super) term: Term,
    pub(super) vote: ReplicaId,
    pub(super) last: LogIndex,
    /// The first index and the term of each run of entries. What is before the first run is committed.
    runs: Vec<(LogIndex, Term)>,
    /// The state for which it has discarded its log; 0 for none.
    pub(super) floor: LogIndex,
}

impl Stored {
    /// What every replica has from its start, whatever its disk has.
    pub(super) fn empty(replica: ReplicaId) -> Self {
        Self {
            replica,
            term: Term(LOG_BASE),
            vote: ReplicaId(0),
            last: LogIndex(LOG_BASE),
            runs: vec![(LogIndex(LOG_BASE), Term(LOG_BASE))],
            floor: LogIndex(0),
        }
    }

    fn found(view: ReplicaView<'_>) -> Self {
        let mut found: Self = Self::empty(view.replica());
        ((found.term, found.vote), found.floor) = (view.ballot(), view.floor().unwrap_or_default());
        found.runs.clear();
        for (index, term) in (view.applied().get()..).zip(view.terms()) {
            found.push(LogIndex(index), term);
        }
        found
    }

    /// `None` outside of the runs.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        let run: &(LogIndex, Term) = self.runs.iter().rfind(|(first, _)| *first <= index)?;
        (index <= self.last).then_some(run.1)
    }

    /// Whether it has an entry at this index: of this term, if one is given and its own is known.
    pub(super) fn has(&self, index: LogIndex, term: Option<Term>) -> bool {
        index <= self.last && term.zip(self.term_at(index)).is_none_or(|(wanted, own)| wanted == own)
    }

    fn push(&mut self, index: LogIndex, term: Term) {
        if self.runs.last().is_none_or(|(_, last)| *last != term) {
            self.runs.push((index, term));
        }
        self.last = index;
    }

    fn take(&mut self, record: &FrameRecord) {
        match *record {
            // An entry that is written again replaces nothing.
            FrameRecord::Entry { index, term, .. } if !self.has(index, Some(term)) => {
                self.runs.retain(|(first, _)| *first < index);
                self.push(index, term);
            }
            FrameRecord::HardState { term, vote, .. } => (self.term, self.vote) = (term, vote),
            FrameRecord::StageDone { ref state, .. } => {
                self.runs.clear();
                self.push(state.index, state.term);
            }
            FrameRecord::GroupCreated { replica, index, .. } => {
                let kept: Option<(Term, ReplicaId)> = (replica == self.replica).then_some((self.term, self.vote));
                *self = Self::empty(replica);
                if let Some(ballot) = kept {
                    ((self.term, self.vote), self.floor) = (ballot, index);
                }
            }
            _ => {}
        }
    }

    /// Whether a restart has kept this. `changed` is the first index that a frame in flight may have replaced.
    fn is_kept_by(&self, found: &Self, changed: LogIndex) -> bool {
        let last: LogIndex = self.last.min(LogIndex(changed.get().saturating_sub(1)));
        let keeps_vote: bool = self.vote == found.vote || self.vote == ReplicaId(0);
        (found.term > self.term || (found.term == self.term && keeps_vote)) && found.has(last, self.term_at(last))
    }
}

/// The replica that writes a group's records at present, and what is known of its memory.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub(super) replica: ReplicaId,
    ballot: (Term, ReplicaId),
    /// Its last record has changed its term or its vote.
    pub(super) is_new_ballot: bool,
    /// The highest index that it has written, and the applied index and the revision of its members when they were last seen.
    written: LogIndex,
    applied: LogIndex,
    revision: LogIndex,
}

impl Writer {
    const fn new(replica: ReplicaId) -> Self {
        Self {
            replica,
            ballot: (Term(0), ReplicaId(0)),
            is_new_ballot: false,
            written: LogIndex(0),
            applied: LogIndex(0),
            revision: LogIndex(0),
        }
    }
}

struct Flight {
    io: IoId,
    records: Vec<FrameRecord>,
    is_complete: bool,
}

/// See the module.
#[derive(Default)]
pub(super) struct Media {
    stored: BTreeMap<GroupId, Stored>,
    flights: VecDeque<Flight>,
    writers: BTreeMap<GroupId, Writer>,
    /// The groups that may apply more. The others cost a turn nothing.
    unapplied: BTreeSet<GroupId>,
    is_recovering: bool,
}

impl Media {
    /// `None` if the creation of this replica is not durable, or its drop is.
    pub(super) fn stored(&self, group: GroupId, replica: ReplicaId) -> Option<&Stored> {
        self.stored.get(&group).filter(|stored| stored.replica == replica)
    }

    /// A record is on its way. Returns who has written it.
    pub(super) fn note_submitted(&mut self, record: &FrameRecord) -> Option<Writer> {
        if let FrameRecord::GroupCreated { group, replica, .. } = record {
            self.writers.insert(*group, Writer::new(*replica));
        }
        let writer: &mut Writer = self.writers.get_mut(&record.group())?;
        writer.is_new_ballot = false;
        match record {
            FrameRecord::Entry { index, .. } => writer.written = writer.written.max(*index),
            FrameRecord::StageDone { state, .. } => writer.written = state.index,
            FrameRecord::HardState { term, vote, .. } => {
                writer.is_new_ballot = std::mem::replace(&mut writer.ballot, (*term, *vote)) != (*term, *vote);
            }
            _ => {}
        }
        if writer.written > writer.applied {
            self.unapplied.insert(record.group());
        }
        Some(*writer)
    }

    pub(super) fn submit(&mut self, io: IoId, records: Vec<FrameRecord>) {
        self.flights.push_back(Flight {
            io,
            records,
            is_complete: false,
        });
    }

    pub(super) fn complete(&mut self, io: IoId) {
        if let Some(flight) = self.flights.iter_mut().find(|flight| flight.io == io) {
            flight.is_complete = true;
        }
        while let Some(flight) = self.flights.pop_front_if(|flight| flight.is_complete) {
            for record in &flight.records {
                match *record {
                    FrameRecord::GroupDropped { group } => _ = self.stored.remove(&group),
                    FrameRecord::GroupCreated { group, .. } => {
                        let nobody: Stored = Stored::empty(ReplicaId(0));
                        self.stored.entry(group).or_insert(nobody).take(record);
                    }
                    _ => self
                        .stored
                        .get_mut(&record.group())
                        .into_iter()
                        .for_each(|own| own.take(record)),
                }
            }
        }
    }

    pub(super) const fn await_recovery(&mut self) {
        self.is_recovering = true;
    }

    /// Compares what a core has just recovered with what was durable. A disk that was harmed may have lost anything.
    pub(super) fn check_recovery(&mut self, number: usize, core: &Core, was_harmed: bool) {
        let Some(views) = self.is_recovering.then(|| core.replicas()).flatten() else {
            return;
        };
        let views: Vec<ReplicaView<'_>> = views.collect();
        let found: BTreeMap<GroupId, Stored> = views.iter().map(|view| (view.group(), Stored::found(*view))).collect();
        for (group, stored) in self.stored.iter().filter(|_| !was_harmed) {
            let records = self.flights.iter().flat_map(|flight| &flight.records);
            let changes = records
                .filter(|record| record.group() == *group)
                .map(|record| match record {
                    FrameRecord::Entry { index, .. } => Some(*index),
                    FrameRecord::StageDone { .. } | FrameRecord::GroupCreated { .. } => Some(LogIndex(0)),
                    FrameRecord::GroupDropped { .. } => None,
                    _ => Some(LogIndex(u64::MAX)),
                });
            let found: Option<&Stored> = found.get(group);
            // `None` is the least: a replica that was being dropped owes nothing.
            if let Some(changed) = changes.min().unwrap_or(Some(LogIndex(u64::MAX))) {
                assert!(
                    found.is_some_and(|found| stored.is_kept_by(found, changed)),
                    "[raft] node {number} restarts group {group} with {found:?}, and its media had {stored:?}"
                );
            }
        }
        let writer = |view: &ReplicaView<'_>| Writer {
            ballot: view.ballot(),
            written: found[&view.group()].last,
            revision: view.membership().revision,
            ..Writer::new(view.replica())
        };
        *self = Self {
            writers: views.iter().map(|view| (view.group(), writer(view))).collect(),
            unapplied: found.keys().copied().collect(),
            stored: found,
            ..Self::default()
        };
    }

    /// The replicas that have applied more since this was last asked, and whether that has changed their members.
    pub(super) fn take_advanced<'a>(&mut self, core: &'a Core) -> Vec<(ReplicaView<'a>, bool)> {
        let mut advanced: Vec<(ReplicaView<'a>, bool)> = Vec::new();
        self.unapplied.retain(|group| {
            let Some((view, writer)) = core.replica(*group).zip(self.writers.get_mut(group)) else {
                return false;
            };
            if view.replica() == writer.replica
                && std::mem::replace(&mut writer.applied, view.applied()) != view.applied()
            {
                let revision: LogIndex = view.membership().revision;
                advanced.push((view, std::mem::replace(&mut writer.revision, revision) != revision));
            }
            writer.applied < writer.written
        });
        advanced
    }
}

//! The `Ready` loop of raft-rs: writes entries and hard state to the log, and sends messages once what they promise is durable.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::lost::may_have_placeholder;
use raft::StateRole;
use raft::eraftpb::{Entry, HardState, Message, MessageType};

use super::Group;
use super::lost_blocks::note_placeholders;
use super::message::{self, header_of};
use super::storage::{Location, LogEntry};
use crate::disk::DiskContext;
use crate::log::{Record, Ticket};
use crate::mutation::mutated;
use crate::pace::throttle::Kind;
use crate::time::Timestamp;

/// A stalled follower takes no more entries once its disk lags by this many batches of a group, or bytes of all.
const STALLED_PERSISTS_MAX: usize = 64;

const STALLED_BYTES_MAX: u64 = 4 << 20;

/// The capacity of the list of staged payloads that is kept between polls, in entries.
const STAGED_KEPT: usize = 32;

/// A raft-rs `Ready` whose log records are not durable yet, with the messages that wait for them.
struct Persist {
    ticket: Ticket,
    number: u64,
    /// The replica's term when the `Ready` was taken.
    term: u64,
    since: Timestamp,
    /// The indices of the entries that the `Ready` appends.
    entries: Option<RangeInclusive<u64>>,
    messages: Vec<Message>,
}

/// The entries and hard states that raft-rs has accepted, until they are durable.
#[derive(Default)]
pub(super) struct Persistence {
    /// The payloads of entries that raft-rs has accepted, until a `Ready` hands those over for writing.
    staged: Vec<(EntryId, Bytes)>,
    persists: VecDeque<Persist>,
    durable_term: u64,
}

impl Persistence {
    /// Whether no raft-rs `Ready` waits for the disk.
    pub(super) fn is_idle(&self) -> bool {
        self.persists.is_empty()
    }

    /// Whether a follower on a stalled disk should take no more entries.
    pub(super) fn is_backed_up(&self, context: &DiskContext) -> bool {
        self.persists.len() > STALLED_PERSISTS_MAX || context.log.queued_bytes() > STALLED_BYTES_MAX
    }

    /// The latest term that is known to be on the disk.
    pub(super) const fn durable_term(&self) -> u64 {
        self.durable_term
    }
}

impl Group {
    /// Keeps an entry's payload, and reserves log space for it, until raft-rs hands the entry over for writing.
    pub(super) fn stage(&mut self, context: &mut DiskContext, entry: EntryId, payload: Bytes) {
        context.log.reserve(&payload);
        self.persistence.staged.push((entry, payload));
    }

    /// Drops the staged payloads and their reservations: raft-rs had their entries already, or the replica is dropped.
    pub(super) fn unstage(&mut self, context: &mut DiskContext) {
        if self.persistence.staged.is_empty() {
            return;
        }
        for (_, payload) in self.persistence.staged.drain(..) {
            context.log.unreserve(&payload);
        }
        self.persistence.staged.shrink_to(STAGED_KEPT);
    }

    /// Runs the raft-rs `Ready` loop: writes entries and hard state, sends messages, and applies committed entries.
    pub(crate) fn drive(&mut self, context: &mut DiskContext) {
        if self.applied.has_backlog() {
            self.apply(context, Vec::new());
            self.persist_revision(context);
            self.note_read_states(context, Vec::new());
            self.finish_salvage(context);
        }
        self.advance_before_ready(context);
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let (number, term): (u64, u64) = (ready.number(), self.term());
            self.note_leader(context);
            let restored = ready.snapshot().get_metadata().index;
            let installed = (restored != 0).then(|| self.install(context, restored, number));
            let entries = ready.take_entries();
            let indices = entries.first().zip(entries.last());
            let indices = indices.map(|(first, last)| first.index..=last.index);
            let mut ticket = self.append_entries(context, entries).or(installed);
            if let Some(hard_state) = ready.hs() {
                self.node.mut_store().set_hard_state(hard_state.clone());
            }
            if ready.must_sync() {
                ticket = Some(self.push_hard_state(context));
            }
            let leader_messages = ready.take_messages();
            let mut messages = ready.take_persisted_messages();
            let read_states = ready.take_read_states();
            let committed = ready.take_committed_entries();
            self.node.advance_append_async(ready);
            // A leader sends its appends in parallel with its own write (Raft thesis, section 10.2.1).
            if !leader_messages.is_empty() {
                for message in message::join_appends(leader_messages) {
                    self.send(context, message);
                }
            }
            while let Some(place) = messages.iter().position(|message| self.may_answer_at_once(message)) {
                self.send(context, messages.remove(place));
            }
            if mutated!(context.seeded, AcksBeforeDurable) {
                let is_confirmation = |message: &mut Message| message.get_msg_type() == MessageType::MsgAppendResponse;
                for message in messages.extract_if(.., is_confirmation) {
                    self.send(context, message);
                }
            }
            self.apply(context, committed);
            self.persist_revision(context);
            self.note_read_states(context, read_states);
            self.prefer_state(context);
            self.await_persist(
                context,
                Persist {
                    ticket: ticket.unwrap_or(Ticket(0)),
                    number,
                    term,
                    since: context.now,
                    entries: indices,
                    messages,
                },
            );
            self.finish_salvage(context);
        }
        self.advance_after_ready(context);
    }

    #[inline]
    fn advance_after_ready(&mut self, context: &mut DiskContext) {
        self.early_acks.acknowledge_committed(
            context,
            &self.spec,
            &self.node.raft,
            &mut self.proposals,
            self.applied.index(),
            self.attachment.epoch(),
        );
        if self.deals_with_witness() {
            self.follow_mirrored(context);
        }
        self.unstage(context);
        self.count_tail(context);
        self.pace_followers(context);
        self.truncate_log(context);
        self.prepare_next_appends(context);
        self.deliver_external(context);
    }

    /// Runs the steps that may give raft-rs more work, before its `Ready` loop.
    #[inline]
    fn advance_before_ready(&mut self, context: &mut DiskContext) {
        if self.deals_with_witness() {
            self.watch_data_voters(context);
            self.hand_over_from_witness(context);
        }
        if self.node.raft.state == StateRole::Candidate {
            self.count_own_vote(context);
        }
        if self.salvaging.is_persisting() {
            super::salvage::commit_if_durable(&mut self.node.raft.raft_log);
        }
        self.try_install(context);
        self.serve_streams(context);
        self.admit_delayed_writes(context);
    }

    /// Queues entries for the disk's log. Returns the ticket of the last one's record.
    fn append_entries(&mut self, context: &mut DiskContext, entries: Vec<Entry>) -> Option<Ticket> {
        if entries.is_empty() {
            return None;
        }
        let (mut ticket, mut next): (Option<Ticket>, usize) = (None, 0);
        self.persistence.staged.sort_by_key(|(id, _)| *id);
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            let own = EntryId { index, term };
            next += self.persistence.staged[next..]
                .iter()
                .take_while(|(id, _)| *id < own)
                .count();
            // A witness may also have been sent the entry with payload, after the stub. The stub must not take that.
            let is_own =
                |id: EntryId| id == own && !(self.map.is_witness() && EntryHeader::is_elided(header_of(&entry)));
            let staged = self.persistence.staged.get_mut(next).filter(|(id, _)| is_own(*id));
            let payload: Bytes = staged.map(|(_, payload)| std::mem::take(payload)).unwrap_or_default();
            if !payload.is_empty() {
                context.log.unreserve(&payload);
                context
                    .ledger
                    .note_write(self.spec.group, payload.len() as u64, context.now);
            }
            let header = header_of(&entry).clone();
            self.load_ahead(context, &header);
            if may_have_placeholder(&payload) {
                note_placeholders(context, self.spec.group, index, &header, &payload);
            }
            ticket = Some(context.log.push(Record::Entry {
                group: self.spec.group,
                term,
                index,
                header: header.clone(),
                payload: payload.clone(),
            }));
            let kept = LogEntry {
                term: entry.term,
                header,
                payload,
                location: None,
            };
            self.node.mut_store().append(entry.index, kept);
        }
        ticket
    }

    pub(super) fn push_hard_state(&self, context: &mut DiskContext) -> Ticket {
        let hard_state: &HardState = self.node.store().hard_state();
        context.log.push(Record::HardState {
            group: self.spec.group,
            term: Term(hard_state.term),
            vote: ReplicaId(hard_state.vote),
            commit: LogIndex(hard_state.commit),
        })
    }

    /// Writes the term and vote of a replica that has just discarded its state. raft-rs takes them for durable, but
    /// their write may still have been pending, so all messages wait for this record.
    pub(crate) fn persist_renewal(&mut self, context: &mut DiskContext) {
        let persist = Persist {
            ticket: self.push_hard_state(context),
            number: 0,
            term: self.term(),
            since: context.now,
            entries: None,
            messages: Vec::new(),
        };
        self.persistence.persists.push_back(persist);
    }

    /// Queues a `Ready` until its records are durable. It completes at once if neither it nor an earlier one has any.
    fn await_persist(&mut self, context: &mut DiskContext, mut persist: Persist) {
        if persist.ticket == Ticket(0) {
            match self.persistence.persists.back() {
                Some(before) => persist.ticket = before.ticket,
                None => return self.persisted(context, persist),
            }
        }
        self.persistence.persists.push_back(persist);
    }

    fn persisted(&mut self, context: &mut DiskContext, persist: Persist) {
        self.node.on_persist_ready(persist.number);
        self.persistence.durable_term = persist.term;
        if self.catch_up.end_installation(persist.number) {
            let restored: u64 = self.applied.index().min(self.node.store().truncated());
            self.node.advance_apply_to(restored);
        }
        if let Some(entries) = persist.entries {
            let last: Option<&LogEntry> = self.node.store().get(*entries.end());
            let is_write: bool = last.is_some_and(|entry| !entry.payload.is_empty()) && !self.is_external();
            if is_write && self.members.applied().is_voter(self.replica) {
                context.throttle.served(Kind::Append, persist.since, context.now);
            }
            self.release_or_retain(context, entries.clone());
            if mutated!(context.seeded, AcksBeforeMajority) {
                self.acknowledge_unsafely(context, entries);
            }
        }
        for message in persist.messages {
            self.send(context, message);
        }
    }

    /// Completes everything that waited for the group's log records up to `ticket`, which are durable.
    pub(crate) fn durable(&mut self, context: &mut DiskContext, ticket: Ticket) {
        self.members.note_durable(ticket);
        while self
            .persistence
            .persists
            .front()
            .is_some_and(|persist| persist.ticket <= ticket)
        {
            if let Some(persist) = self.persistence.persists.pop_front() {
                self.persisted(context, persist);
            }
        }
        self.catch_up.portions_durable(ticket);
        self.uncommitted.durable(
            context,
            self.spec.group,
            &mut self.node.raft.raft_log,
            self.applied.index(),
            ticket,
        );
    }

    /// Records an entry's location on the disk, once its log frame is built.
    pub(crate) fn place(&mut self, index: LogIndex, term: Term, location: Location) {
        let (index, term) = (index.get(), term.get());
        if !self.uncommitted.is_copy(self.node.store(), index, term, location) {
            self.node.mut_store().place(index, term, location);
        }
    }

    /// Starts delivering committed commands to the external state machine, which has applied up to `applied`.
    pub(crate) fn start_apply(&mut self, context: &mut DiskContext, applied: LogIndex) {
        self.external.start(applied);
        self.deliver_external(context);
    }

    fn deliver_external(&mut self, context: &mut DiskContext) {
        if self.is_external() {
            self.external
                .deliver(context, self.spec.group, self.node.store(), self.applied.index());
        }
    }

    /// Rewrites old uncommitted entries if they block truncation of the disk's log. A leader waits first, because it
    /// usually commits them soon. But it stays leader for good beside a follower that answers and has no space.
    pub(super) fn tick_uncommitted(&mut self, context: &mut DiskContext) {
        self.watch_tail(context);
        if self.uncommitted.may_begin(context.now)
            && (!self.is_leader() || self.uncommitted.has_waited(context, 1))
            && !self.catch_up.is_installing()
            && self.persistence.is_idle()
        {
            self.uncommitted
                .begin_if_due(context, self.spec.group, &self.node.raft.raft_log, self.applied.index());
        }
    }
}

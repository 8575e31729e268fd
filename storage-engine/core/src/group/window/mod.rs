//! Flow control of appends: a leader sends each entry once to each follower, within the window of the link
//! (`docs/internals/flow-control.md`).
//!
//! # raft-rs knows what is sent
//! raft-rs counts messages and headers, not payload, and makes an append as soon as it can. What the window does not take of one is
//! *taken back*: the follower's next index returns to the first entry that was not sent, and raft-rs's own window is set to zero. The
//! follower is then *paced*. It waits for its turn at the link, in which raft-rs is asked for appends one by one, until it was sent
//! everything. Lowering a next index is always safe, since only the matched index counts for commits.
//!
//! A probe is one message, and is not repeated while it is in flight. When raft-rs changes a follower's state, all that was made or held
//! for the old state is discarded.
//!
//! Late acknowledgements can overtake an append between its making and its sending. Their entries are left out: nothing would
//! acknowledge them again, so they would keep their part of the window.
//!
//! # Losses are detected, not timed
//! A link delivers a group's appends in order. After each heartbeat, an empty append follows the last one sent. The follower acknowledges
//! it, or rejects it if it lacks anything before. So nothing is sent again merely because a link or a disk is slow.

mod retained;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::peer::{PeerEntry, RaftKind, RaftMessage};
use raft::eraftpb::{Message, MessageType};
use raft::{Inflights, ProgressState};

use self::retained::Retained;
use super::fetch::read_frame;
use super::lost_blocks::{copies_placeholders, note_placeholders};
use super::outbox::{Outbox, ReadBack, locate_payloads};
use super::storage::payload_blocks;
use super::{Group, GroupLog, MESSAGES_IN_FLIGHT_MAX};
use crate::disk::joint_read::JointPlaces;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::send_queue::SEND_BYTES_MAX;
use crate::disk::{DiskContext, HeldEntry};
use crate::event::DiskFault;
use crate::log::FrameRead;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// What a follower is sent in one turn at a link: the longest entry, so that write sizes do not affect fairness.
pub(super) const TURN_BYTES: usize = 1 << 20;
/// What an entry without payload is charged against the flow-control window.
const ENTRY_BYTES_MIN: usize = 1 << 10;

/// What a leader has in flight to one member.
struct Follower {
    replica: ReplicaId,
    disk: DiskId,
    /// The last entry and the bytes of each append that is not acknowledged.
    sent: VecDeque<(EntryId, usize)>,
    sent_bytes: usize,
    /// The appends in `sent` that still wait for their payload to be read from the disk.
    held: Outbox,
    /// When the follower last responded, or last had nothing in flight.
    heard: Timestamp,
    is_paced: bool,
    /// Whether the follower is queued for a turn at its link.
    is_waiting: bool,
    /// The bytes that the follower may still be sent in its current turn at the link; 0 outside of one.
    turn_bytes: usize,
}

/// A leader's flow-control state for each of its followers.
#[derive(Default)]
pub(super) struct Followers {
    list: Vec<Follower>,
    retained: Retained,
}

impl Followers {
    fn get_mut(&mut self, replica: ReplicaId) -> Option<&mut Follower> {
        self.list.iter_mut().find(|follower| follower.replica == replica)
    }

    pub(super) fn held_messages(&self) -> usize {
        self.list.iter().map(|follower| follower.held.len()).sum()
    }

    pub(super) fn release_all_retained(&mut self, context: &mut DiskContext, log: &mut GroupLog) {
        while self.retained.release_oldest(context, log) {}
    }

    fn outbox(&mut self, replica: ReplicaId) -> Option<&mut Outbox> {
        self.get_mut(replica).map(|follower| &mut follower.held)
    }
}

impl Follower {
    fn wait_for_turn(&mut self, context: &mut DiskContext, group: GroupId) {
        self.is_waiting = self.is_waiting || context.links.wait_for_window(self.disk, group);
    }

    /// Frees the window of the appends up to an index, and returns their bytes.
    fn release(&mut self, context: &mut DiskContext, index: u64) -> usize {
        let mut released: usize = 0;
        while let Some(&(_, bytes)) = self.sent.front().filter(|(last, _)| last.index.get() <= index) {
            released += bytes;
            self.sent.pop_front();
        }
        if released > 0 {
            self.sent_bytes -= released;
            context.links.release(self.disk, released);
        }
        released
    }
}

/// A copy of raft-rs's `Progress` for one follower.
#[derive(Clone, Copy)]
struct Position {
    state: ProgressState,
    matched: u64,
    next: u64,
}

/// Takes the entries up to `matched` out of an append.
#[cold]
fn skip_acknowledged(wire: &mut RaftMessage, matched: u64) {
    let count: usize = wire.entries.partition_point(|entry| entry.index.get() <= matched);
    if let Some(last) = wire.entries.drain(..count).next_back() {
        (wire.index, wire.log_term) = (last.index, last.term);
    }
}

impl Group {
    fn position(&self, replica: ReplicaId) -> Option<Position> {
        self.node.raft.prs().get(replica.get()).map(|progress| Position {
            state: progress.state,
            matched: progress.matched,
            next: progress.next_idx,
        })
    }

    fn follower(&mut self, replica: ReplicaId) -> Option<&mut Follower> {
        if self.followers.get_mut(replica).is_none() {
            self.followers.list.push(Follower {
                replica,
                disk: self.address(replica)?,
                sent: VecDeque::new(),
                sent_bytes: 0,
                held: Outbox::default(),
                heard: self.election.started(),
                is_paced: false,
                is_waiting: false,
                turn_bytes: 0,
            });
        }
        self.followers.get_mut(replica)
    }

    /// Sets how many appends raft-rs may make for a follower.
    fn allow_appends(&mut self, to: ReplicaId, count: usize) {
        if let Some(progress) = self.node.raft.mut_prs().get_mut(to.get()) {
            progress.ins = Inflights::new(count);
        }
    }

    /// Sends as much of an append of raft-rs as the window takes.
    pub(super) fn send_append(&mut self, context: &mut DiskContext, mut wire: RaftMessage) {
        let is_current: bool = self.is_leader() && wire.term.get() == self.term();
        let Some(Position { state, matched, next }) = self.position(wire.to).filter(|_| is_current) else {
            return;
        };
        let Some(follower) = self.follower(wire.to) else { return };
        let is_due: bool = match state {
            ProgressState::Replicate => !follower.is_paced || follower.turn_bytes > 0,
            ProgressState::Probe => wire.index.get() + 1 == next && follower.sent.is_empty(),
            ProgressState::Snapshot => false,
        };
        if !is_due && !mutated!(context.seeded, EmptyAppendJoined) {
            return;
        }
        if wire.index.get() < matched {
            skip_acknowledged(&mut wire, matched);
        }
        let is_any_held: bool = !follower.held.is_empty();
        if self.witnessing.is_leading() && !self.adapt_append(context, &mut wire, state) {
            return;
        }
        if wire.entries.is_empty() {
            if !is_any_held {
                self.send_wire(context, wire);
            }
            return;
        }
        loop {
            let (rest, bytes): (Option<RaftMessage>, usize) = self.split_append(&mut wire);
            if !self.send_within_window(context, wire, bytes, state) {
                return;
            }
            match rest {
                Some(rest) if state == ProgressState::Replicate => wire = rest,
                _ => return,
            }
        }
    }

    /// The bytes that an entry is charged against the flow-control window.
    pub(super) fn entry_bytes(&self, index: u64, header: &Bytes) -> usize {
        match self.node.store().get(index).map(|kept| kept.payload.len()) {
            Some(bytes @ 1..) if !EntryHeader::is_elided(header) => bytes,
            _ => ENTRY_BYTES_MIN.max((payload_blocks(header).unwrap_or(0) * BLOCK_SIZE) as usize),
        }
    }

    /// Truncates an append to what fits into one message. Returns the remainder, and the bytes of the truncated append.
    fn split_append(&self, wire: &mut RaftMessage) -> (Option<RaftMessage>, usize) {
        let (mut total, withheld): (usize, Option<u64>) =
            (0, self.witnessing.first_withheld(self.members.applied(), wire.to));
        for (place, entry) in wire.entries.iter().enumerate() {
            let bytes: usize = self.entry_bytes(entry.index.get(), &entry.header);
            if place > 0 && (total + bytes > SEND_BYTES_MAX || withheld == Some(entry.index.get())) {
                let PeerEntry { index, term, .. }: PeerEntry = wire.entries[place - 1];
                let entries: Vec<PeerEntry> = wire.entries.split_off(place);
                return (
                    Some(RaftMessage {
                        index,
                        log_term: term,
                        entries,
                        context: wire.context.clone(),
                        ..*wire
                    }),
                    total,
                );
            }
            total += bytes;
        }
        (None, total)
    }

    /// Sends an append if flow control allows, or else rewinds the follower's next index. Returns whether it sent.
    fn send_within_window(
        &mut self,
        context: &mut DiskContext,
        wire: RaftMessage,
        bytes: usize,
        state: ProgressState,
    ) -> bool {
        let (to, first): (ReplicaId, u64) = (wire.to, wire.index.get() + 1);
        let is_probe: bool = state == ProgressState::Probe;
        let is_allowed: bool = is_probe || self.may_send_from(context, to, first);
        let Some((follower, &PeerEntry { index, term, .. })) = self.followers.get_mut(to).zip(wire.entries.last())
        else {
            return false;
        };
        let has_turn: bool = follower.turn_bytes > 0;
        if !(is_allowed && context.take_window(follower.disk, follower.sent_bytes, bytes, has_turn)) {
            follower.turn_bytes = 0;
            if !context.links.is_up(follower.disk) || mutated!(context.seeded, FullWindowDrops) {
                self.unreachable(context, to);
            } else if is_probe {
                follower.wait_for_turn(context, self.spec.group);
            } else if let Some(progress) = self.node.raft.mut_prs().get_mut(to.get()) {
                (progress.next_idx, progress.ins, follower.is_paced) =
                    (first.max(progress.matched + 1), Inflights::new(0), true);
            }
            return false;
        }
        if follower.sent.is_empty() {
            follower.heard = context.now;
        }
        follower.sent.push_back((EntryId { index, term }, bytes));
        follower.sent_bytes += bytes;
        follower.turn_bytes = follower.turn_bytes.saturating_sub(bytes);
        let Some(reads) = self.post(context, wire) else {
            return false;
        };
        if self.feed().is_fed(to, first, self.applied.index()) {
            self.feed().fed(context, to, bytes as u64, reads);
            context.catch_up.appended(
                self.spec.group,
                context.now,
                bytes as u64,
                context.config.limits.catch_up_rate,
            );
        }
        true
    }

    /// Whether the follower's free space and the limits on rebuilds allow sending entries from `first` on. Uncommitted
    /// entries always may be sent, since admission control has accounted for them.
    fn may_send_from(&mut self, context: &mut DiskContext, to: ReplicaId, first: u64) -> bool {
        if let Some(withheld) = self.witnessing.first_withheld(self.members.applied(), to) {
            return first < withheld;
        }
        if first > self.node.raft.raft_log.committed {
            return true;
        }
        let sent_bytes: usize = self.followers.get_mut(to).map_or(0, |follower| follower.sent_bytes);
        self.follower_space.has_free_bytes(to, sent_bytes as u64)
            && (!self.feed().is_fed(to, first, self.applied.index())
                || (context.catch_up.admits_append(self.spec.group, context.now) && self.feed().may_feed(context, to)))
    }

    /// Queues flow-controlled followers for a turn at their link, and leaves caught-up ones to raft-rs again.
    pub(super) fn pace_followers(&mut self, context: &mut DiskContext) {
        for place in 0..self.followers.list.len() {
            if self.followers.list[place].is_paced {
                self.pace(context, place);
            }
        }
    }

    fn pace(&mut self, context: &mut DiskContext, place: usize) {
        let to: ReplicaId = self.followers.list[place].replica;
        let Some(Position {
            state: ProgressState::Replicate,
            next,
            ..
        }) = self.position(to)
        else {
            return;
        };
        if next > self.node.raft.raft_log.last_index() {
            self.followers.list[place].is_paced = false;
            self.allow_appends(to, MESSAGES_IN_FLIGHT_MAX);
        } else if self.may_send_from(context, to, next) {
            self.followers.list[place].wait_for_turn(context, self.spec.group);
        }
    }

    /// Probes a follower again without waiting for its next heartbeat, unless a probe is in flight.
    pub(super) fn repeat_probe(&mut self, context: &mut DiskContext, to: ReplicaId) {
        if self
            .position(to)
            .is_some_and(|position| position.state == ProgressState::Probe)
            && self.is_live(context, to)
            && let Some(follower) = self.followers.get_mut(to).filter(|follower| follower.sent.is_empty())
        {
            follower.wait_for_turn(context, self.spec.group);
        }
    }

    /// Sends appends to the follower on `disk`, whose turn at the link has come.
    pub(crate) fn take_turn(&mut self, context: &mut DiskContext, disk: DiskId) {
        let Some(place) = self
            .followers
            .list
            .iter()
            .position(|follower| follower.disk == disk && follower.is_waiting)
        else {
            return;
        };
        let follower: &mut Follower = &mut self.followers.list[place];
        (follower.is_waiting, follower.turn_bytes) = (false, TURN_BYTES.min(context.window_bytes(disk)));
        let to: ReplicaId = follower.replica;
        let mut has_advanced: bool = false;
        while self.followers.list[place].turn_bytes > 0
            && self.pull_append(context, to, self.followers.list[place].is_paced)
        {
            has_advanced = true;
        }
        self.followers.list[place].turn_bytes = 0;
        // A follower that got nothing is not requeued: it waits for an event, such as a read of old headers.
        if has_advanced {
            self.pace(context, place);
        }
        self.prepare_next_appends(context);
    }

    /// Frees payload that was sent, and starts what raft-rs has asked for: a state transfer, or a read of old headers.
    #[inline]
    pub(super) fn prepare_next_appends(&mut self, context: &mut DiskContext) {
        let first_withheld = |to: ReplicaId| self.witnessing.first_withheld(self.members.applied(), to);
        self.followers
            .retained
            .release(context, &mut self.node, &self.proposals, first_withheld);
        self.serve_lagging(context);
        self.fetches.start(context, self.spec.group, self.node.mut_store());
    }

    /// Has raft-rs make one append, and sends it. Returns whether the follower's next index has advanced.
    fn pull_append(&mut self, context: &mut DiskContext, to: ReplicaId, is_paced: bool) -> bool {
        let last: u64 = self.node.raft.raft_log.last_index();
        let Some(progress) = self.node.raft.mut_prs().get_mut(to.get()) else {
            return false;
        };
        let next: u64 = progress.next_idx;
        match progress.state {
            ProgressState::Probe => progress.resume(),
            ProgressState::Replicate if is_paced && next <= last => progress.ins = Inflights::new(1),
            _ => return false,
        }
        let before: usize = self.node.raft.msgs.len();
        self.node.raft.send_append(to.get());
        if is_paced {
            self.allow_appends(to, 0);
        }
        for message in self.node.raft.msgs.split_off(before) {
            self.send(context, message);
        }
        self.position(to).is_some_and(|position| position.next > next)
    }

    /// Passes a follower's response to raft-rs, frees its window, and discards obsolete appends.
    pub(super) fn step_response(&mut self, context: &mut DiskContext, wire: &RaftMessage, message: Message) {
        let (from, index): (ReplicaId, u64) = (wire.from, wire.index.get());
        let Some(follower) = self.followers.get_mut(from) else {
            return self.step_raft(message);
        };
        follower.heard = context.now;
        let last: Option<EntryId> = follower.sent.back().map(|(last, _)| *last);
        if wire.kind == RaftKind::HeartbeatResponse {
            if let Some(last) = last.filter(|_| follower.held.is_empty()) {
                self.check_delivery(context, from, last);
            }
            return self.step_raft(message);
        }
        if !wire.reject {
            let bytes: usize = follower.release(context, index);
            self.catch_up.delivered(from, bytes as u64);
        }
        let (before, made): (Option<Position>, usize) = (self.position(from), self.node.raft.msgs.len());
        self.step_raft(message);
        let Some(before) = before.filter(|before| wire.reject || before.state != ProgressState::Replicate) else {
            return;
        };
        let is_probe_rejected: bool = wire.reject && before.state == ProgressState::Probe;
        if self.position(from).is_some_and(|now| now.state != before.state)
            || (is_probe_rejected && index + 1 == before.next)
        {
            self.discard_appends(context, from, made);
        } else if is_probe_rejected && last.is_some_and(|last| last.index == wire.index) {
            self.discard_appends(context, from, made);
            if let Some(follower) = self.followers.get_mut(from) {
                follower.wait_for_turn(context, self.spec.group);
            }
        }
    }

    /// Sends an empty append after the last one in flight, to detect a loss, unless raft-rs does that itself.
    fn check_delivery(&mut self, context: &mut DiskContext, to: ReplicaId, last: EntryId) {
        let is_paced: bool = self.followers.get_mut(to).is_some_and(|follower| follower.is_paced);
        if !is_paced
            && self
                .position(to)
                .is_none_or(|position| position.state != ProgressState::Probe)
        {
            return;
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.from, message.to, message.term) = (self.replica.get(), to.get(), self.term());
        (message.index, message.log_term, message.commit) =
            (last.index.get(), last.term.get(), self.node.raft.raft_log.committed);
        if let Some(wire) = self.stamped(context, message) {
            self.send_wire(context, wire);
        }
    }

    /// Forgets what is in flight to a follower, and its appends among the first `made` messages of raft-rs.
    pub(super) fn discard_appends(&mut self, context: &mut DiskContext, to: ReplicaId, made: usize) {
        let is_stale =
            |message: &mut Message| message.to == to.get() && message.get_msg_type() == MessageType::MsgAppend;
        if !mutated!(context.seeded, EmptyAppendJoined) {
            self.node.raft.msgs.extract_if(..made, is_stale).for_each(drop);
        }
        if let Some(follower) = self.followers.get_mut(to) {
            follower.release(context, u64::MAX);
            follower.held.clear();
        }
    }

    /// Discards the appends in flight to a follower, which may be lost. Raft probes it until it answers.
    pub(super) fn unreachable(&mut self, context: &mut DiskContext, replica: ReplicaId) {
        self.discard_appends(context, replica, self.node.raft.msgs.len());
        self.node.report_unreachable(replica.get());
    }

    /// Resets replication and state transfer to a member whose link has broken, and has lost its queued messages.
    pub(crate) fn link_lost(&mut self, context: &mut DiskContext, replica: ReplicaId) {
        self.unreachable(context, replica);
        self.catch_up.end_streams(context, Some(replica));
        self.follower_space.note_absence(replica);
        if let Some(follower) = self.followers.get_mut(replica) {
            follower.is_waiting = false;
        }
    }

    /// Frees the window of followers that have timed out, since they share it with the other replicas on their disk.
    pub(super) fn tick_followers(&mut self, context: &mut DiskContext) {
        for place in 0..self.followers.list.len() {
            let follower: &Follower = &self.followers.list[place];
            if follower.sent_bytes > 0 && !self.members.is_recent(context, follower.replica, follower.heard) {
                self.unreachable(context, follower.replica);
            }
        }
    }

    /// Forgets a member that has left, or all if leadership has ended.
    pub(super) fn forget_followers(&mut self, context: &mut DiskContext, only: Option<ReplicaId>) {
        let is_gone = |follower: &mut Follower| only.is_none_or(|only| only == follower.replica);
        for mut follower in Vec::from_iter(self.followers.list.extract_if(.., is_gone)) {
            follower.release(context, u64::MAX);
            if follower.is_paced {
                self.allow_appends(follower.replica, MESSAGES_IN_FLIGHT_MAX);
            }
        }
        self.catch_up.end_streams(context, only);
    }

    /// Frees the payload of entries that have become durable, unless a flow-controlled follower is about to need it.
    pub(super) fn release_or_retain(&mut self, context: &DiskContext, entries: RangeInclusive<u64>) {
        let first_withheld = |to: ReplicaId| self.witnessing.first_withheld(self.members.applied(), to);
        self.followers
            .retained
            .release_or_retain(context, &mut self.node, entries, first_withheld);
    }

    /// Handles a coalesced read of log frame headers. After an error each is reread alone, since a payload between them
    /// may have caused it.
    pub(crate) fn joint_fetch_read(
        &mut self,
        context: &mut DiskContext,
        fetch: u64,
        frames: &JointPlaces,
        result: &Result<Bytes, DiskFault>,
    ) {
        for (place, data) in frames.split(result) {
            let frame: FrameRead = FrameRead::of(place.run.block * BLOCK_BYTES);
            match data {
                Some(data) => self.fetch_read(context, fetch, frame, Ok(data)),
                None => read_frame(context, self.spec.group, fetch, frame),
            }
        }
    }

    /// Handles the read of a log frame's header for a lagging follower.
    pub(crate) fn fetch_read(
        &mut self,
        context: &mut DiskContext,
        fetch: u64,
        frame: FrameRead,
        result: Result<Bytes, DiskFault>,
    ) {
        if self
            .fetches
            .frame_read(context, self.spec.group, &mut self.node, fetch, frame, result)
        {
            self.hand_over_for_lost_headers(context);
        }
    }

    /// Transfers leadership, because entry headers that a follower lacks are unreadable here. Unlike payload, they
    /// cannot be fetched from a peer. If no replica takes over, raft-rs asks again after the next heartbeat.
    fn hand_over_for_lost_headers(&mut self, context: &mut DiskContext) {
        if !self.is_leader() {
            return;
        }
        if let Some(successor) = self.successor(context)
            && self.transfer(context, successor)
        {
            tracing::warn!(group = %self.spec.group, %successor, "old entries are lost here: another replica is to lead");
        }
    }

    /// Sends an append, now if all its payload is in memory. Returns the number of reads, or `None` if the follower was reset instead.
    fn post(&mut self, context: &mut DiskContext, mut message: RaftMessage) -> Option<u64> {
        let (group, to): (GroupId, ReplicaId) = (self.spec.group, message.to);
        let Some(places) = locate_payloads(self.node.store(), &mut message.entries) else {
            self.unreachable(context, to);
            return None;
        };
        let held: &mut Outbox = self.followers.outbox(to)?;
        if places.is_empty() && held.is_empty() {
            return self.send_wire(context, message).then_some(0);
        }
        Some(held.hold(context, group, self.fetches.next_number(), message, places))
    }

    /// Handles payloads that were read from the log for a follower: verifies them, and sends them or has them repaired.
    pub(crate) fn outbox_read(
        &mut self,
        context: &mut DiskContext,
        to: ReplicaId,
        serial: u64,
        entries: &JointPlaces,
        result: &Result<Bytes, DiskFault>,
    ) {
        for (place, data) in entries.split(result) {
            let entry = HeldEntry {
                to,
                serial,
                entry: place.piece,
            };
            let held: Option<&mut Outbox> = self.followers.outbox(to);
            match held.and_then(|held| held.verify(self.spec.group, entry, place.run.block, data)) {
                Some(ReadBack::Intact(payload)) => self.complete_entry(context, entry, payload),
                Some(ReadBack::Damaged(loss)) => self.find_lost(context, &loss, Consumer::Outbox(entry)),
                Some(ReadBack::Unverifiable) => return self.unreachable(context, to),
                None => return,
            }
        }
    }

    /// Handles the repair of a payload for a follower. Lost blocks are sent as placeholders. If no peer has answered,
    /// the follower is probed again.
    pub(super) fn outbox_repaired(&mut self, context: &mut DiskContext, entry: HeldEntry, outcome: RepairOutcome) {
        let held: Option<&PeerEntry> = self.followers.outbox(entry.to).and_then(|held| held.entry(entry));
        let Some(PeerEntry { index, header, .. }) = held.cloned() else {
            return;
        };
        match outcome {
            RepairOutcome::Found(blocks) => self.complete_entry(context, entry, blocks.concat().into()),
            _ if self.leaves_entry_to_others(context, index) => {}
            RepairOutcome::Lost { blocks, .. } => {
                let payload: Bytes = blocks.concat().into();
                self.withhold_acknowledgement(context, index);
                note_placeholders(context, self.spec.group, index, &header, &payload);
                match copies_placeholders(context, &self.spec) {
                    true => self.complete_entry(context, entry, payload),
                    false => self.unreachable(context, entry.to),
                }
            }
            RepairOutcome::Unanswered => self.unreachable(context, entry.to),
        }
    }

    /// Stores a payload that was read back, and sends the follower's queued appends that are complete.
    fn complete_entry(&mut self, context: &mut DiskContext, entry: HeldEntry, payload: Bytes) {
        if self
            .followers
            .outbox(entry.to)
            .and_then(|held| held.complete(entry, payload))
            .is_some()
        {
            while let Some(message) = self.followers.outbox(entry.to).and_then(Outbox::pop_complete) {
                self.send_wire(context, message);
            }
        }
    }
}

//! Raft messages in and out: what a replica checks before raft-rs sees one, and what it adds to those that raft-rs sends.

use cairn_api::ids::{DiskId, LogIndex, ReplicaId};
use cairn_format::entry::EntryId;
use cairn_format::peer::{Fitness, PeerMessage, RaftKind, RaftMessage};
use raft::CAMPAIGN_TRANSFER;
use raft::eraftpb::{Message, MessageType};

use super::Group;
use super::message;
use crate::disk::{DiskContext, Room};
use crate::event::Report;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// A follower's record of the leader's last message, on which the leader's lease rests.
#[derive(Default)]
pub(super) struct HeardStamp {
    /// The leader's term.
    term: u64,
    /// The highest timestamp among the leader's messages, which the follower echoes.
    stamp_ns: u64,
    /// When the leader's last message was handled. Its lease may rely on this replica for a while after that
    /// ([`super::lease`]).
    at: Option<Timestamp>,
}

impl HeardStamp {
    /// Whether a leader may still count on this replica to vote for nobody, itself included.
    pub(super) fn is_binding(&self, context: &DiskContext) -> bool {
        self.at
            .is_some_and(|at| context.now.since(at) < context.config.timing.promise())
    }

    /// Whether a vote request may be considered. During a leader's lease, only one for a transfer is.
    fn admits(&self, context: &DiskContext, request: &RaftMessage) -> bool {
        !self.is_binding(context) || (request.context == CAMPAIGN_TRANSFER && request.term.get() > self.term)
    }
}

impl Group {
    /// Whether a message is addressed to this replica, and comes from a replica that it accepts messages from.
    #[inline(always)]
    pub(super) fn is_addressed(&mut self, disk: DiskId, from: ReplicaId, to: ReplicaId) -> bool {
        if to != self.replica || !self.hears(from, disk) {
            tracing::debug!(group = %self.spec.group, %from, %to, "message for another replica");
            return false;
        }
        true
    }

    /// Checks a Raft message from `disk`, and passes it to raft-rs.
    pub(crate) fn step(&mut self, context: &mut DiskContext, disk: DiskId, mut wire: RaftMessage) {
        if !self.is_addressed(disk, wire.from, wire.to) {
            return;
        }
        self.wake_for_message(context, &wire);
        if wire.kind == RaftKind::TimeoutNow {
            // A promotion may just have been committed, and raft-rs does not campaign before it is applied.
            self.drive(context);
        }
        if !self.accepts(context, &wire) {
            return;
        }
        if let Some(reason) = self.forgotten(&wire) {
            context.report(Report::DiskFailed(reason));
            return;
        }
        self.reads.note_first_append(&self.node.raft, &wire);
        if self.map.is_witness() {
            self.note_candidate(context, &wire);
        }
        self.catch_up
            .hold_commit_back(&self.node.raft.raft_log, &self.map, &mut wire);
        self.cut_to_what_fits(context, &mut wire);
        self.note_response(context, &wire);
        let (kind, term, stamp_ns) = (wire.kind, wire.term.get(), wire.stamp_ns);
        if kind == RaftKind::Append && mutated!(context.seeded, CommitOneTooFar) {
            wire.commit = LogIndex(wire.commit.get() + 1);
        }
        let message = message::from_wire(&wire);
        for entry in &mut wire.entries {
            if !entry.payload.is_empty() {
                let payload = std::mem::take(&mut entry.payload);
                let (index, term) = (entry.index, entry.term);
                self.stage(context, EntryId { index, term }, payload);
            }
        }
        let is_response: bool = matches!(kind, RaftKind::AppendResponse | RaftKind::HeartbeatResponse);
        if is_response && term == self.term() && self.is_leader() {
            return self.step_response(context, &wire, message);
        }
        if let Err(error) = self.node.step(message) {
            tracing::debug!(group = %self.spec.group, ?kind, %error, "message not taken");
        }
        let is_leaders = matches!(kind, RaftKind::Append | RaftKind::Heartbeat);
        if is_leaders && self.term() == term && !self.is_leader() {
            let latest = if self.heard.term == term {
                self.heard.stamp_ns.max(stamp_ns)
            } else {
                stamp_ns
            };
            self.heard = HeardStamp {
                term,
                stamp_ns: latest,
                at: Some(context.now),
            };
            self.admission.hear_demand(context, &wire);
            if self.map.is_witness() {
                self.hear_mirrored(context, &wire);
            } else if kind == RaftKind::Heartbeat {
                self.witnessing.hear_elided(&wire);
            }
        }
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        if let Err(error) = self.node.step(message) {
            tracing::debug!(group = %self.spec.group, %error, "message not taken");
        }
    }

    /// The reason to fail the disk, if the message proves that this replica has lost entries which it had acknowledged.
    /// A leader tells a follower to commit only what that has confirmed, and gets no confirmation beyond its own log.
    /// So the disk was rolled back, and nothing on it can be trusted, not even that it has not voted in this term.
    fn forgotten(&self, wire: &RaftMessage) -> Option<String> {
        let last = self.node.raft.raft_log.last_index();
        let (is_proof, index) = match wire.kind {
            RaftKind::Heartbeat => (wire.term.get() >= self.term(), wire.commit.get()),
            RaftKind::AppendResponse => (
                self.is_leader() && !wire.reject && wire.term.get() == self.term(),
                wire.index.get(),
            ),
            _ => return None,
        };
        (is_proof && index > last && !self.catch_up.is_installing() && !self.is_renewed()).then(|| {
            format!(
                "group {} ends at entry {last} here, but the disk had confirmed entry {index}: it was put back to an older copy, or has lost \
                 data that was acknowledged. Nothing on it can be relied on; let another disk take its place: `cairn disk replace`",
                self.spec.group
            )
        })
    }

    fn accepts(&self, context: &DiskContext, wire: &RaftMessage) -> bool {
        match wire.kind {
            _ if context.latency.are_writes_hung(context.now) => false,
            RaftKind::Append if context.latency.is_stalled(context.now) && self.persistence.is_backed_up(context) => {
                false
            }
            RaftKind::RequestVote | RaftKind::RequestPreVote => {
                self.may_vote(context) && self.heard.admits(context, wire) && self.catch_up.is_above_floor(wire)
            }
            RaftKind::RequestVoteResponse | RaftKind::RequestPreVoteResponse => !self.elects_itself(context),
            // Only the leader starts a transfer. A follower asks for one with a message that Raft does not see (`reach`).
            RaftKind::TransferLeader => false,
            RaftKind::TimeoutNow if self.elects_itself(context) => false,
            RaftKind::TimeoutNow if self.map.is_witness() => false,
            RaftKind::TimeoutNow => {
                !context.directives.is_draining() && !self.catch_up.is_installing() && !self.is_renewed()
            }
            RaftKind::Append => !context.log.is_exhausted() && !self.applied.is_backlog_full() && self.may_store(wire),
            _ => true,
        }
    }

    /// Records what a follower's response carries besides Raft's fields: its echoed timestamp and free space.
    fn note_response(&mut self, context: &mut DiskContext, wire: &RaftMessage) {
        if !matches!(wire.kind, RaftKind::AppendResponse | RaftKind::HeartbeatResponse) {
            return;
        }
        self.succession.heard(wire);
        if self.witnessing.is_leading() && self.witnessing.note_answer(self.term(), wire) {
            self.advance_mirrored(context);
        }
        let room = Room {
            free_blocks: wire.free_blocks,
            room_blocks: wire.room_blocks,
        };
        let is_confirmed = wire.kind == RaftKind::AppendResponse && !wire.reject;
        let confirmed = if is_confirmed { wire.index.get() } else { 0 };
        let matched = self.matched(wire.from).max(confirmed);
        let withheld: Option<u64> = self.witnessing.first_withheld(self.members.applied(), wire.from);
        self.follower_space.note_progress(
            context,
            &self.node.raft,
            &self.members,
            withheld,
            wire.from,
            (room, matched),
        );
        if wire.stamp_ns != 0 {
            let stamp = if mutated!(context.seeded, LeaseFromArrival) {
                context.now
            } else {
                Timestamp::from_nanos(wire.stamp_ns)
            };
            self.lease.answered(wire.term.get(), wire.from, stamp);
        }
        if wire.kind == RaftKind::AppendResponse && !wire.reject && self.is_leader() {
            self.measure_replication(context, wire.from, wire.index.get());
        }
    }

    /// Sends a message of raft-rs.
    pub(super) fn send(&mut self, context: &mut DiskContext, message: Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            return self.send_offer(context, &message);
        }
        match self.stamped(context, message) {
            Some(wire) if wire.kind == RaftKind::Append => self.send_append(context, wire),
            Some(wire) => _ = self.send_wire(context, wire),
            None => {}
        }
    }

    /// Converts a message to its wire form. A leader adds a timestamp; a follower echoes that, and adds its free space.
    #[inline(always)]
    pub(super) fn stamped(&mut self, context: &DiskContext, mut message: Message) -> Option<RaftMessage> {
        let mut wire: RaftMessage = message::to_wire(self.spec.group, &mut message)?;
        match wire.kind {
            RaftKind::Append | RaftKind::Heartbeat => {
                wire.stamp_ns = context.now.as_nanos();
                self.tell_demand(context, &mut wire);
                self.witnessing.tell_mirrored(&self.members, &mut wire);
            }
            RaftKind::AppendResponse | RaftKind::HeartbeatResponse => {
                let room: Room = self.space_credit(context);
                (wire.free_blocks, wire.room_blocks) = (room.free_blocks, room.room_blocks);
                if wire.kind == RaftKind::HeartbeatResponse {
                    let mut fitness: Fitness = context.fitness();
                    fitness.avoids |= self.shuns_leading();
                    fitness.write(&mut wire);
                    self.witnessing.tell_demotion(context.now, &mut wire);
                } else if self.map.is_witness() && !wire.reject {
                    self.witnessing.tell_elided(&self.map, &mut wire);
                }
                if self.heard.term == wire.term.get() {
                    wire.stamp_ns = self.heard.stamp_ns;
                }
            }
            RaftKind::RequestPreVoteResponse => self.catch_up.tell_floor(&self.map, &mut wire),
            RaftKind::TimeoutNow => self.lease.revoke(context.seeded),
            _ => {}
        }
        Some(wire)
    }

    pub(super) fn send_wire(&mut self, context: &mut DiskContext, wire: RaftMessage) -> bool {
        let to = wire.to;
        let Some(disk) = self.address(to) else {
            return false;
        };
        let sent = context.send(disk, PeerMessage::Raft(wire));
        if !sent {
            self.unreachable(context, to);
        }
        sent
    }
}

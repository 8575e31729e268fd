//! The leader's side of state transfer: creates and drops the mark, sends offers and answers, and times out unreachable receivers.
//!
//! A follower whose disk has no capacity for the next entry is offered a state too, because the volume may have shrunk since. For the
//! same reason, offers to such a follower do not keep the mark: unless it pulls, the mark lapses, and the next one has the volume's new
//! size.
//!
//! # Rounds
//! A large transfer takes hours, and the disk's log cannot be kept for so long: all volumes share it, and a start reads it. So a mark
//! outlives the entries after it. Its receiver then needs a second state, of which only the data written since the first is sent. This is
//! the iterative pre-copy of live migration. Rounds get shorter as long as the receiver is fed faster than the volume is written
//! ([`super::converge`]), but each takes a checkpoint. So each round that the log did not outlast doubles what is kept for the next one.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::{DiskId, LogIndex, ReplicaId, Term};
use cairn_format::peer::{CatchUpOffer, CatchUpRequest, PeerMessage, Urgency};
use cairn_format::volume_state::{STATE_SNAPSHOTS_MAX, VolumeState};
use raft::eraftpb::{ConfState, Message};
use raft::{Progress, ProgressState, SnapshotStatus};

use super::super::Group;
use super::super::lost_blocks::copies_placeholders;
use super::super::storage::conf_state;
use super::converge::{Circumstances, Laggard};
use super::serve::{ANSWERS_AT_ONCE, gone};
use crate::disk::joint_read::{JointPlaces, PiecePlace};
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::{DiskContext, StateRow};
use crate::event::DiskFault;
use crate::time::Timestamp;

/// Election timeouts after which an unused transfer snapshot is dropped: long enough for a receiver to restart.
const MARK_PAUSE: u32 = 4;

/// A leader's record of the followers that need a state transfer.
#[derive(Default)]
pub(crate) struct Leading {
    /// When this replica became the leader.
    pub(in crate::group) since: Timestamp,
    /// When each follower was last offered a state, or requested a part of one.
    heard: BTreeMap<ReplicaId, Timestamp>,
    /// Each lagging follower's matched index, and when that last advanced.
    matched: BTreeMap<ReplicaId, (u64, Timestamp)>,
    /// When a follower last needed the transfer snapshot.
    needed: Timestamp,
    /// The consecutive state transfers after which the log no longer had the entries that follow the state.
    outrun: u32,
}

impl Leading {
    pub(super) fn heard(&mut self, replica: ReplicaId, now: Timestamp) {
        self.heard.insert(replica, now);
        self.needed = now;
    }

    /// Resets the record for a new term of leadership.
    pub(in crate::group) fn begin(&mut self, now: Timestamp) {
        *self = Self {
            since: now,
            needed: now,
            ..Self::default()
        };
    }
}

impl Group {
    /// Prepares a state transfer for the followers for which raft-rs has asked for a snapshot.
    pub(in crate::group) fn serve_lagging(&mut self, context: &mut DiskContext) {
        let mut wanted = self.node.mut_store().take_snapshots_wanted();
        if wanted.is_empty() {
            return;
        }
        for witness in Vec::from_iter(wanted.extract_if(.., |replica| self.members.applied().is_witness(*replica))) {
            let progress: Option<&Progress> = self.node.raft.prs().get(witness.get());
            if progress.is_some_and(|progress| progress.state != ProgressState::Snapshot) {
                self.offer_to_witness(context, witness);
            }
        }
        if wanted.iter().all(|replica| self.feed().is_paused(context, *replica)) || !self.is_leader() {
            return;
        }
        // A snapshot from before a learner joined is useless to it, but is not replaced while another follower uses it.
        let is_of_use = |state: &VolumeState| wanted.iter().all(|replica| state.has_member(*replica));
        if !self.transfers().marked_state().is_some_and(is_of_use) && !self.is_mark_used(context) {
            self.transfers().drop_mark();
            if let Some(state) = self.applied_state() {
                let members: ConfState = conf_state(self.members.applied());
                self.transfers().make_mark(state, members);
            }
            self.catch_up.leading.needed = context.now;
        }
    }

    fn is_mark_used(&self, context: &DiskContext) -> bool {
        let is_recent = |(replica, heard): (&ReplicaId, &Timestamp)| self.members.is_recent(context, *replica, *heard);
        self.catch_up.mark.is_some() && self.catch_up.leading.heard.iter().any(is_recent)
    }

    /// The log frame with the first entry that a state transfer's receiver needs next, and the factor by which the
    /// disk's log may exceed its usual length to keep it.
    pub(crate) fn frame_behind_mark(&self) -> Option<(u64, usize)> {
        Some((
            self.node
                .store()
                .frame_behind(self.catch_up.held_for_mark(&self.node)?)?,
            2_usize.saturating_pow(self.catch_up.leading.outrun + 1),
        ))
    }

    /// A leader's tick for lagging followers: times out state transfers, and drops an unused transfer snapshot.
    pub(in crate::group) fn tick_leading(&mut self, context: &mut DiskContext) {
        if !self.is_leader() {
            return;
        }
        self.tick_followers(context);
        self.tick_convergence(context);
        if self.catch_up.mark.is_some() {
            self.transfers().yield_space(context, true);
        }
        let timeout = context.config.timing.election_timeout();
        let now = context.now;
        let mut silent = Vec::new();
        let mut is_needed = false;
        let mark = self.catch_up.mark_state().map_or(u64::MAX, |state| state.index.get());
        let held_from = self.applied.index().saturating_sub(context.config.limits.log_kept_max);
        for (replica, progress) in self.node.raft.prs().iter() {
            let replica = ReplicaId(*replica);
            if progress.state == ProgressState::Snapshot {
                let heard = self.catch_up.leading.heard.get(&replica);
                let is_silent = heard.is_none_or(|heard| !self.members.is_recent(context, replica, *heard));
                if is_silent {
                    silent.push(replica);
                } else {
                    is_needed |= !self.follower_space.is_stuck(replica, now);
                }
            } else if replica != self.replica && progress.matched < held_from {
                // A follower that is replaying the log after a state transfer needs the mark while it makes progress.
                let (matched, since) = self.catch_up.leading.matched.entry(replica).or_insert((0, now));
                if progress.matched > *matched {
                    (*matched, *since) = (progress.matched, now);
                }
                let since: Timestamp = *since;
                is_needed |= progress.matched >= mark && self.members.is_recent(context, replica, since);
            }
        }
        for replica in silent {
            // raft-rs probes the follower again, and offers it the state again if it is still behind.
            self.node.report_snapshot(replica.get(), SnapshotStatus::Failure);
        }
        if is_needed {
            self.catch_up.leading.needed = now;
        }
        if now.since(self.catch_up.leading.needed) >= timeout * MARK_PAUSE {
            self.transfers().drop_mark();
            self.catch_up.leading.outrun = 0;
        }
        self.skip_what_does_not_fit(now);
    }

    /// Compacts the log past an entry at which a follower is stuck for lack of capacity. raft-rs then asks for a state.
    fn skip_what_does_not_fit(&mut self, now: Timestamp) {
        if !self.follower_space.is_any_stuck(now) {
            return;
        }
        let stuck = self
            .node
            .raft
            .prs()
            .iter()
            .filter(|(replica, _)| self.follower_space.is_stuck(ReplicaId(**replica), now));
        let Some(next) = stuck
            .map(|(_, progress)| (progress.matched + 1).min(self.applied.index()))
            .max()
        else {
            return;
        };
        if next > self.node.store().truncated() {
            self.cut_log(next);
        }
    }

    /// Sends the offer of a state transfer in place of raft-rs's `MsgSnapshot`. The follower then pulls the data.
    pub(in crate::group) fn send_offer(&mut self, context: &mut DiskContext, message: &Message) {
        let to = ReplicaId(message.to);
        self.discard_appends(context, to, 0);
        self.follower_space.note_absence(to);
        if self.members.applied().is_witness(to) {
            self.offer_to_witness(context, to);
            return;
        }
        self.comparing.leave_round(to);
        if self.feed().is_paused(context, to) || self.is_set_aside(to) || self.is_itself_set_aside() {
            return;
        }
        let index = LogIndex(message.get_snapshot().get_metadata().index);
        let cut: Option<VolumeState> = self.node.store().cut().cloned();
        let state = cut
            .or_else(|| self.transfers().marked_state().cloned())
            .filter(|state| state.index == index);
        let (Some(state), Some(disk)) = (state, self.address(to)) else {
            // The snapshot was dropped meanwhile. The next tick takes the follower out of raft-rs's snapshot state.
            return;
        };
        if self.matched(to) >= index.get() && !self.is_external() {
            // The follower has this state, but the log after it is gone. The next tick probes it for a newer transfer.
            self.catch_up.leading.heard.remove(&to);
            // Replacing the snapshot restarts other receivers' transfers, which is worth it only for a voter.
            if self.members.applied().is_voter(to) || !self.is_mark_used(context) {
                self.catch_up.leading.outrun += 1;
                self.transfers().drop_mark();
            }
            return;
        }
        self.catch_up.leading.heard.insert(to, context.now);
        let offer = CatchUpOffer {
            group: self.spec.group,
            from: self.replica,
            to,
            term: Term(message.term),
            blocks: self.catch_up.mark.as_ref().map_or(0, |mark| mark.blocks),
            state,
            mirrored: self.map.mirrored(),
        };
        context.send_grant(disk);
        context.send(disk, PeerMessage::CatchUpOffer(Box::new(offer)));
    }

    /// Offers a witness the applied state, if the data replicas have all of it. The transfer then carries no blocks,
    /// and needs no snapshot. Returns whether the offer was sent.
    pub(in crate::group) fn offer_to_witness(&mut self, context: &mut DiskContext, to: ReplicaId) -> bool {
        let applied: u64 = self.applied.index();
        let is_due: bool = self.is_leader()
            && (self.witnessing.is_mirrored(applied)
                || self
                    .witnessing
                    .is_left_to_other_witness(&self.node, self.members.applied(), to, applied));
        let Some(disk) = self.address(to).filter(|disk| is_due && context.links.is_up(*disk)) else {
            return false;
        };
        let Some(state) = self.applied_state() else {
            return false;
        };
        self.discard_appends(context, to, self.node.raft.msgs.len());
        self.follower_space.note_absence(to);
        if let Some(progress) = self.node.raft.mut_prs().get_mut(to.get()) {
            progress.become_snapshot(state.index.get());
        }
        self.catch_up.leading.heard.insert(to, context.now);
        let offer = CatchUpOffer {
            group: self.spec.group,
            from: self.replica,
            to,
            term: Term(self.term()),
            blocks: 0,
            state,
            mirrored: None,
        };
        context.send(disk, PeerMessage::CatchUpOffer(Box::new(offer)))
    }

    /// The volume's metadata as of the last applied entry; `None` if it has too many snapshots to transfer.
    fn applied_state(&self) -> Option<VolumeState> {
        if self.map.snapshot_count() > STATE_SNAPSHOTS_MAX {
            tracing::error!(group = %self.spec.group, "more snapshots than a state can name: delete some");
            return None;
        }
        let membership = self.members.applied();
        Some(VolumeState {
            index: LogIndex(self.applied.index()),
            term: Term(self.applied.term()),
            epoch: self.attachment.epoch(),
            holder: self.attachment.holder(),
            reservations: self.attachment.reservations().to_vec(),
            standing: self.attachment.standing(),
            size_blocks: self.map.size_blocks(),
            base: self.map.base(),
            filled_blocks: self.map.filled_blocks(),
            snapshot_last: self.map.snapshot_last(),
            revision: membership.revision,
            replica_last: membership.replica_last,
            voters: membership.voters.clone(),
            learners: membership.learners.clone(),
            snapshots: self.map.state_snapshots().collect(),
        })
    }

    /// Updates how far writes are slowed for each lagging member. A witness gets almost no payload, and does not count.
    fn tick_convergence(&mut self, context: &DiskContext) {
        let mut before: Vec<Laggard> = self.catch_up.convergence.tick(context.now);
        if !self.follower_space.is_any_catching_up() {
            return;
        }
        let lagging = self.follower_space.catching_up(self.node.raft.raft_log.committed);
        for replica in Vec::from_iter(lagging.filter(|replica| !self.members.applied().is_witness(*replica))) {
            let known = Circumstances {
                members: &self.members,
                follower_space: &self.follower_space,
                succession: &self.succession,
                serving: &self.catch_up.serving,
                map: &self.map,
            };
            let mut laggard: Laggard = self.catch_up.convergence.review(context, &known, &mut before, replica);
            if self.is_live(context, replica)
                && let Some(disk) = self.address(replica).filter(|disk| context.links.is_up(*disk))
            {
                let considered_bytes: &mut u64 = &mut laggard.considered_bytes;
                let cut: Option<u64> =
                    self.retention()
                        .overwritten(context, &self.follower_space, replica, considered_bytes);
                self.catch_up.convergence.keep(context, laggard, disk);
                cut.into_iter().for_each(|upto| self.cut_log(upto));
            }
        }
    }

    /// Handles a member's request for the next parts of a state transfer.
    pub(crate) fn catch_up_request(&mut self, context: &mut DiskContext, from: DiskId, request: CatchUpRequest) {
        let Some(replica) = self.members.replica_on(from) else {
            tracing::debug!(group = %self.spec.group, %from, "a stranger asks for the state");
            return;
        };
        if !self.has_state_for(&request) {
            self.catch_up.end_streams(context, Some(replica));
            context.send(from, gone(&request));
            return;
        }
        if !context.links.is_up(from) {
            return;
        }
        self.catch_up.leading.heard(replica, context.now);
        if request.stream.is_none() {
            context.send_grant(from);
        }
        self.catch_up.serving.take_request(context, from, replica, request);
        self.serve_streams(context);
    }

    /// Resumes the state transfer to `to`, which waited for map leaves to be loaded.
    pub(crate) fn resume_stream(&mut self, context: &mut DiskContext, to: ReplicaId) {
        self.catch_up.serving.resume(to);
        self.serve_streams(context);
    }

    fn has_state_for(&mut self, request: &CatchUpRequest) -> bool {
        self.transfers().marked_state().map(|state| (state.index, state.term))
            == Some((request.mark, request.mark_term))
            && self
                .map
                .mirrored()
                .is_none_or(|mirrored| mirrored.index <= request.have)
    }

    /// Starts the replies of state transfers that receivers' grants, links and the rebuild throttle allow.
    pub(in crate::group) fn serve_streams(&mut self, context: &mut DiskContext) {
        if self.catch_up.serving.count() > 0 {
            self.begin_answers(context);
        }
    }

    #[inline(never)]
    fn begin_answers(&mut self, context: &mut DiskContext) {
        if self.catch_up.mark.is_none() {
            return self.catch_up.end_streams(context, None);
        }
        for _ in 0..ANSWERS_AT_ONCE {
            let Some(place) = (0..self.catch_up.serving.count()).find(|place| self.begin_answer(context, *place))
            else {
                return;
            };
            self.catch_up.serving.end_turn(place);
        }
    }

    fn begin_answer(&mut self, context: &mut DiskContext, place: usize) -> bool {
        let Some(due) = self.catch_up.serving.due(place) else {
            return false;
        };
        let replica: ReplicaId = due.replica;
        if !self.has_state_for(&due.request) || context.is_link_full(due.to) || !self.feed().may_feed(context, replica)
        {
            return false;
        }
        let Some((bytes, reads)) = self
            .catch_up
            .serving
            .begin_answer(context, self.spec.group, &self.map, due)
        else {
            return false;
        };
        self.feed().fed(context, replica, bytes, reads);
        // Credit it before the read ends, or a lifted throttle would queue a whole window of reads ahead of clients.
        self.catch_up.convergence.delivered(replica, bytes);
        self.send_answers(context, place);
        true
    }

    /// Handles data that was read from the disk for a state transfer: verifies it, and sends it or has it repaired.
    pub(crate) fn catch_up_read(
        &mut self,
        context: &mut DiskContext,
        serial: u64,
        rows: &JointPlaces,
        result: &Result<Bytes, DiskFault>,
    ) {
        for (PiecePlace { piece: place, .. }, data) in rows.split(result) {
            let row = StateRow { serial, place };
            match self.catch_up.serving.verify(self.spec.group, row, data) {
                Some(Ok(data)) => self.complete_row(context, row, data),
                Some(Err(loss)) => self.find_lost(context, &loss, Consumer::CatchUp(row)),
                None => return,
            }
        }
    }

    /// Handles the repair of corrupt blocks that a state transfer needs. Lost blocks are sent as placeholders. If no
    /// peer has answered, the stream ends, and the receiver asks again.
    pub(in crate::group) fn catch_up_repaired(
        &mut self,
        context: &mut DiskContext,
        row: StateRow,
        outcome: RepairOutcome,
    ) {
        let Some(to) = self.catch_up.serving.recipient(row) else {
            return;
        };
        match outcome {
            RepairOutcome::Found(blocks) => self.complete_row(context, row, blocks.concat().into()),
            RepairOutcome::Lost { blocks, .. } if copies_placeholders(context, &self.spec) => {
                self.complete_row(context, row, blocks.concat().into());
            }
            RepairOutcome::Lost { .. } | RepairOutcome::Unanswered => self.catch_up.end_streams(context, Some(to)),
        }
    }

    fn complete_row(&mut self, context: &mut DiskContext, row: StateRow, data: Bytes) {
        if let Some(place) = self.catch_up.serving.complete_row(row, data) {
            self.send_answers(context, place);
        }
    }

    /// Sends the complete replies at the front of a state transfer's stream.
    fn send_answers(&mut self, context: &mut DiskContext, place: usize) {
        while let Some(replica) = self.catch_up.serving.ready_for(place) {
            let urgency: Urgency = self.feed().urgency(context, replica);
            self.catch_up.serving.send_first(context, place, urgency);
        }
    }
}

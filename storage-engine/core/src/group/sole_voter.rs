//! The election of a group's only voter, whose own vote counts only once it is durable.
//!
//! # Why raft-rs must not do it
//! raft-rs lets a leader's messages leave before its `Ready` is persisted. It relies on the election for the term: requests for votes
//! wait for the disk, so whoever has won one has its term and its whole log on the media. A sole voter requests no vote, and raft-rs
//! makes it the leader in the same call that raises its term. If it then sends entries to a learner and loses power, it leads that term
//! a second time. One index and term name two entries, and the learner keeps the wrong one forever, since nothing tells them apart.
//!
//! # What is done instead
//! A sole voter becomes a candidate, which raises its term and votes for itself. When that hard state is durable, it is handed its own
//! vote as a response. So it becomes the leader as every other candidate does, and one rule holds for all groups:
//!
//! **A replica leads a term only after that term, its vote and all its earlier entries are on its media.**
//!
//! Appends, heartbeats, commit indices, offers of a state, leases and replies to clients all need a leader, so none of them needs a
//! guard of its own. The rule also covers whatever leaves a group with one voter: a move, a demotion beside a witness, a salvage, or a
//! meta group on one node. `Group::note_leader` asserts it.
//!
//! raft-rs starts an election in four places. Two come here: a request to campaign, and the end of the election timeout. The others are
//! messages, `TimeoutNow` and the response to a pre-vote. They belong to members that this replica has not applied yet, or no longer
//! has, and a sole voter drops them.
//!
//! The candidate has no timeout. Nobody can answer but its own disk, and a new term would only add a write for that disk to finish.

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use super::storage::GroupLog;

/// Starts a sole voter's campaign, unless one is running, or an unapplied committed entry may add a voter.
pub(super) fn campaign(node: &mut RawNode<GroupLog>, applied: u64) {
    let raft = &mut node.raft;
    if matches!(raft.state, StateRole::Follower | StateRole::PreCandidate) && applied >= raft.raft_log.committed {
        raft.become_candidate();
    }
}

/// A tick of a sole voter that neither leads nor waits for its vote.
pub(super) fn tick(node: &mut RawNode<GroupLog>, applied: u64) {
    if node.raft.election_elapsed + 1 < node.raft.randomized_election_timeout() {
        node.tick();
    } else {
        campaign(node, applied);
    }
}

/// The response with which a candidate grants its own vote.
pub(super) fn own_vote(node: &RawNode<GroupLog>) -> Message {
    let mut vote = Message::default();
    vote.set_msg_type(MessageType::MsgRequestVoteResponse);
    (vote.from, vote.to, vote.term) = (node.raft.id, node.raft.id, node.raft.term);
    vote
}

//! What each message claims of its sender's media, and the check that they have it at the moment it leaves.
//!
//! A message may leave after its sender has stored a later term. It then claims nothing but its own term: the sender may have replaced
//! the rest since, and the message might as well have been delayed in the network. The same holds for the log that a
//! request for a vote names, once the sender has stored an entry of that term's leader.

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_core::ReplicaView;
use cairn_format::peer::{PeerMessage, RaftKind, RaftMessage};

use super::Invariants;
use super::history::Process;
use super::media::Stored;
use crate::node::Node;

/// What must be on the sender's media.
#[derive(Debug)]
struct Claim {
    term: Term,
    vote: Option<ReplicaId>,
    /// An index, and the term of its entry if that is known.
    entry: Option<(LogIndex, Option<Term>)>,
    /// It is a candidate's, whose entry the winner of the term may have replaced.
    is_candidacy: bool,
}

impl Claim {
    const fn of_term(term: Term) -> Self {
        Self {
            term,
            vote: None,
            entry: None,
            is_candidacy: false,
        }
    }

    fn is_met_by(&self, stored: &Stored) -> bool {
        let is_decided: bool = self.is_candidacy && stored.term_at(stored.last) == Some(self.term);
        stored.term > self.term
            || (stored.term == self.term
                && self.vote.is_none_or(|vote| vote == stored.vote)
                && (is_decided || self.entry.is_none_or(|(index, term)| stored.has(index, term))))
    }
}

impl Invariants {
    /// A node sends a message.
    pub(crate) fn sent(&mut self, number: usize, nodes: &[Node], message: &PeerMessage) {
        let process: Process = Process::of(number, &nodes[number]);
        match message {
            PeerMessage::Raft(raft) => {
                let view: Option<ReplicaView<'_>> =
                    nodes[number].core.as_ref().and_then(|core| core.replica(raft.group));
                let Some((view, claim)) = view.and_then(|view| Some((view, self.claim_of(raft)?))) else {
                    return;
                };
                self.check_claim(number, (raft.group, raft.from), &claim, &raft.kind);
                if matches!(raft.kind, RaftKind::Append | RaftKind::Heartbeat) {
                    self.note_leading(process, (raft.group, raft.from), raft.to, raft.term);
                    self.check_commit(nodes, view, raft);
                }
            }
            PeerMessage::CatchUpOffer(offer) => {
                let key: (GroupId, ReplicaId, LogIndex) = (offer.group, offer.to, offer.state.index);
                *self.partial_offers.entry(key).or_insert(true) &= offer.mirrored.is_some();
                let claim: Claim = Claim {
                    vote: Some(offer.from),
                    entry: Some((offer.state.index, Some(offer.state.term))),
                    ..Claim::of_term(offer.term)
                };
                self.check_claim(number, (offer.group, offer.from), &claim, &"An offer");
                self.note_leading(process, (offer.group, offer.from), offer.to, offer.term);
            }
            _ => {}
        }
    }

    /// `None` for a message that changes nothing in the Raft state of its receiver.
    fn claim_of(&mut self, raft: &RaftMessage) -> Option<Claim> {
        let mut claim: Claim = Claim::of_term(raft.term);
        match raft.kind {
            RaftKind::RequestPreVote => return None,
            RaftKind::RequestPreVoteResponse if !raft.reject => return None,
            RaftKind::RequestVote => {
                (claim.vote, claim.entry) = (Some(raft.from), Some((raft.index, Some(raft.log_term))));
                claim.is_candidacy = true;
            }
            RaftKind::RequestVoteResponse if !raft.reject => claim.vote = Some(raft.to),
            RaftKind::Append | RaftKind::Heartbeat | RaftKind::TimeoutNow => claim.vote = Some(raft.from),
            RaftKind::AppendResponse if !raft.reject => {
                let history = self.history(raft.group, raft.from);
                let is_of_term: bool = history.is_some_and(|history| history.is_of_term(raft.index, raft.term));
                claim.entry = Some((raft.index, is_of_term.then_some(raft.term)));
            }
            _ => {}
        }
        Some(claim)
    }

    fn check_claim(
        &self,
        number: usize,
        (group, replica): (GroupId, ReplicaId),
        claim: &Claim,
        what: &dyn std::fmt::Debug,
    ) {
        let stored: Option<&Stored> = self.media[number].stored(group, replica);
        assert!(
            stored.map_or_else(
                || claim.is_met_by(&Stored::empty(replica)),
                |stored| claim.is_met_by(stored)
            ),
            "[raft] {what:?} of node {number} in group {group} claims more than its media have: {claim:?} and {stored:?}"
        );
    }

    /// A leader addresses a replica. One that was added after a salvage is in the leader's branch.
    fn note_leading(&mut self, process: Process, leader: (GroupId, ReplicaId), to: ReplicaId, term: Term) {
        self.check_leader(process, leader, term);
        if let Some(branch) = self.branches.get(&leader).copied()
            && term > branch.term
            && to > branch.replica_last
        {
            let own = self.branches.entry((leader.0, to)).or_insert(branch);
            if own.number < branch.number {
                *own = branch;
            }
        }
    }

    /// What a leader calls committed in its own term is on the media of at least half of its voters. That is a quorum of an odd number.
    /// Of an even number it is one less, because the last promotion may have come after the commit.
    fn check_commit(&mut self, nodes: &[Node], leader: ReplicaView<'_>, raft: &RaftMessage) {
        let Some(history) = self.history(raft.group, raft.from) else {
            return;
        };
        if raft.commit <= history.committed || !history.is_of_term(raft.commit, raft.term) {
            return;
        }
        history.committed = raft.commit;
        let claim: Claim = Claim {
            entry: Some((raft.commit, Some(raft.term))),
            ..Claim::of_term(raft.term)
        };
        let voters = &leader.membership().voters;
        let lacking = voters.iter().filter(|voter| {
            let number: Option<usize> = nodes.iter().position(|node| node.config.disk == voter.disk);
            let stored: Option<&Stored> =
                number.and_then(|number| self.media[number].stored(raft.group, voter.replica));
            stored.is_some_and(|stored| !claim.is_met_by(stored) && stored.floor < raft.commit)
        });
        let lacking: usize = lacking.count();
        assert!(
            2 * lacking <= voters.len(),
            "[raft] replica {} of group {} calls index {} committed, which the media of {lacking} of {} voters lack",
            raft.from,
            raft.group,
            raft.commit,
            voters.len()
        );
    }
}

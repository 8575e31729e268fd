//! A follower that has answered a leader votes for nobody while that leader's lease may run, whatever raft-rs remembers.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_core::event::Event;
use cairn_format::peer::{PeerMessage, RaftKind, RaftMessage};
use cairn_sim::cluster::{Cluster, Notice, Setup, disk_id};

use crate::common::{VOLUME, with_volume};

const VOTER: usize = 1;
const RIVAL: usize = 2;

/// The rival's message, which names a log as long as the voter's.
fn deliver(cluster: &mut Cluster, kind: RaftKind, term: Term, context: &'static [u8]) {
    let own = cluster.status(VOTER, VOLUME);
    let message = RaftMessage {
        group: VOLUME,
        kind,
        from: ReplicaId(3),
        to: own.replica,
        term,
        log_term: own.last_term,
        index: own.last,
        commit: LogIndex(0),
        commit_term: Term(0),
        reject: kind == RaftKind::RequestPreVoteResponse,
        reject_hint: LogIndex(0),
        context: Bytes::from_static(context),
        stamp_ns: 0,
        free_blocks: 0,
        room_blocks: 0,
        entries: Vec::new(),
    };
    let (from, messages) = (disk_id(RIVAL), vec![PeerMessage::Raft(message)]);
    cluster.deliver(VOTER, Event::Peer { from, messages });
    cluster.run(Duration::from_millis(10));
}

fn grants_vote(cluster: &mut Cluster, term: Term, context: &'static [u8]) -> bool {
    cluster.notices.clear();
    deliver(cluster, RaftKind::RequestVote, term, context);
    let (voter, candidate) = (VOTER, RIVAL);
    cluster.notices.contains(&Notice::Voted { voter, candidate })
}

fn has_lease(cluster: &Cluster) -> bool {
    let until = cluster.nodes[0].running_core().lease(VOLUME).unwrap().until;
    until > Some(cluster.nodes[0].clock.read(cluster.now))
}

/// The leader is cut off with its lease, and a late rejection of a pre-vote makes raft-rs forget it on the voter.
fn with_forgotten_leader() -> (Cluster, Term) {
    let (mut cluster, _) = with_volume(Setup::new(1), 64, 3);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.leader(VOLUME), Some(0));
    cluster.takes_notice = true;
    cluster.isolate(0);
    cluster.isolate(RIVAL);
    let term = Term(cluster.status(VOTER, VOLUME).term.get() + 1);
    deliver(&mut cluster, RaftKind::RequestPreVoteResponse, term, b"");
    assert_eq!(cluster.status(VOTER, VOLUME).leader, None);
    assert!(has_lease(&cluster));
    (cluster, term)
}

#[test]
fn a_higher_term_frees_no_vote_before_the_lease_has_ended() {
    let (mut cluster, term) = with_forgotten_leader();
    let attempts = (0..100).find(|_| grants_vote(&mut cluster, term, b""));
    assert!(attempts.is_some(), "it never votes");
    assert!(!has_lease(&cluster), "it has voted at attempt {attempts:?}");
}

#[test]
fn the_target_of_a_transfer_gets_its_vote_at_once() {
    let (mut cluster, term) = with_forgotten_leader();
    assert!(grants_vote(&mut cluster, term, b"CampaignTransfer"));
}

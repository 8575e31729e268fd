//! A new leader serves nobody until it has compared itself with its followers.
//!
//! The former leader may be dead, so the vote cannot depend on a comparison. Instead the winner is on *probation*: it takes no write
//! and answers no read until its first round, at its first entry, has ended. That costs one round trip after the commit of that entry.
//!
//! Its *peers* are the other data voters that are not set aside. Only they can dispute its version: a learner has yet to prove its own.
//!
//! | what the round shows | what follows |
//! |---|---|
//! | no peer differs, or the replica that served last has the leader's version | it serves, and sets aside those that differ |
//! | the replica that served last has another version, or cannot tell which of two it has | it sets itself aside, and hands over |
//! | a peer differs, and it is unknown who served last | it waits for the other peers, and then sets all data voters aside |
//!
//! In the last case any choice could change what clients have read, so the volume serves nobody until a person salvages it.
//!
//! # Who served last
//! Each answer has the last term in which its sender served. A leader serves only after it has committed an entry of its term, so
//! nobody has served in a later term than that of the entry before the new leader's first. A replica that names this term served last.
//! That term's leader may never have served, though. Then the latest term that is named counts, but only once all peers have answered.
//!
//! # How long it waits
//! If every quorum includes a peer, the leader waits for one peer's answer without a limit. That lets no minority stall the volume,
//! since the same peers have to take each write. Otherwise the peers are a minority, and have an election timeout. Once one follower
//! has answered, the others have [`GRACE_TICKS`]. So has a follower that is linked but not comparable, if there is no other. Answers
//! that come later are judged as in any round.

use std::time::Duration;

use cairn_api::ids::{ReplicaId, Term};
use cairn_format::peer::Digests;

use super::Comparer;
use super::round::{Answer, Round};
use crate::disk::DiskContext;
use crate::group::GroupLog;

const GRACE_TICKS: u32 = 2;

/// A replica, and the digests that it has reported in a comparison round.
type Version<'a> = (ReplicaId, &'a Digests);

/// What a new leader concludes from its first comparison with its followers.
pub(super) enum Verdict {
    Wait,
    Serve,
    /// These replicas, which include the leader, differ from `by`, and must not serve.
    SetAside {
        by: ReplicaId,
        replicas: Vec<ReplicaId>,
    },
}

/// What a new leader retries while it waits for digests: the whole round, or only its request.
#[derive(Clone, Copy)]
pub(super) enum Repeat {
    Round,
    Question,
}

/// The last term in which a restarting replica has served clients; 0 if its log does not tell. One that voted for
/// itself in the term of its last entry has led that term, unless the vote was split.
pub(super) fn served_before_start(log: &GroupLog, replica: ReplicaId) -> Term {
    let last: u64 = log.term_at(log.last()).unwrap_or_default();
    let has_led: bool = (log.hard_state().term, log.hard_state().vote) == (last, replica.get());
    Term(if has_led { last } else { 0 })
}

/// The replica that has served clients in the latest term, if that is at least `earliest`. After a split vote several
/// may claim that term, and then their digests have to agree.
fn last_server<'a>(versions: &[Version<'a>], earliest: Term) -> Option<Version<'a>> {
    let latest: Term = versions.iter().map(|(_, own)| own.served).max()?;
    let mut claims = versions.iter().copied().filter(|(_, own)| own.served == latest);
    let first: Version<'a> = claims.next()?;
    (latest >= earliest && claims.all(|(_, own)| own.agrees_with(first.1))).then_some(first)
}

/// The replicas that may differ from the one that served clients last. If that one has restarted, it has lost its
/// running digest, and can agree with two that differ from each other. Neither of those is trusted.
fn suspects(versions: &[Version<'_>], (server, known): Version<'_>) -> Vec<ReplicaId> {
    let is_disputed = |own: &Digests| {
        let mut trusted = versions.iter().filter(|(_, other)| other.agrees_with(known));
        trusted.any(|(_, other)| !other.agrees_with(own))
    };
    let disputed = versions
        .iter()
        .filter(|(replica, own)| *replica != server && is_disputed(own));
    disputed.map(|(replica, _)| *replica).collect()
}

impl Round {
    fn received(&self) -> impl Iterator<Item = Version<'_>> {
        self.answers.iter().filter_map(|(replica, answer)| match answer {
            Answer::Received(digests) => Some((*replica, digests)),
            _ => None,
        })
    }

    /// Whether a new leader has waited long enough for digests. `has_unasked`: a follower may yet be comparable.
    fn ends_probation(&self, context: &DiskContext, has_unasked: bool) -> bool {
        let (waited, timing): (Duration, _) = (context.now.since(self.began), &context.config.timing);
        let (is_answered, is_awaiting): (bool, bool) = (self.received().next().is_some(), self.is_awaiting());
        let timeout: Duration = match (is_answered, is_awaiting) {
            _ if self.own.is_none() => timing.election_timeout(),
            (false, true) => timing.election_timeout(),
            (true, true) => timing.tick * GRACE_TICKS,
            (false, false) if has_unasked => timing.tick * GRACE_TICKS,
            (_, false) => Duration::ZERO,
        };
        waited >= timeout
    }
}

impl Comparer<'_> {
    /// What a new leader must retry, once per election timeout, for followers that have not sent digests.
    pub(super) fn due_repeat(&mut self, context: &DiskContext) -> Option<Repeat> {
        let (applied, has_peers_answer): (u64, bool) = (self.applied.index(), self.versions().len() > 1);
        let timeout: Duration = context.config.timing.election_timeout();
        let round: &mut Round = self
            .comparing
            .round_mut()
            .filter(|own| context.now.since(own.asked_at) >= timeout)?;
        if applied > round.at.get() && !has_peers_answer {
            // The followers may have applied past the round's index too, so they cannot answer it.
            return Some(Repeat::Round);
        }
        round.answers.retain(|_, own| !matches!(own, Answer::Missed));
        Some(Repeat::Question)
    }

    /// The other data voters that are not known to have diverged. Only they can dispute a new leader's version.
    fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        let followers = self.members.data_followers(self.replica);
        followers.filter(move |own| {
            self.members.applied().is_voter(*own) && !self.comparing.is_set_aside(self.members, *own)
        })
    }

    /// The leader's digests, followed by those of the data voters that have answered. Empty until it has its own.
    fn versions(&self) -> Vec<Version<'_>> {
        let Some((round, own)) = self
            .comparing
            .round()
            .and_then(|round| Some((round, round.own.as_ref()?)))
        else {
            return Vec::new();
        };
        let theirs = round
            .received()
            .filter(|(replica, _)| self.peers().any(|peer| peer == *replica));
        std::iter::once((self.replica, own)).chain(theirs).collect()
    }

    /// The term of the entry before this leader's first, or a later one if the log no longer tells.
    fn preceding_term(&self) -> Term {
        let mut terms = (0..=self.applied.index())
            .rev()
            .map_while(|index| self.node.store().term_at(index));
        Term(
            terms
                .find(|term| *term != self.node.raft.term)
                .unwrap_or(self.node.raft.term - 1),
        )
    }

    pub(super) fn verdict(&self, context: &DiskContext) -> Verdict {
        let Some(round) = self.comparing.round() else {
            return Verdict::Serve;
        };
        let versions: Vec<Version<'_>> = self.versions();
        let (peers, voters): (usize, usize) = (self.peers().count(), self.members.applied().voters.len());
        let needs_peer: bool = voters - peers <= voters / 2;
        let is_linked = |replica: ReplicaId| {
            self.members
                .address(replica)
                .is_some_and(|disk| context.links.is_up(disk))
        };
        let mut unasked = self
            .members
            .data_followers(self.replica)
            .filter(|own| !round.answers.contains_key(own));
        if (needs_peer && versions.len() < 2) || !round.ends_probation(context, unasked.any(is_linked)) {
            return Verdict::Wait;
        }
        if versions.iter().all(|(_, theirs)| theirs.agrees_with(versions[0].1)) {
            return Verdict::Serve;
        }
        let has_all: bool = versions.len() > peers;
        let earliest: Term = if has_all { Term(1) } else { self.preceding_term() };
        match last_server(&versions, earliest).map(|server| (server.0, suspects(&versions, server))) {
            Some((by, replicas)) if replicas.contains(&self.replica) => Verdict::SetAside { by, replicas },
            Some(_) => Verdict::Serve,
            None if has_all || round.is_over(context) => Verdict::SetAside {
                by: self.replica,
                replicas: self.peers().chain([self.replica]).collect(),
            },
            None => Verdict::Wait,
        }
    }
}

//! Elections: a replica's timeout, its right to vote, and changes of the leader.

use cairn_api::ids::{DiskId, ReplicaId};
use raft::StateRole;

use super::{Group, sole_voter};
use crate::disk::DiskContext;
use crate::event::Report;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Ticks after which the first member of a fresh group campaigns again if nobody leads: its peers may not have made
/// their replicas yet.
const FRESH_CAMPAIGN_TICKS: u32 = 4;

/// The time-out that was drawn for an election.
#[derive(Default)]
struct ElectionTimeout {
    /// For this term, and this state in it.
    term: u64,
    state: StateRole,
    /// 0 if none was drawn yet.
    ticks: usize,
    /// All ticks that the replica has had, which time a fresh group's campaigns.
    age: u32,
    /// Ticks for which its end has waited for a congested link.
    waited_ticks: u64,
}

/// Who leads, as was last reported.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct KnownLeader {
    /// 0 for nobody.
    replica: u64,
    is_local: bool,
}

/// When a replica campaigns and votes, and whom it knows as the leader.
pub(super) struct Election {
    timeout: ElectionTimeout,
    started: Timestamp,
    /// A founding member that a command created in this run. It cannot have promised anything in an earlier one.
    is_new: bool,
    /// The group is new, and has not had a leader yet.
    is_fresh: bool,
    known: KnownLeader,
    has_leader_changed: bool,
}

impl Election {
    pub(super) fn new(is_new: bool, now: Timestamp) -> Self {
        Self {
            timeout: ElectionTimeout::default(),
            started: now,
            is_new,
            is_fresh: is_new,
            known: KnownLeader::default(),
            has_leader_changed: false,
        }
    }

    /// When the replica was created or recovered.
    pub(super) const fn started(&self) -> Timestamp {
        self.started
    }

    pub(super) const fn count_tick(&mut self) {
        self.timeout.age = self.timeout.age.wrapping_add(1);
    }

    /// Ends the early campaigns of a new group.
    pub(super) const fn settle(&mut self) {
        self.is_fresh = false;
    }
}

impl Group {
    /// A replica that has just been recovered may have told a leader before that it would vote for nobody else: see the
    /// `lease` module. One that was made in this run has not: it answers a leader when its creation is durable, as the term that it
    /// hears of must be, and raft-rs remembers for it since.
    pub(super) fn may_vote(&self, context: &DiskContext) -> bool {
        self.election.is_new
            || context.now.since(self.election.started) >= context.config.timing.election_timeout()
            || mutated!(context.seeded, VotesAfterRestart)
    }

    /// Asks to lead; the vote decides.
    pub(crate) fn campaign(&mut self, context: &DiskContext) {
        if self.elects_itself(context) {
            sole_voter::campaign(&mut self.node, self.applied.index());
        } else if let Err(error) = self.node.campaign() {
            tracing::debug!(group = %self.spec.group, %error, "could not campaign");
        }
    }

    /// raft-rs draws its time-outs from the thread's generator; the core is deterministic, so it draws its own.
    fn draw_election_timeout(&mut self, context: &mut DiskContext) {
        let (term, state) = (self.term(), self.node.raft.state);
        if (self.election.timeout.term, self.election.timeout.state) != (term, state)
            || self.election.timeout.ticks == 0
        {
            let base = u64::from(context.config.timing.election_ticks);
            #[allow(clippy::cast_possible_truncation, reason = "a few dozen ticks")]
            let ticks = match self.catch_up.floor() {
                // The witness's lease must have ended by then, because it would not campaign instead.
                None if self.members.applied().has_voting_witness() && !self.map.is_witness() => {
                    base + 2 + context.random_below(base / 4 + 1)
                }
                None => base + context.random_below(base / 2 + 1),
                // It does not campaign, and must be free to vote before it would.
                Some(_) => base + base / 2,
            } as usize;
            self.election.timeout = ElectionTimeout {
                term,
                state,
                ticks,
                ..self.election.timeout
            };
        }
        self.node
            .raft
            .set_randomized_election_timeout(self.election.timeout.ticks);
    }

    pub(super) fn note_leader(&mut self, context: &mut DiskContext) {
        let known = KnownLeader {
            replica: self.node.raft.leader_id,
            is_local: self.is_leader(),
        };
        if known == self.election.known {
            return;
        }
        if known.is_local && !self.election.known.is_local {
            assert!(
                self.persistence.durable_term() == self.term() || mutated!(context.seeded, LeadsBeforeDurable),
                "a term is durable before it is led"
            );
            self.begin_leading(context);
        }
        if !known.is_local && self.election.known.is_local {
            self.stop_leading(context);
        }
        self.election.known = known;
        self.election.has_leader_changed = true;
        let leader = self.leader();
        let is_local = leader == Some(self.replica);
        tracing::info!(group = %self.spec.group, term = self.term(), ?leader, is_local, "leader");
        context.report(Report::LeaderChanged {
            group: self.spec.group,
            leader,
            is_local,
        });
    }

    /// Whether the leader, as known here, has changed since this was last asked.
    pub(crate) fn take_leader_changed(&mut self) -> bool {
        std::mem::take(&mut self.election.has_leader_changed)
    }

    /// Ticks raft-rs, unless the replica must not campaign now.
    pub(super) fn tick_election(&mut self, context: &mut DiskContext) {
        self.draw_election_timeout(context);
        let is_alone: bool = !self.is_leader() && self.elects_itself(context);
        let waits: bool = (is_alone && self.node.raft.state == StateRole::Candidate)
            || (context.is_any_congested() && self.waits_for_links(context));
        if !waits && !self.catch_up.may_not_campaign(&self.node.raft) && !self.skip_campaign(context) {
            match is_alone {
                true => sole_voter::tick(&mut self.node, self.applied.index()),
                false => _ = self.node.tick(),
            }
        }
        let is_first = self
            .spec
            .members
            .first()
            .is_some_and(|member| member.replica == self.replica);
        let nobody_leads = self.node.raft.leader_id == 0 && !self.heard.is_binding(context);
        let is_due: bool =
            self.election.timeout.age.is_multiple_of(FRESH_CAMPAIGN_TICKS) && !context.latency.is_stalled(context.now);
        if self.election.is_fresh && is_first && nobody_leads && is_due && !self.awaits_delayed_votes(context) {
            self.campaign(context);
        }
        self.election.is_fresh &= nobody_leads;
    }

    /// Called before a tick of raft-rs. Returns whether that is left out, because it would end the election timeout too early.
    #[cold]
    fn waits_for_links(&mut self, context: &DiskContext) -> bool {
        if self.node.raft.election_elapsed + 1 < context.config.timing.election_ticks as usize {
            self.election.timeout.waited_ticks = 0;
            return false;
        }
        let awaited: Option<DiskId> = match self.node.raft.state {
            StateRole::Leader => {
                self.count_delayed_voters(context);
                None
            }
            StateRole::Follower => self.address(self.leader().unwrap_or(ReplicaId(self.node.raft.vote))),
            StateRole::Candidate => self.members.most_delayed_disk(context),
            // Late answers count for its next attempt, which has the same term.
            StateRole::PreCandidate => None,
        };
        self.election.timeout.waited_ticks += 1;
        awaited.is_some_and(|disk| self.election.timeout.waited_ticks <= context.link_delay_ticks(disk))
    }

    /// raft-rs is about to depose a leader that has not heard from a quorum.
    fn count_delayed_voters(&mut self, context: &DiskContext) {
        for voter in Vec::from_iter(self.other_voters()) {
            if self.answers_in_time(context, voter)
                && let Some(progress) = self.node.raft.mut_prs().get_mut(voter.get())
            {
                progress.recent_active = true;
            }
        }
    }

    /// Whether another campaign would void votes that a congested link may still carry.
    fn awaits_delayed_votes(&self, context: &DiskContext) -> bool {
        self.node.raft.state == StateRole::Candidate && self.members.is_any_voter_congested(context)
    }

    /// Whether this replica's own vote decides an election.
    pub(super) fn elects_itself(&self, context: &DiskContext) -> bool {
        matches!(&self.members.applied().voters[..], [voter] if voter.replica == self.replica)
            && !mutated!(context.seeded, LeadsBeforeDurable)
    }

    /// Elects a candidate that is the sole voter, if its vote is durable.
    #[cold]
    pub(super) fn count_own_vote(&mut self, context: &DiskContext) {
        if self.elects_itself(context) && self.persistence.durable_term() == self.term() {
            self.step_raft(sole_voter::own_vote(&self.node));
        }
    }
}

//! Elections: a replica's timeout, its right to vote, and changes of the leader.

use cairn_api::ids::{DiskId, ReplicaId};
use raft::StateRole;

use super::{Group, sole_voter};
use crate::disk::DiskContext;
use crate::event::Report;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The interval in ticks at which a new group's first member campaigns while there is no leader. Its peers may not have
/// created their replicas yet.
const FRESH_CAMPAIGN_TICKS: u32 = 4;

/// The randomized election timeout.
#[derive(Default)]
struct ElectionTimeout {
    /// The term for which the timeout was drawn. It is drawn again when this or `state` changes.
    term: u64,
    state: StateRole,
    /// The timeout in ticks; 0 if none was drawn yet.
    ticks: usize,
    /// The ticks since the replica started, which time a new group's early campaigns.
    age: u32,
    /// The ticks by which the timeout has been extended for a congested link.
    waited_ticks: u64,
}

/// The leader that was last reported to the engine.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct KnownLeader {
    /// The leader's replica id; 0 for none.
    replica: u64,
    is_local: bool,
}

/// When a replica campaigns and votes, and whom it knows as the leader.
pub(super) struct Election {
    timeout: ElectionTimeout,
    started: Timestamp,
    /// Whether this is an initial member created since the core started, so that no earlier lease depends on it.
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
    /// Whether the replica may vote. After a restart it waits for an election timeout, because a leader's lease may
    /// rest on a promise that it has forgotten (`lease`). A newly created replica need not wait: it answers a leader
    /// only once its creation is durable, and raft-rs has remembered every promise since.
    pub(super) fn may_vote(&self, context: &DiskContext) -> bool {
        self.election.is_new
            || context.now.since(self.election.started) >= context.config.timing.election_timeout()
            || mutated!(context.seeded, VotesAfterRestart)
    }

    /// Starts an election with this replica as the candidate.
    pub(crate) fn campaign(&mut self, context: &DiskContext) {
        if self.elects_itself(context) {
            sole_voter::campaign(&mut self.node, self.applied.index());
        } else if let Err(error) = self.node.campaign() {
            tracing::debug!(group = %self.spec.group, %error, "could not campaign");
        }
    }

    /// Draws the election timeout from the core's seeded generator. raft-rs's own would not be deterministic.
    fn draw_election_timeout(&mut self, context: &mut DiskContext) {
        let (term, state) = (self.term(), self.node.raft.state);
        if (self.election.timeout.term, self.election.timeout.state) != (term, state)
            || self.election.timeout.ticks == 0
        {
            let base = u64::from(context.config.timing.election_ticks);
            #[allow(clippy::cast_possible_truncation, reason = "a few dozen ticks")]
            let ticks = match self.catch_up.floor() {
                // Wait until a witness is free to vote again, since it would not campaign instead.
                None if self.members.applied().has_voting_witness() && !self.map.is_witness() => {
                    base + 2 + context.random_below(base / 4 + 1)
                }
                None => base + context.random_below(base / 2 + 1),
                // A replica that has discarded its state never campaigns, and must be free to vote before it would.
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

    /// Whether to skip a raft-rs tick that would end the election timeout while a congested link delays messages.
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
            // Late pre-votes count for the next attempt, which has the same term.
            StateRole::PreCandidate => None,
        };
        self.election.timeout.waited_ticks += 1;
        awaited.is_some_and(|disk| self.election.timeout.waited_ticks <= context.link_delay_ticks(disk))
    }

    /// Counts voters behind congested links as active, before raft-rs deposes a leader for lack of a quorum.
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

    /// Whether this replica is the group's only voter.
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

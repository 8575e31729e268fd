//! The planner: the meta leader's control loop, which rebuilds lost replicas, drains nodes and rebalances disks.
//!
//! | file | decides |
//! |---|---|
//! | `losses` | which disks are lost, and when unreachable nodes indicate an outage instead |
//! | `room` | how much space unfinished work still needs |
//! | `targets` | where a replica can move, and how many moves run concurrently |
//! | `needs` | which replicas must move, and why |
//! | `mandatory` | which of those moves begin now, the most urgent first |
//! | `counts`, `meta` | when a volume, or the meta group, gets more members or fewer |
//! | `obstacles` | which former replicas must make way for a rebuild |
//! | `cancel`, `optional` | which moves are cancelled |
//! | `filling` | which replicas leave a disk that is filling up |
//! | `follow` | when a replica moves to the node that uses its volume |
//! | `balance` | which replicas should move for balance, once none must |
//! | `permits` | whether a node may go offline (drain approval) |
//! | `forecast`, [`admission`] | whether requested work can end |
//! | `displacement` | which snapshot in the bin yields its place to a new one, or to recovery points |
//! | `explain`, `laggards`, `errors` | nothing: they describe these decisions to users |
//!
//! Each pass takes the catalogue, an [`Observation`] and the time, and returns commands. Everything that must survive a change of
//! leader is in the catalogue. A [`Planner`] mostly remembers since when a condition has held. A new leader restarts those timers, so
//! it may act later, but never too early.

pub mod admission;
mod balance;
mod cancel;
mod counts;
pub mod displacement;
mod endangered;
mod errors;
mod explain;
mod filling;
mod follow;
mod forecast;
mod laggards;
mod losses;
mod mandatory;
mod meta;
mod needs;
mod obstacles;
mod optional;
mod permits;
mod room;
mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};

pub use self::counts::record_of;
pub use self::explain::{Explanation, WhatIf, what_if, what_if_drained};
pub use self::permits::Permit;
use self::targets::Targets;
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::observation::Observation;
use crate::records::NodeRecord;

/// The pause between two plans when the last one found nothing to do: each needs a word on every replica.
const IDLE_PAUSE: Duration = Duration::from_secs(60);
/// The pause while a member of the meta group is behind or silent: its spread is checked only when none is. Also while a move off a
/// filling disk is postponed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Why no replica arrives anywhere.
const PAUSED: &str = "rebuilds are paused until you run `cairn cluster rebuilds --resume`";

/// How patient the planner is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    /// How long a disk is missing before it is lost; `None` if that is for somebody to say.
    pub lost_after: Option<Duration>,
    /// How long the same disks must have served before they are balanced; `None` for never.
    pub balance_after: Option<Duration>,
    /// How long the balance leaves a volume alone that has moved.
    pub move_pause: Duration,
    /// How long a volume that follows its user is used on a node before a replica moves there; `None` for never.
    pub follow_after: Option<Duration>,
}

/// A command, with its reason for the log.
pub type Proposal = (Command, &'static str);

/// What the planner found at its last look.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Why nothing is replaced although nodes are silent.
    pub outage: Option<String>,
    /// Groups that are not as they should be and cannot be helped now, with the reason.
    pub waiting: BTreeMap<GroupId, String>,
    /// For each node, the replicas that are lost there or have to leave it, and that no disk can take.
    pub unplaced: BTreeMap<NodeId, u32>,
    /// Former replicas whose disks are needed for one of the waiting groups.
    pub obstacles: BTreeSet<ReplicaId>,
    /// Moves that were begun for the balance.
    pub balance_moves: u64,
    /// Nothing moves, and the balance has found nothing to move.
    pub is_at_rest: bool,
    /// When the balance goes on, if it would move a volume that has moved too recently.
    pub balance_resumes_at: Option<Duration>,
}

/// The memory of one meta leader. Times are those of its own clock.
#[derive(Debug, Default)]
pub struct Planner {
    settings: Settings,
    findings: Findings,
    /// Since when each missing disk is missing.
    missing: BTreeMap<DiskId, Duration>,
    /// Since when there has been no outage.
    connected_since: Option<Duration>,
    /// The disks that serve, and since when none was missing, drained or new.
    steady: (BTreeSet<DiskId>, Duration),
    /// Newcomers for replicas that were lost and are back.
    contested: BTreeSet<ReplicaId>,
    /// When each request for a drain was made last.
    requested: BTreeMap<(NodeId, String), Duration>,
    /// Since when each node with a permit has been handing its leaderships over.
    handing_over: BTreeMap<NodeId, Duration>,
    /// When each volume was last seen moving.
    moved: BTreeMap<GroupId, Duration>,
    /// The replicas that are catching up.
    laggards: laggards::Laggards,
    /// When the next plan is due if nothing has to move.
    next_plan: Duration,
    /// The nodes at the last plan. Another zone, pool or disk may break a promise, or allow one to be kept.
    nodes: crate::table::Table<NodeRecord>,
    /// Volumes that follow their users.
    followers: follow::Followers,
    filling: filling::FillingDisks,
    /// The disks that were failing at the last look.
    failing: BTreeSet<DiskId>,
    optional: optional::OptionalMoves,
}

impl Planner {
    /// That of a leader who knows nothing yet.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    /// What it found last.
    pub const fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Looks at nodes and disks; `seen` need not have replicas.
    pub fn watch(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) -> Vec<Proposal> {
        let mut proposals: Vec<Proposal> = self.watch_disks(catalogue, seen, now);
        proposals.extend(self.expire_requests(catalogue, now));
        if self.filling.watch(catalogue, seen, now) || self.failing != seen.failing {
            self.failing.clone_from(&seen.failing);
            self.plan_soon();
        }
        let is_drained = catalogue
            .present_nodes()
            .any(|node| node.drain.is_requested() && !node.drain.retires());
        if is_drained || !self.missing.is_empty() || !self.steady.0.iter().eq(seen.capacities.keys()) {
            self.steady = (seen.capacities.keys().copied().collect(), now);
            self.findings.is_at_rest = false;
        }
        proposals
    }

    /// Whether [`Self::plan`] may have something to do.
    pub fn is_plan_due(&self, catalogue: &Catalogue, now: Duration) -> bool {
        now >= self.next_plan || self.nodes != catalogue.nodes || mandatory::is_any(catalogue)
    }

    /// Notes how far the replicas are that catch up, for [`Self::explain`].
    pub fn note_progress(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) {
        self.laggards.note(catalogue, seen, now);
    }

    /// Makes a plan due: something is asked of a volume that it may not meet.
    pub const fn plan_soon(&mut self) {
        self.next_plan = Duration::ZERO;
    }

    /// Plans the moves that can begin now, and calls off those that have lost their point.
    pub fn plan(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) -> Vec<Proposal> {
        self.note_progress(catalogue, seen, now);
        self.optional.observe(catalogue, seen, now);
        self.moved.extend(catalogue.moves().map(|(group, _)| (group, now)));
        self.moved.retain(|_, at| now < *at + self.settings.move_pause);
        let mut targets = Targets::new(catalogue, seen);
        self.nodes.clone_from(&catalogue.nodes);
        self.findings.balance_resumes_at = None;
        let mut proposals: Vec<Proposal> = counts::complete_records(catalogue);
        proposals.extend(self.plan_needs(&mut targets, now));
        proposals.extend(self.filling.plan(&mut targets));
        // An optional move that stands still would only keep its volume from being cloned.
        let is_paused: bool = catalogue.rebuilds().is_paused;
        if !is_paused {
            let following: Vec<Proposal> = self.followers.plan(&mut targets, self.settings, now);
            self.optional.add(&following);
            proposals.extend(following);
        }
        let is_steady = self
            .settings
            .balance_after
            .is_some_and(|after| now >= self.steady.1 + after);
        let may_balance = is_steady && !is_paused && proposals.is_empty();
        if may_balance {
            proposals = self.plan_balance(&mut targets, now);
        }
        let is_idle = proposals.is_empty() && catalogue.groups().all(|group| !group.changes.is_under_way());
        self.findings.is_at_rest = may_balance && is_idle;
        let is_meta_whole: bool = catalogue.group(GroupId::META).is_none_or(|meta| seen.is_whole(&meta));
        let longest: Duration = if is_meta_whole && !self.filling.is_postponed {
            IDLE_PAUSE
        } else {
            RETRY_PAUSE
        };
        let pause: Duration = [self.settings.balance_after, self.settings.follow_after]
            .into_iter()
            .flatten()
            .fold(longest, Duration::min);
        self.next_plan = if is_idle && self.findings.waiting.is_empty() {
            now + pause
        } else {
            now
        };
        self.optional.mark(seen, &mut proposals, may_balance);
        proposals
    }
}

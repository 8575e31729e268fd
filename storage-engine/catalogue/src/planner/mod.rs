//! The planner: the meta leader's control loop, which rebuilds lost replicas, drains nodes and rebalances disks.
//!
//! | file | decides |
//! |---|---|
//! | `losses` | which disks are lost, and when unreachable nodes indicate an outage instead |
//! | `space` | how much space unfinished work still needs |
//! | `targets` | where a replica can move, and how many moves run concurrently |
//! | `needs` | which replicas must move, and why |
//! | `mandatory` | which of those moves begin now, the most urgent first |
//! | `counts`, `meta` | when a volume, or the meta group, gets more members or fewer |
//! | `second_copy` | when a witness yields its node to a data replica |
//! | `obstacles` | which former replicas must be dropped for a rebuild |
//! | `cancel`, `optional` | which moves are cancelled |
//! | `filling` | which replicas leave a disk that is filling up |
//! | `follow` | when a replica moves to the node that uses its volume |
//! | `balance` | which replicas should move for balance, once none must |
//! | `permits` | whether a node may go offline (drain approval) |
//! | `stalls` | which admitted work is reported as making no progress |
//! | `forecast`, [`admission`] | whether requested work can end |
//! | `displacement` | which snapshot in the bin yields its slot to a new one, or to recovery points |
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
mod second_copy;
mod space;
mod stalls;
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

/// The pause after a plan that found nothing to do. It is long because each plan polls every replica.
const IDLE_PAUSE: Duration = Duration::from_secs(60);
/// The pause between plans while a move off a filling disk is postponed, a clone is flattened, or a member of the meta
/// group is lagging or unreachable. The meta group's spread is checked only while all members are healthy.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The explanation for moves that make no progress because rebuilds are paused.
const PAUSED: &str = "rebuilds are paused until you run `cairn cluster rebuilds --resume`";

/// The planner's timeouts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    /// How long a disk may be missing before it is declared lost; `None` if only a user declares that.
    pub lost_after: Option<Duration>,
    /// How long the set of disks must have been stable before rebalancing begins; `None` for never.
    pub balance_after: Option<Duration>,
    /// The cool-down: how long rebalancing leaves a volume alone after it has moved.
    pub move_pause: Duration,
    /// How long a volume with data locality is attached on a node before a replica moves there; `None` for never.
    pub follow_after: Option<Duration>,
}

/// A command, with its reason for the log.
pub type Proposal = (Command, &'static str);

/// What the planner found in its last pass.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// The description of an outage, during which unreachable nodes are not declared lost.
    pub outage: Option<String>,
    /// Groups that need a membership change which is blocked, with the reason.
    pub waiting: BTreeMap<GroupId, String>,
    /// Groups whose admitted work makes no progress, with what it waits for and the way out.
    pub stalled: BTreeMap<GroupId, String>,
    /// For each node, how many of its replicas are lost or must leave, and have no disk to go to.
    pub unplaced: BTreeMap<NodeId, u32>,
    /// Former replicas whose disks are needed for one of the waiting groups.
    pub obstacles: BTreeSet<ReplicaId>,
    /// The number of rebalancing moves that were begun.
    pub balance_moves: u64,
    /// Whether no move is in progress, and rebalancing has found nothing to move.
    pub is_at_rest: bool,
    /// When rebalancing resumes, if it waits for a volume's cool-down.
    pub balance_resumes_at: Option<Duration>,
}

/// The planner's state on one meta leader. Times are by that leader's monotonic clock.
#[derive(Debug, Default)]
pub struct Planner {
    settings: Settings,
    findings: Findings,
    /// Since when each missing disk is missing.
    missing: BTreeMap<DiskId, Duration>,
    /// Since when there has been no outage.
    connected_since: Option<Duration>,
    /// The disks in service, and since when none has been missing, drained or new.
    steady: (BTreeSet<DiskId>, Duration),
    /// New replicas whose lost predecessors have returned. Whichever is up to date first stays.
    contested: BTreeSet<ReplicaId>,
    /// When each drain request was last renewed.
    requested: BTreeMap<(NodeId, String), Duration>,
    /// Since when each node with a drain approval has been transferring its leaderships.
    handing_over: BTreeMap<NodeId, Duration>,
    /// When each volume was last seen moving.
    moved: BTreeMap<GroupId, Duration>,
    /// The replicas that are catching up.
    laggards: laggards::Laggards,
    stalls: stalls::Stalls,
    /// When the next plan is due if nothing has to move.
    next_plan: Duration,
    /// The nodes at the last plan. A changed zone, pool or disk may violate a placement rule, or allow one to be met.
    nodes: crate::table::Table<NodeRecord>,
    /// The state of moves for data locality.
    followers: follow::Followers,
    filling: filling::FillingDisks,
    /// The disks that were failing at the last poll.
    failing: BTreeSet<DiskId>,
    optional: optional::OptionalMoves,
}

impl Planner {
    /// The planner of a new meta leader, with no timers running.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    /// What the planner found in its last pass.
    pub const fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Checks nodes, disks and drain requests. `seen` need not include replicas.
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
        now >= self.next_plan
            || self.nodes != catalogue.nodes
            || mandatory::is_any(catalogue)
            || self.stalls.misses_clone(catalogue)
    }

    /// Records the progress of the replicas that are catching up, for [`Self::explain`].
    pub fn note_progress(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) {
        self.laggards.note(catalogue, seen, now);
    }

    /// Makes the next plan due at once, for instance because a volume has a new placement requirement.
    pub const fn plan_soon(&mut self) {
        self.next_plan = Duration::ZERO;
    }

    /// Plans the moves that can begin now, and cancels those that are not needed any more.
    pub fn plan(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) -> Vec<Proposal> {
        self.note_progress(catalogue, seen, now);
        self.findings.stalled = self.stalls.find(catalogue, seen, now);
        self.optional.observe(catalogue, seen, now);
        self.moved.extend(catalogue.moves().map(|(group, _)| (group, now)));
        self.moved.retain(|_, at| now < *at + self.settings.move_pause);
        let mut targets = Targets::new(catalogue, seen);
        self.nodes.clone_from(&catalogue.nodes);
        self.findings.balance_resumes_at = None;
        let mut proposals: Vec<Proposal> = counts::complete_records(catalogue);
        proposals.extend(self.plan_needs(&mut targets, now));
        proposals.extend(self.filling.plan(&mut targets));
        // While rebuilds are paused, an optional move would only keep its volume from being cloned.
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
        let longest: Duration = if is_meta_whole && !self.filling.is_postponed && !self.stalls.is_watching() {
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

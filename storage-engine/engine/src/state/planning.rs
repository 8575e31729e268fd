//! The meta leader's in-memory state: the vote on which nodes are unreachable, and the planner.

use super::problems::ReportedProblems;
use super::reports::Reports;
use crate::mutex::locked;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_api::ids::NodeId;
use cairn_catalogue::planner::{Planner, Settings};
use cairn_catalogue::vote::{Silences, Verdict, Vote};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, TryAcquireError};

/// The limit of concurrent transfers of a whole catalogue. If all engines were served at once after a power failure,
/// all would time out.
const TRANSFERS_MAX: usize = 4;

/// The failure detector's votes and the planner, with the monotonic clock that both use.
pub(crate) struct Planning {
    started: Instant,
    reports: Mutex<Reports>,
    problems: Mutex<ReportedProblems>,
    /// Limits the concurrent transfers of a whole catalogue.
    transfers: Arc<Semaphore>,
    vote: Mutex<Vote>,
    /// This lock is never held across a call to another engine.
    planner: Arc<tokio::sync::Mutex<Planner>>,
    /// Held from the check that an operation has enough free space until it is committed.
    admission: tokio::sync::Mutex<()>,
    /// Held from the check of the overcommit limit until the commit. Whoever also needs `admission` takes this one
    /// last.
    provisioning: tokio::sync::Mutex<()>,
    /// The vote on which nodes are cut off from the replication network only.
    isolation: Mutex<Vote>,
    /// Held during an attempt to archive a volume.
    sleeping: tokio::sync::Mutex<()>,
}

impl Planning {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            started: Instant::now(),
            reports: Mutex::default(),
            problems: Mutex::default(),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            vote: Mutex::default(),
            isolation: Mutex::default(),
            sleeping: tokio::sync::Mutex::default(),
            admission: tokio::sync::Mutex::default(),
            provisioning: tokio::sync::Mutex::default(),
            planner: Arc::new(Planner::new(settings).into()),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Takes one engine's report of the nodes that it finds unreachable, or cut off from the replication network.
    pub(crate) fn take_report(&self, watcher: NodeId, silences: Silences, isolations: Silences) {
        locked(&self.isolation).take(watcher, isolations, self.now());
        locked(&self.vote).take(watcher, silences, self.now());
    }

    /// The vote on whether each node is unreachable.
    pub(crate) fn verdicts(&self) -> BTreeMap<NodeId, Verdict> {
        locked(&self.vote).count(self.now())
    }

    /// The vote on whether each node is cut off from the replication network only.
    pub(crate) fn isolations(&self) -> BTreeMap<NodeId, Verdict> {
        locked(&self.isolation).count(self.now())
    }

    pub(crate) fn reports(&self) -> MutexGuard<'_, Reports> {
        locked(&self.reports)
    }

    pub(crate) fn problems(&self) -> MutexGuard<'_, ReportedProblems> {
        locked(&self.problems)
    }

    /// The nodes that most of their watchers do not reach.
    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        voted_out(self.verdicts())
    }

    /// The nodes that answer on the control network, but are cut off from the replication network.
    pub(crate) fn isolated(&self) -> BTreeSet<NodeId> {
        voted_out(self.isolations())
    }

    /// Reserves one of the slots for sending a large catalogue.
    pub(crate) fn try_begin_transfer(&self) -> Result<OwnedSemaphorePermit, TryAcquireError> {
        Arc::clone(&self.transfers).try_acquire_owned()
    }

    pub(crate) async fn lock_planner(&self) -> OwnedMutexGuard<Planner> {
        Arc::clone(&self.planner).lock_owned().await
    }

    pub(crate) async fn lock_admission(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.admission.lock().await
    }

    pub(crate) async fn lock_provisioning(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.provisioning.lock().await
    }

    pub(crate) async fn lock_sleeping(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.sleeping.lock().await
    }

    pub(crate) fn try_lock_sleeping(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.sleeping.try_lock().ok()
    }
}

fn voted_out(verdicts: BTreeMap<NodeId, Verdict>) -> BTreeSet<NodeId> {
    verdicts
        .into_iter()
        .filter(|(_, verdict)| !verdict.silent.is_zero())
        .map(|(node, _)| node)
        .collect()
}

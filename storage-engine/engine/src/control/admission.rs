//! Admits work that needs space one request at a time, so that two never count on the same bytes
//! ([`cairn_catalogue::planner::admission`]).

use std::error::Error;
use std::sync::Arc;

use cairn_api::ids::LogIndex;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::displacement::{displaced, without};
use cairn_catalogue::{Catalogue, Command, Outcome, SnapshotRecord, carry_out, decide};
use tokio::sync::MutexGuard;
use tonic::Status;

use crate::peers::{observe, route};
use crate::state::Engine;

/// The admission lock, with the state that the request is judged by. No other work is admitted until it is dropped.
pub(super) struct Turn<'a> {
    /// The catalogue, including all work that was admitted earlier.
    pub(super) catalogue: Arc<Catalogue>,
    /// The cluster as observed before waiting for the lock, so that no request waits twice for an unreachable node.
    /// Work that was admitted since then had written nothing at that time, and counts in full.
    pub(super) seen: Observation,
    _held: MutexGuard<'a, ()>,
}

/// On the meta leader: observes the cluster, and then takes the admission lock.
pub(super) async fn turn(engine: &Arc<Engine>) -> Result<Turn<'_>, Status> {
    let seen: Observation = observe::everything(engine, &*engine.meta.barrier().await?).await;
    Ok(turn_with(engine, seen).await)
}

/// Takes the admission lock, to judge a request by an earlier observation.
pub(super) async fn turn_with(engine: &Engine, seen: Observation) -> Turn<'_> {
    let held: MutexGuard<'_, ()> = engine.planning.lock_admission().await;
    Turn {
        catalogue: engine.meta.view(),
        seen,
        _held: held,
    }
}

/// The status of a request that the cluster's present state does not allow.
pub(super) fn rejected(why: impl Error) -> Status {
    Status::failed_precondition(why.to_string())
}

/// A copy of the catalogue, on which several commands are tried before the first is proposed.
pub(super) struct Trial(Catalogue);

impl Trial {
    pub(super) fn new(catalogue: &Catalogue) -> Self {
        Self(catalogue.clone())
    }

    pub(super) fn run(&mut self, command: &Command) -> Result<Outcome, Status> {
        let leaving: Vec<&SnapshotRecord> = displaced(&self.0, command);
        if !leaving.is_empty() {
            self.0 = without(&self.0, &leaving);
        }
        let (outcome, changes) = decide(&self.0, command).map_err(route::refuse)?;
        let applied: LogIndex = self.0.applied;
        carry_out(&mut self.0, applied, &changes);
        Ok(outcome)
    }

    pub(super) fn into_catalogue(self) -> Catalogue {
        self.0
    }
}

//! Admits work that needs space one request at a time, so that two never count on the same bytes
//! ([`cairn_catalogue::planner::admission`]).

use std::sync::Arc;

use cairn_catalogue::Catalogue;
use cairn_catalogue::observation::Observation;
use tokio::sync::MutexGuard;
use tonic::Status;

use crate::peers::observe;
use crate::state::Engine;

/// While this lives, no other work is admitted.
pub(super) struct Turn<'a> {
    /// With all that was admitted before.
    pub(super) catalogue: Arc<Catalogue>,
    /// From before the wait for the turn, so that nobody waits for a silent node twice. Work that was admitted since has written
    /// nothing by it, and counts in full.
    pub(super) seen: Observation,
    _held: MutexGuard<'a, ()>,
}

/// On the meta leader: looks at the cluster, and waits for the turn.
pub(super) async fn turn(engine: &Arc<Engine>) -> Result<Turn<'_>, Status> {
    let seen: Observation = observe::everything(engine, &*engine.meta.barrier().await?).await;
    let held: MutexGuard<'_, ()> = engine.planning.lock_admission().await;
    Ok(Turn {
        catalogue: engine.meta.view(),
        seen,
        _held: held,
    })
}

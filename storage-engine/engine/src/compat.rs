//! Fallbacks for engines of earlier releases. Each item names the last release that needs it.
//!
//! A refusal decides only where the other engine's version is not certain: it is known by its address alone, or it may have been
//! upgraded since its record was written. Everything else asks for a [`cairn_api::features::Feature`].

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::compat::is_unsupported;
use cairn_api::control as api;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::{Catalogue, MoveStep, PlacementCommand};
use tonic::{Code, Request, Status};

use crate::meta::group::MetaError;
use crate::state::Engine;

/// The revision of the catalogue that the asker holds: if it is the current one, the reply has nothing else.
pub(crate) const KNOWN_REVISION: &str = "cairn-known-revision";

/// An engine that refuses `Ping` as unknown is alive. Until c28028b.
pub(crate) fn lacks_ping(refusal: &Status) -> bool {
    is_unsupported(refusal.code())
}

/// An engine without `GetRemains` cannot take part in a salvage. Until 551ba86.
pub(crate) fn lacks_salvage(refusal: &Status) -> bool {
    is_unsupported(refusal.code())
}

/// A leader without `OfferDonor` cannot use a donor, and its upgrade waits for the rebuild. Until abdf5d7.
pub(crate) fn lacks_donors(refusal: &Status) -> bool {
    is_unsupported(refusal.code())
}

/// An engine without `WatchCatalogue` needs [`fetch_whole`]. Until 551ba86.
pub(crate) fn lacks_catalogue_watch(refusal: &Status) -> bool {
    is_unsupported(refusal.code())
}

/// Fetches the whole catalogue, unless this engine has its revision, and follows its sender. Until 551ba86.
pub(crate) async fn fetch_whole(
    engine: &Engine,
    address: &str,
    mut request: Request<api::GetCatalogueRequest>,
    decode: impl FnOnce(&api::Catalogue) -> Result<Catalogue, Status>,
) -> Result<Arc<Catalogue>, Status> {
    let mut view: Arc<Catalogue> = engine.meta.view();
    if view.cluster.is_some() {
        request.metadata_mut().insert(KNOWN_REVISION, view.applied.get().into());
    }
    let reply: api::Catalogue = engine
        .channels
        .client(address)?
        .get_catalogue(request)
        .await?
        .into_inner();
    if !reply.record.is_empty() || reply.revision != view.applied.get() {
        view = Arc::new(decode(&reply)?);
    }
    engine.meta.follow(address);
    Ok(view)
}

/// Whether the meta leader has refused a step because it does not know `Joined`. Until 551ba86.
pub(crate) fn lacks_step(step: MoveStep, refusal: &Status) -> bool {
    step == MoveStep::Joined && refusal.code() == Code::InvalidArgument
}

/// Earlier releases know only `Settled`, which would also end the replica's departure if its move is over. Until 551ba86.
pub(crate) fn is_joining(current: &Catalogue, group: GroupId, replica: ReplicaId) -> bool {
    current
        .member_changes(group)
        .is_some_and(|changes| changes.move_of(replica).is_some())
}

/// A planner that does not list the donors in its way expects that `all` are dropped. Until abdf5d7.
pub(crate) fn obstacles_or(listed: Option<api::ReplicaIds>, all: BTreeSet<ReplicaId>) -> BTreeSet<ReplicaId> {
    listed.map_or(all, |listed| listed.ids.into_iter().map(ReplicaId).collect())
}

/// Stores the pool and replica count of a volume that was created without a policy. Until 551ba86.
///
/// Without this record, such as after a crash, the planner takes them from where the replicas are.
pub(crate) async fn record_placement(
    engine: &Engine,
    group: GroupId,
    pool: &str,
    replicas: usize,
    restore_bytes: u64,
) -> Result<(), MetaError> {
    let command: PlacementCommand = PlacementCommand::Record {
        group,
        pool: pool.to_owned(),
        replicas: u32::try_from(replicas).ok(),
        restore_bytes,
    };
    engine.meta.execute(&command.into()).await.map(drop)
}

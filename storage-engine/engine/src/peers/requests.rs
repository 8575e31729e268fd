//! Admits the name that a creation asks for, and marks its command with the request's id ([`cairn_catalogue::commands::requests`]).
//!
//! The name is checked before anything is frozen, placed or wrapped. The catalogue checks the id again, which decides a race.

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::RequestId;
use cairn_catalogue::commands::requests::{check_snapshot, check_volume};
use cairn_catalogue::limits::check_new_name;
use cairn_catalogue::{Catalogue, Command};
use tonic::Status;

use super::feature_gates;
use super::route::refuse;
use crate::state::Engine;

/// Parses a request's idempotency id. `None` if it has none, or while an older engine would drop it, which would make a
/// retry fail.
pub(crate) fn id(engine: &Engine, text: &str) -> Result<Option<RequestId>, Status> {
    let invalid = |_| Status::invalid_argument("request_id must be a UUID, or empty");
    let id: Option<RequestId> = (!text.is_empty()).then(|| text.parse().map_err(invalid)).transpose()?;
    Ok(id.filter(|_| feature_gates::are_known(engine, &engine.meta.view(), Feature::Requests)))
}

/// Wraps a creation command with its request's idempotency id, if there is one.
pub(crate) fn marked(command: Command, id: Option<RequestId>) -> Command {
    match id {
        Some(id) => Command::Requested(id, command.into()),
        None => command,
    }
}

/// On the meta leader: admits the name of a volume, and returns the request's id.
pub(crate) async fn admit_volume(
    engine: &Engine,
    request: &api::CreateVolumeRequest,
) -> Result<Option<RequestId>, Status> {
    let catalogue = engine.meta.barrier().await?;
    let id: Option<RequestId> = id(engine, &request.request_id)?;
    // Cairn's own creations skip the naming rules, because a standby must have its primary's name.
    if catalogue.volume_by_name(&request.name).is_none() && request.actor() != api::Actor::Cairn {
        check_new_name("name", &request.name).map_err(refuse)?;
    }
    id.map_or(Ok(()), |id| check_volume(&catalogue, &request.name, id))
        .map_err(refuse)?;
    Ok(id)
}

/// On the meta leader: admits the name for a snapshot of each of these volumes that exists.
pub(crate) async fn admit_snapshots(
    engine: &Engine,
    volumes: &[String],
    name: &str,
    request_id: &str,
) -> Result<(), Status> {
    let catalogue: &Catalogue = &*engine.meta.barrier().await?;
    let id: Option<RequestId> = id(engine, request_id)?;
    for volume in volumes.iter().filter_map(|volume| catalogue.volume_by_name(volume)) {
        match (catalogue.snapshot_by_name(volume.group, name), id) {
            (None, _) => check_new_name("snapshot name", name).map_err(refuse)?,
            (Some(_), Some(id)) => check_snapshot(catalogue, volume.group, name, id).map_err(refuse)?,
            (Some(_), None) => {}
        }
    }
    Ok(())
}

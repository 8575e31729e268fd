//! Attaches volumes to named clients, and detaches them from their current holder.
//!
//! A client gets an export name that is valid as long as it has the attachment: `VOLUME,client=NAME,generation=NUMBER`. A read-only client
//! displaces no holder and needs no name: `VOLUME,access=read`. A [shared attachment](super::sharing) has `shared=` for `client=`.

use std::sync::Arc;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control as api;
use cairn_api::holder::Holder;
use cairn_api::ids::Epoch;
use cairn_api::state::Operation;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::AttachmentChange;
use tonic::Status;

use crate::peers::attachment::outdated;
pub(super) use crate::peers::attachment::{hand, holder_words};
use crate::peers::survey::{Survey, survey};
use crate::peers::{lookup, route, standing, volume_state};
use crate::state::Engine;

/// Extracts the client's name from an export name.
fn client_in(export: &str) -> Option<&str> {
    let (_, rest) = export.split_once(",client=")?;
    Some(rest.split_once(',')?.0)
}

/// Attaches a volume to a named client.
pub(super) async fn attach(
    engine: &Arc<Engine>,
    request: &api::AttachVolumeRequest,
) -> Result<api::Attachment, Status> {
    route::require_cluster(engine)?;
    let refuse = |error: cairn_api::client::ClientError| Status::invalid_argument(error.to_string());
    let client = ClientId::new(&request.client, request.generation).map_err(refuse)?;
    let before = match request.instead_of {
        0 => None,
        generation => Some(ClientId::new(&request.client, generation).map_err(refuse)?),
    };
    if before.is_some_and(|before| !before.precedes(client)) {
        let reason = "the generation is not higher than the one that it is to follow (instead_of)";
        return Err(Status::invalid_argument(reason));
    }
    engine.clients.note(&request.client);
    let catalogue: Arc<Catalogue> = admit_and_wake(engine, request).await?;
    let volume = lookup::volume(&catalogue, &request.name)?;
    if before.is_none() && request.client != STANDBY {
        volume_state::admit(engine, &catalogue, &request.name, Operation::Attach).await?;
        super::sharing::require_unshared(engine, volume).await?;
    }
    let change = before.map_or_else(
        || AttachmentChange::take(client, request.force),
        |before| AttachmentChange::resume(client, before),
    );
    let epoch: Epoch = match hand(engine, volume, change).await {
        Err(refusal) if before.is_none() && refusal.code() == tonic::Code::FailedPrecondition => {
            let held: Option<ClientId> = successor(engine, &catalogue, volume, client).await;
            return Err(held.map_or(refusal, |held| outdated(request, held.generation())));
        }
        handed => handed?,
    };
    Ok(api::Attachment {
        export: format!(
            "{},client={},generation={}",
            volume.name, request.client, request.generation
        ),
        generation: request.generation,
        epoch: epoch.get(),
        size_bytes: volume.size_bytes,
    })
}

/// Wakes the volume, unless the request is going to be refused. A sleeping volume has no attachment that could be resumed.
async fn admit_and_wake(engine: &Arc<Engine>, request: &api::AttachVolumeRequest) -> Result<Arc<Catalogue>, Status> {
    let known: Arc<Catalogue> = standing::catalogue_for(engine, &request.name).await?;
    if request.instead_of != 0 {
        return Ok(known);
    }
    super::mounts::check_server(engine, lookup::volume(&known, &request.name)?, request).await?;
    super::sleep::awake(engine, &request.name, known).await
}

/// The later generation of `client` that holds the volume, if there is one.
async fn successor(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    client: ClientId,
) -> Option<ClientId> {
    let seen: Survey = survey(engine, catalogue, Some(volume)).await;
    let own = volume
        .replicas
        .iter()
        .filter_map(|replica| seen.replicas.get(&replica.id));
    let newest: &api::ReplicaStatus = own.max_by_key(|status| status.epoch)?;
    Holder::from_api(&newest.holder)
        .client()
        .filter(|holder| client.precedes(*holder))
}

/// Admits a client's new connection, provided that the client still holds the attachment.
pub(crate) async fn renew(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    client: ClientId,
    export: &str,
) -> Result<Epoch, Status> {
    let epoch: Epoch = hand(engine, volume, AttachmentChange::resume(client, client)).await?;
    if let Some(name) = client_in(export) {
        engine.clients.note(name);
    }
    Ok(epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_no_node_in_what_people_read() {
        let catalogue = cairn_catalogue::samples::sample(1);
        assert_eq!(holder_words(&catalogue, "n1"), "node 'n1'");
        assert_eq!(holder_words(&catalogue, "db-1"), "client 'db-1'");
        let unknown = Holder::from(ClientId::new("db-2", 1).unwrap()).to_string();
        assert!(holder_words(&catalogue, &unknown).starts_with("a client that named itself elsewhere"));
        assert_eq!(client_in("data,client=db-1,generation=7"), Some("db-1"));
        assert_eq!(client_in("data,access=read"), None);
    }
}

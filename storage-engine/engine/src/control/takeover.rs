//! Moves the writer of a shared volume: at a gateway's request, or to the engine that is to serve an iSCSI export.

use std::sync::Arc;

use cairn_api::block::BlockError;
use cairn_api::client::ClientId;
use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};
use cairn_catalogue::{Sharer, SharingChange, VolumeRecord};
use cairn_core::event::Command as CoreCommand;
use tonic::{Code, Request, Response, Status};

use super::sharing::{by_id, commit, granted, update};
use crate::peers::{on_leader, route};
use crate::state::Engine;

/// Serves `TakeOver` on any engine, by routing it to the meta leader.
pub(crate) async fn take_over(
    engine: &Arc<Engine>,
    request: Request<api::TakeOverRequest>,
) -> Result<Response<api::TakeOverReply>, Status> {
    on_leader!(engine, request, take_over, |engine, request| grant(&engine, request))
}

async fn grant(engine: &Arc<Engine>, request: api::TakeOverRequest) -> Result<api::TakeOverReply, Status> {
    let group: GroupId = GroupId(request.volume_id);
    let client = Sharer {
        name: request.client,
        generation: request.generation,
    };
    if request.iscsi {
        return super::iscsi::choose_engine(engine, group, client).await;
    }
    granted(
        &commit(engine, group, SharingChange::TakeOver(client.clone())).await?,
        &client,
    )
}

/// Decides a takeover for a gateway that has paused a client's writes. Without a quorum it gets no answer, and asks
/// again.
pub(crate) async fn answer_gateway(engine: &Arc<Engine>, disk: DiskId, group: GroupId, client: ClientId) -> Option<()> {
    let volume: VolumeRecord = match by_id(&engine.meta.view(), group) {
        Ok(volume) if volume.sharing.client(client).is_some() => volume,
        _ => by_id(&*route::current_catalogue(engine).await.ok()?, group).ok()?,
    };
    let thread = engine.disks.thread_of(disk)?;
    let mut error = BlockError::Fenced {
        current: volume.sharing.term,
    };
    if let Some(sharer) = volume.sharing.client(client) {
        let request = api::TakeOverRequest {
            volume_id: group.get(),
            client: sharer.name.clone(),
            generation: sharer.generation,
            iscsi: false,
        };
        match take_over(engine, Request::new(request)).await {
            // This starts the writes, unless the volume itself has fenced that term.
            Ok(reply) => thread.command(update(&volume, sharer.clone(), reply.get_ref().term), Box::new(|_| {})),
            Err(refusal) if refusal.code() == Code::FailedPrecondition => {
                tracing::warn!(reason = refusal.message(), "a write to a shared volume is refused");
                error = BlockError::Io(refusal.message().to_owned());
            }
            Err(_) => return None,
        }
    }
    thread.command(CoreCommand::RefuseTakeover { group, client, error }, Box::new(|_| {}));
    Some(())
}

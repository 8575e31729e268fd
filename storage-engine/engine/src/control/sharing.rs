//! Shared attachments (`docs/internals/shared-volumes.md`). The catalogue decides who writes, and the volume's attachment follows it.

use std::sync::Arc;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::holder::HolderKind;
use cairn_api::ids::{Epoch, GroupId};
use cairn_api::state::Operation;
use cairn_catalogue::{Catalogue, Command, Sharer, Sharing, SharingChange, VolumeRecord};
use cairn_core::event::{AttachmentChange, Command as CoreCommand, Standing};
use tonic::{Code, Request, Response, Status};

use crate::peers::attachment::{self, hand};
use crate::peers::survey::{self, Survey};
use crate::peers::volume_status;
use crate::peers::{feature_gates, lookup, on_leader, route, standing, volume_state};
use crate::state::Engine;

/// On the meta leader: commits a change, and returns the volume after it.
pub(super) async fn commit(engine: &Engine, group: GroupId, change: SharingChange) -> Result<VolumeRecord, Status> {
    engine.meta.execute(&Command::Share(group, change)).await?;
    by_id(&*engine.meta.barrier().await?, group)
}

pub(super) fn by_id(catalogue: &Catalogue, group: GroupId) -> Result<VolumeRecord, Status> {
    let volume: Option<&VolumeRecord> = catalogue.volumes.get(&group);
    volume
        .cloned()
        .ok_or_else(|| Status::not_found("the volume was deleted meanwhile"))
}

/// On the meta leader: attaches the volume for its current term. If an ordinary client has it, `undo` is committed.
pub(super) async fn acquire(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    undo: Option<SharingChange>,
) -> Result<Epoch, Status> {
    let change = AttachmentChange::take(HolderKind::Shared(volume.sharing.term), false);
    let taken: Result<Epoch, Status> = hand(engine, volume, change).await;
    require_term(engine, volume).await?;
    if let (Some(undo), Err(refusal)) = (undo, &taken)
        && refusal.code() == Code::FailedPrecondition
    {
        commit(engine, volume.group, undo).await?;
    }
    taken
}

/// Fails if the sharing term has ended meanwhile, since neither a refusal nor a grant for it is valid then.
async fn require_term(engine: &Arc<Engine>, volume: &VolumeRecord) -> Result<(), Status> {
    let current: VolumeRecord = by_id(&*engine.meta.barrier().await?, volume.group)?;
    if current.sharing.term == volume.sharing.term {
        return Ok(());
    }
    fence(engine, &current).await?;
    Err(Status::unavailable(format!(
        "the writer of volume '{}' has just changed: try again",
        volume.name
    )))
}

/// Fails while a volume is shared. Otherwise completes a detachment that may have stopped between the catalogue and the volume.
pub(super) async fn require_unshared(engine: &Arc<Engine>, volume: &VolumeRecord) -> Result<(), Status> {
    if volume.sharing.is_active() && !volume.deleting {
        return Err(Status::failed_precondition(volume.sharing.obstacle(&volume.name)));
    }
    if volume.sharing.term > 0 {
        fence(engine, volume).await?;
    }
    Ok(())
}

/// Returns once no writer of an earlier term can change the volume.
pub(super) async fn fence(engine: &Arc<Engine>, volume: &VolumeRecord) -> Result<u64, Status> {
    match hand(engine, volume, volume.sharing.fence()).await {
        // No writer of an earlier term holds the volume.
        Err(refusal) if refusal.code() == Code::FailedPrecondition => Ok(0),
        fenced => fenced.map(Epoch::get),
    }
}

/// Refuses an invalid `ShareVolume`, before that wakes its volume.
pub(super) fn check(request: &api::AttachVolumeRequest) -> Result<(), Status> {
    ClientId::new(&request.client, request.generation).map_err(|error| Status::invalid_argument(error.to_string()))?;
    if request.force || request.instead_of > request.generation {
        return Err(Status::invalid_argument(
            "a shared attachment cannot be forced, and instead_of cannot exceed its generation",
        ));
    }
    Ok(())
}

/// On the meta leader: a `ShareVolume` that has passed [`check`].
pub(super) async fn share(engine: &Arc<Engine>, request: api::AttachVolumeRequest) -> Result<api::Attachment, Status> {
    let (generation, instead_of): (u64, u64) = (request.generation, request.instead_of);
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let before: &VolumeRecord = volume_state::admit(engine, &catalogue, &request.name, Operation::Share).await?;
    let own: Option<&Sharer> = before.sharing.clients().find(|own| own.name == request.client);
    if let Some(own) = own.filter(|own| instead_of == 0 && own.generation > generation) {
        return Err(attachment::outdated(&request, own.generation));
    }
    let client = Sharer {
        name: request.client.clone(),
        generation,
    };
    let undo = SharingChange::Detach(Some(client.clone()));
    let volume: VolumeRecord = commit(engine, before.group, SharingChange::Attach { client, instead_of }).await?;
    let epoch: u64 = match instead_of {
        0 => acquire(engine, &volume, Some(undo)).await?.get(),
        _ if instead_of == generation => 0,
        _ => match hand(engine, &volume, volume.sharing.fence()).await {
            Ok(epoch) => epoch.get(),
            Err(refusal) => return require_term(engine, &volume).await.and(Err(refusal)),
        },
    };
    Ok(api::Attachment {
        export: format!("{},shared={},generation={generation}", volume.name, request.client),
        generation,
        epoch,
        size_bytes: volume.size_bytes,
    })
}

/// On the meta leader: an `AttachReader` that has passed [`check`]. Readers have a term without a writer.
pub(super) async fn read(engine: &Arc<Engine>, request: api::AttachVolumeRequest) -> Result<api::Attachment, Status> {
    let catalogue: Arc<Catalogue> = feature_gates::catalogue_with(engine, Feature::Readers).await?;
    let before: &VolumeRecord = volume_state::admit(engine, &catalogue, &request.name, Operation::Share).await?;
    // The volume's log would refuse only a writer that is connected, and only after two changes of the catalogue.
    if !before.sharing.is_active() {
        require_unshared(engine, before).await?;
        let seen: Survey = survey::survey(engine, &catalogue, Some(before)).await;
        let writer: String = volume_status::describe(&catalogue, before, &seen).attached_to;
        if !writer.is_empty() {
            return Err(Status::failed_precondition(format!(
                "volume '{}' is attached for writing to {}: it can be mounted read-only once that has detached",
                before.name,
                attachment::holder_words(&catalogue, &writer)
            )));
        }
    }
    let client = Sharer {
        name: request.client,
        generation: request.generation,
    };
    let volume: VolumeRecord = commit(engine, before.group, SharingChange::Read(client.clone())).await?;
    let epoch: Epoch = acquire(engine, &volume, Some(SharingChange::Detach(Some(client)))).await?;
    Ok(api::Attachment {
        export: format!("{},access=read", volume.name),
        generation: request.generation,
        epoch: epoch.get(),
        size_bytes: volume.size_bytes,
    })
}

/// `DetachVolume`, for a volume that may be shared.
pub(super) async fn detach(
    engine: &Arc<Engine>,
    request: Request<api::DetachVolumeRequest>,
) -> Result<Response<api::DetachVolumeReply>, Status> {
    route::require_cluster(engine)?;
    let asked: &api::DetachVolumeRequest = request.get_ref();
    let catalogue: Arc<Catalogue> = standing::catalogue_for(engine, &asked.name).await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &asked.name)?;
    if asked.client != STANDBY {
        if volume.sharing.is_active() && !volume.deleting {
            return on_leader!(engine, request, detach_volume, |engine, request| withdraw(
                &engine, request
            ));
        }
        require_unshared(engine, volume).await?;
    }
    let epoch: u64 = attachment::detach(engine, volume, asked).await?;
    Ok(Response::new(api::DetachVolumeReply { epoch }))
}

async fn withdraw(engine: &Arc<Engine>, request: api::DetachVolumeRequest) -> Result<api::DetachVolumeReply, Status> {
    let mut volume: VolumeRecord = lookup::volume(&*engine.meta.barrier().await?, &request.name)?.clone();
    let client: Option<Sharer> = (!request.client.is_empty()).then(|| Sharer {
        name: request.client.clone(),
        generation: request.generation,
    });
    if client.is_none() && !request.force {
        return Err(Status::failed_precondition(volume.sharing.obstacle(&volume.name)));
    }
    let had_readers: bool = !volume.sharing.readers.is_empty();
    if had_readers && client.is_none() {
        // Before any writer can attach, and while a retry still finds the readers.
        end_readers(engine, &volume, fence(engine, &volume).await?).await?;
    }
    if client.is_none() || volume.sharing.iscsi.is_none() {
        volume = commit(engine, volume.group, SharingChange::Detach(client)).await?;
    }
    let epoch: u64 = match fence(engine, &volume).await? {
        // A client with an exclusive attachment may still hold the volume.
        0 => {
            require_term(engine, &volume).await?;
            attachment::detach(engine, &volume, &request).await?
        }
        epoch => epoch,
    };
    // Kubernetes detaches an unreachable node by its name, and that node may still be reading.
    if had_readers && !volume.sharing.is_active() {
        end_readers(engine, &volume, epoch).await?;
    }
    Ok(api::DetachVolumeReply { epoch })
}

/// Makes the connections from before `epoch` fail, as a revert does: a writer may now change what their clients have cached.
async fn end_readers(engine: &Engine, volume: &VolumeRecord, epoch: u64) -> Result<(), Status> {
    if !standing::is_kept(engine, &engine.meta.view()) {
        return Ok(());
    }
    let bounds = Standing {
        rewritten_at: Epoch(epoch),
        ..Standing::default()
    };
    standing::record(engine, volume, bounds).await
}

/// The reply that grants `client` the writer's role, unless a later change has given that to another client.
pub(super) fn granted(volume: &VolumeRecord, client: &Sharer) -> Result<api::TakeOverReply, Status> {
    match volume.sharing.writer.as_ref() == Some(client) {
        true => Ok(api::TakeOverReply {
            term: volume.sharing.term,
            ..api::TakeOverReply::default()
        }),
        false => Err(Status::unavailable(format!(
            "the writer of volume '{}' has just changed",
            volume.name
        ))),
    }
}

/// The command that tells a gateway of a granted takeover, which this engine's copy of the catalogue may not have yet.
pub(crate) fn update(volume: &VolumeRecord, writer: Sharer, term: u64) -> CoreCommand {
    let sharing = Sharing {
        term,
        writer: Some(writer),
        ..Sharing::default()
    };
    VolumeRecord {
        sharing,
        ..volume.clone()
    }
    .update()
}

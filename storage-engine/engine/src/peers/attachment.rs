//! Changes who holds a volume, through a gateway of this engine.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::client::{ClientId, HELD_GENERATION};
use cairn_api::control as api;
use cairn_api::holder::{AttachedTo, Holder, HolderKind};
use cairn_api::ids::Epoch;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{AttachmentChange, Command as CoreCommand, CommandError, CommandReply};
use tonic::Status;

use crate::disks::{AskError, DiskThread, ask};
use crate::state::Engine;

/// How long the volume's leader may take to change the attachment.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long other engines may take to supply a client's name for an error message.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);

/// The thread that is the volume's gateway on this engine.
pub(super) fn gateway_thread(engine: &Engine, volume: &VolumeRecord) -> Result<Arc<dyn DiskThread>, Status> {
    let thread = engine.disk_for(volume).and_then(|disk| engine.disks.thread_of(disk));
    thread.ok_or_else(|| Status::unavailable(format!("engine '{}' has no disk that serves", engine.config.name)))
}

/// Changes the volume's attachment through this engine's gateway, and returns the new epoch.
pub(crate) async fn hand(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    change: AttachmentChange,
) -> Result<Epoch, Status> {
    let thread = gateway_thread(engine, volume)?;
    let command = CoreCommand::Attach {
        spec: volume.present_spec(),
        change,
    };
    let doing = if change.holder.is_nobody() {
        "detached"
    } else {
        "attached"
    };
    let name = &volume.name;
    match ask(&thread, command, TIMEOUT).await {
        Ok(CommandReply::Attached(epoch)) => Ok(epoch),
        Ok(_) => Err(Status::internal("the disk's thread answered something else")),
        Err(AskError::Core(CommandError::Refused(reason))) => {
            // The core's message would name the pseudo-holder that represents all readers, which means nothing to
            // users.
            let term: Holder = HolderKind::Shared(volume.sharing.term).into();
            let reason: String = match !volume.sharing.readers.is_empty() && change.holder != term {
                true => volume.sharing.obstacle(name),
                false => with_names(engine, reason),
            };
            Err(Status::failed_precondition(format!(
                "volume '{name}' was not {doing}: {reason}"
            )))
        }
        Err(AskError::TimedOut) => Err(Status::deadline_exceeded(format!(
            "volume '{name}' was not {doing} within {} s: its leader does not answer",
            TIMEOUT.as_secs()
        ))),
        Err(error) => Err(Status::unavailable(format!("volume '{name}' was not {doing}: {error}"))),
    }
}

/// Replaces the ids in a message of the core with the names of nodes and clients.
fn with_names(engine: &Engine, text: String) -> String {
    let view = engine.meta.view();
    let ids: Vec<(String, Holder)> = text
        .split(|character: char| !character.is_ascii_hexdigit() && character != '-')
        .filter_map(|word| Some((word.to_owned(), word.parse().ok()?)))
        .collect();
    ids.iter().fold(text, |text, (word, id)| {
        let name = engine.clients.name_of(*id).unwrap_or_else(|| view.holder_name(*id));
        let who = holder_words(&view, &name);
        text.replace(&format!("from another node, {word}"), &format!("by {word}"))
            .replace(word, &who)
    })
}

/// Resolves a client's id to its name by asking all engines, since only the one that serves the client knows it.
pub(crate) async fn client_name(engine: &Arc<Engine>, volume: &VolumeRecord, holder: String) -> String {
    let Ok(id) = holder.parse::<Holder>() else {
        return holder;
    };
    let request: tonic::Request<api::ListLocalReplicasRequest> = tonic::Request::new(api::ListLocalReplicasRequest {
        volume_id: volume.group.get(),
        holder: holder.clone(),
        ..api::ListLocalReplicasRequest::default()
    });
    let answers = super::gather::others(engine, &request, NAME_TIMEOUT, |mut client, request| {
        Box::pin(async move { client.list_local_replicas(request).await })
    });
    let names = answers
        .await
        .into_iter()
        .filter_map(|(_, answer)| Some(answer?.holder_name));
    names
        .chain(engine.clients.name_of(id))
        .find(|name| !name.is_empty())
        .unwrap_or(holder)
}

/// Describes a volume's holder for a message. `name` is the volume's `attached_to`.
pub(crate) fn holder_words(catalogue: &Catalogue, name: &str) -> String {
    match AttachedTo::of(name) {
        AttachedTo::Revert => "a revert, which ends by itself or with `cairn volume revert NAME --cancel`".to_owned(),
        AttachedTo::Fence => "its copy, which has fenced it (see `cairn copy status`)".to_owned(),
        _ if catalogue.node_by_name(name).is_some() => format!("node '{name}'"),
        _ if name.parse::<Holder>().is_ok() => format!("a client that named itself elsewhere ({name})"),
        AttachedTo::Nobody | AttachedTo::User(_) => format!("client '{name}'"),
    }
}

/// Detaches a volume from any holder, or only from the client that the request names.
pub(crate) async fn detach(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    request: &api::DetachVolumeRequest,
) -> Result<u64, Status> {
    if request.client.is_empty() {
        let epoch = hand(engine, volume, AttachmentChange::detach(request.force)).await?;
        return Ok(epoch.get());
    }
    let client = ClientId::new(&request.client, request.generation)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    match hand(engine, volume, AttachmentChange::give_back(client)).await {
        Ok(epoch) => Ok(epoch.get()),
        // The client is not the holder any more, so there is nothing to detach.
        Err(status) if status.code() == tonic::Code::FailedPrecondition => Ok(0),
        Err(status) => Err(status),
    }
}

pub(crate) fn outdated(request: &api::AttachVolumeRequest, held: u64) -> Status {
    let mut refusal: Status = Status::failed_precondition(format!(
        "volume '{}' was not attached: client '{}' has it under generation {held}, which is later than {}; give a higher \
         generation, or none",
        request.name, request.client, request.generation
    ));
    refusal.metadata_mut().insert(HELD_GENERATION, held.into());
    refusal
}

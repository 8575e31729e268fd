//! Finds the replica that leads a volume, for the requests that only it can answer.

use std::sync::Arc;
use std::time::Duration;

use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command, CommandError, CommandReply};

use tonic::{Request, Status};

use crate::disks::{AskError, DiskThread, ask};
use crate::peers::survey::{self, Survey};
use crate::peers::{lookup, route, standing};
use crate::state::Engine;
use crate::state::channels::Client;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A volume that is led on a disk of this engine.
pub(super) struct Leader {
    pub(super) catalogue: Arc<Catalogue>,
    pub(super) volume: VolumeRecord,
    pub(super) thread: Arc<dyn DiskThread>,
}

pub(super) enum Found {
    Here(Box<Leader>),
    Elsewhere(Client),
}

/// Finds the leader of the named volume. A request is forwarded only once: if the leader has changed by then, its
/// client retries.
pub(super) async fn find<T: Sync>(engine: &Arc<Engine>, request: &Request<T>, name: &str) -> Result<Found, Status> {
    route::require_cluster(engine)?;
    let catalogue: Arc<Catalogue> = standing::catalogue_for(engine, name).await?;
    let volume: VolumeRecord = lookup::volume(&catalogue, name)?.clone();
    find_of(engine, request, catalogue, volume).await
}

/// Like [`find`], for a volume that was already looked up in this catalogue.
pub(super) async fn find_of<T: Sync>(
    engine: &Arc<Engine>,
    request: &Request<T>,
    catalogue: Arc<Catalogue>,
    volume: VolumeRecord,
) -> Result<Found, Status> {
    let survey: Survey = survey::survey(engine, &catalogue, Some(&volume)).await;
    let no_leader = || Status::unavailable(format!("volume '{}' has no leader now", volume.name));
    let (member, _) = survey::leader_of(&volume, &survey).ok_or_else(no_leader)?;
    if volume.member_changes.set_aside.contains(&member.replica) {
        return Err(Status::unavailable(format!(
            "the replicas of volume '{}' differ, and none that has its clients' version leads: see `cairn runbook ReplicasDiffer`",
            volume.name
        )));
    }
    if let Some(thread) = engine.disks.thread_of(member.disk) {
        return Ok(Found::Here(Box::new(Leader {
            catalogue,
            volume,
            thread,
        })));
    }
    let node = catalogue
        .nodes
        .get(&member.node)
        .filter(|_| !route::was_forwarded(request))
        .ok_or_else(no_leader)?;
    engine.channels.client(&node.control_address).map(Found::Elsewhere)
}

impl Leader {
    pub(super) async fn ask(&self, command: Command) -> Result<CommandReply, Status> {
        ask(&self.thread, command, TIMEOUT).await.map_err(|error| match error {
            AskError::Core(CommandError::Refused(reason)) => Status::failed_precondition(reason),
            error => Status::unavailable(error.to_string()),
        })
    }
}

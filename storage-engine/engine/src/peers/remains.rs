//! Collects the surviving state for a salvage: each engine's copy of the catalogue, and its replicas.
//!
//! Engines ask each other directly, since there may be no meta leader. An engine that hears of a salvage that it has
//! missed fetches the new catalogue in the same way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, NodeId};
use cairn_catalogue::{Catalogue, NodeRecord, Remains, codec, generation};
use cairn_core::event::{Command, CommandReply, GroupStatus, Member};
use tokio::task::JoinSet;
use tonic::Status;

use super::{convert, route, survey};
use crate::disks::{DiskState, ask};
use crate::meta::group::Meta;
use crate::state::Engine;
use crate::tasks::{SpawnBoxed as _, spawn_boxed};

/// How long an engine may take to report. It is generous, because a slow engine may have the best replica.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The surviving state of the engines that answer.
#[derive(Default)]
pub(crate) struct Left {
    /// The nodes that have a responsive disk.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The most recent copy of the catalogue.
    pub(crate) catalogue: Option<Catalogue>,
    pub(crate) replicas: Vec<Remains>,
}

/// Describes a local replica and its snapshots for a salvage.
pub(crate) async fn describe(engine: &Engine, disk: DiskId, status: &GroupStatus) -> Result<Remains, Status> {
    let thread = engine
        .disks
        .thread_of(disk)
        .ok_or_else(|| Status::unavailable(format!("disk {disk} has just failed")))?;
    let snapshots = match ask(&thread, Command::Snapshots(status.spec.group), TIMEOUT).await {
        Ok(CommandReply::Snapshots(snapshots)) => snapshots,
        other => {
            return Err(Status::unavailable(format!(
                "disk {disk} does not list its snapshots: {other:?}"
            )));
        }
    };
    let member = Member::data(status.replica, engine.node(), disk);
    Ok(Remains::of(member, status, &snapshots))
}

/// Serves `GetRemains`.
pub(crate) async fn serve(engine: &Engine, request: &api::GetRemainsRequest) -> Result<api::GetRemainsReply, Status> {
    let mut reply = api::GetRemainsReply {
        node_id: engine.node().to_string(),
        ..Default::default()
    };
    let view: Arc<Catalogue> = engine.meta.view();
    if request.with_catalogue && view.cluster.is_some() {
        reply.catalogue = Some(convert::catalogue_record(&view));
    }
    if !request.with_replicas {
        return Ok(reply);
    }
    for view in engine
        .disks
        .views()
        .iter()
        .filter(|view| view.unresponsive_for().is_none())
    {
        reply.is_starting |= matches!(view.state, DiskState::Claimed | DiskState::Recovering);
        reply.has_disk |= view.state == DiskState::Ok;
    }
    let told = survey::groups_by_disk(&engine.disks, None).await;
    let mut serving = engine.disks.serving().into_iter();
    reply.is_starting |= serving.any(|(disk, thread)| !told.contains_key(&disk) && !thread.is_unresponsive());
    for (disk, groups) in told {
        let is_asked = |status: &&GroupStatus| request.volume_id == 0 || status.spec.group.get() == request.volume_id;
        for status in groups
            .iter()
            .filter(is_asked)
            .filter(|_| !engine.disks.is_unresponsive(disk))
        {
            match describe(engine, disk, status).await {
                Ok(remains) => reply.replicas.push(codec::encode_remains(&remains)),
                // The replica has stopped, because it has lost part of its block map.
                Err(_) if status.membership.was_removed(status.replica) => {
                    let member = Member::data(status.replica, engine.node(), disk);
                    let stopped = Remains {
                        is_discarded: true,
                        ..Remains::of(member, status, &[])
                    };
                    reply.replicas.push(codec::encode_remains(&stopped));
                }
                Err(_) => reply.is_starting = true,
            }
        }
    }
    Ok(reply)
}

async fn ask_engine(
    engine: &Engine,
    address: &str,
    request: api::GetRemainsRequest,
) -> Result<api::GetRemainsReply, Status> {
    if address == engine.addresses.control {
        return serve(engine, &request).await;
    }
    let mut client = engine.channels.client(address)?;
    Ok(route::within(TIMEOUT, client.get_remains(request)).await?.into_inner())
}

/// Asks these nodes in parallel. Fails if an engine runs but cannot report yet, because its replicas must not be taken
/// for lost.
pub(crate) async fn gather(
    engine: &Arc<Engine>,
    nodes: Vec<NodeRecord>,
    request: api::GetRemainsRequest,
) -> Result<Left, Status> {
    let mut asked: JoinSet<(NodeRecord, Result<api::GetRemainsReply, Status>)> = JoinSet::new();
    for node in nodes {
        let engine = Arc::clone(engine);
        asked.spawn_boxed(async move {
            let address: &str = if node.id == engine.node() {
                &engine.addresses.control
            } else {
                &node.control_address
            };
            let reply = ask_engine(&engine, address, request).await;
            (node, reply)
        });
    }
    let mut left = Left::default();
    for (node, reply) in asked.join_all().await {
        let reply: api::GetRemainsReply = match reply {
            Ok(reply) if reply.node_id != node.id.to_string() => continue,
            Ok(reply) if reply.is_starting => {
                return Err(Status::unavailable(format!(
                    "the engine of node '{}' is still reading its disks, or one of them is busy",
                    node.name
                )));
            }
            Ok(reply) => reply,
            Err(_) => continue,
        };
        let theirs: Option<Catalogue> = own_cluster(engine, &reply);
        if theirs.as_ref().is_some_and(|copy| is_rival(&engine.meta, copy)) {
            continue;
        }
        left.nodes.extend(reply.has_disk.then_some(node.id));
        for bytes in &reply.replicas {
            left.replicas
                .push(codec::decode_remains(bytes).map_err(|error| Status::internal(error.to_string()))?);
        }
        let copies = [left.catalogue.take(), theirs];
        left.catalogue = copies.into_iter().flatten().max_by_key(|copy| copy.applied);
    }
    Ok(left)
}

/// The most recent catalogue of the engines at these addresses, which the catalogue here may not know.
pub(crate) async fn best_catalogue(engine: &Arc<Engine>, addresses: BTreeSet<String>) -> Option<Catalogue> {
    let mut asked: JoinSet<Option<Catalogue>> = JoinSet::new();
    for address in addresses {
        let engine = Arc::clone(engine);
        asked.spawn_boxed(async move { catalogue_at(&engine, &address).await });
    }
    asked
        .join_all()
        .await
        .into_iter()
        .flatten()
        .filter(|copy| !is_rival(&engine.meta, copy))
        .max_by_key(|copy| copy.applied)
}

/// Whether a catalogue is from another salvage than the one here, neither of which knew of the other.
pub(crate) fn is_rival(meta: &Meta, other: &Catalogue) -> bool {
    meta.view().is_rival_of(other)
}

/// Another engine's own copy of this cluster's catalogue.
async fn catalogue_at(engine: &Engine, address: &str) -> Option<Catalogue> {
    let request = api::GetRemainsRequest {
        with_catalogue: true,
        ..Default::default()
    };
    own_cluster(engine, &ask_engine(engine, address, request).await.ok()?)
}

fn own_cluster(engine: &Engine, reply: &api::GetRemainsReply) -> Option<Catalogue> {
    let catalogue: Catalogue = convert::catalogue_from(reply.catalogue.as_ref()?).ok()?;
    (catalogue.cluster.as_ref().map(|cluster| cluster.id) == engine.cluster()).then_some(catalogue)
}

/// The catalogue's count of salvages, as known here.
pub(crate) fn salvages(meta: &Meta) -> u64 {
    meta.view().cluster.as_ref().map_or(0, |cluster| cluster.salvages)
}

/// Whether another engine's count of salvages shows one that this engine's catalogue does not descend from.
fn is_news(meta: &Meta, count: u64) -> bool {
    count > salvages(meta) || !meta.view().descends_from(generation::of(count))
}

/// [`catch_up`] in the background, for both ends of a ping: an old meta group may have forgotten the survivors, and never ask them.
pub(crate) fn hear_of(engine: &Arc<Engine>, address: &str, count: u64) {
    if is_news(&engine.meta, count) {
        let (engine, address): (Arc<Engine>, String) = (Arc::clone(engine), address.to_owned());
        spawn_boxed(async move { catch_up(&engine, &address, count).await });
    }
}

/// Fetches another engine's catalogue if its count of salvages is news. That is urgent, because local replicas may be
/// fenced and still have a quorum of their own, which would never learn of the salvage.
pub(crate) async fn catch_up(engine: &Engine, address: &str, count: u64) {
    if !is_news(&engine.meta, count) {
        return;
    }
    let Some(copy) = catalogue_at(engine, address).await else {
        return;
    };
    if is_rival(&engine.meta, &copy) {
        if engine.rivals.recent().is_none() {
            tracing::error!(
                other = address,
                "this engine and that one are from two different salvages of the cluster, and cannot work together: see \
                 `cairn runbook RivalSalvages`"
            );
        }
        let node: Option<&NodeRecord> = copy.nodes.values().find(|node| node.control_address == address);
        engine.rivals.note(address, node.map(|node| node.id));
    } else if copy.supersedes(&engine.meta.view()) {
        tracing::warn!(
            from = address,
            "something was salvaged without this engine: taking that engine's catalogue"
        );
        engine.meta.keep_copy(copy);
        engine.meta.fence().await;
        engine.signals.wake();
    }
}

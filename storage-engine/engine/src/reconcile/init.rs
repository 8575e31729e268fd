//! Cluster bootstrap: makes this engine a member of a new cluster. It happens only on request, never automatically.
//!
//! Every engine gets the same request. Each stores the plan, claims its disks, and creates its replica of the meta group if the plan gives
//! it one. The meta group's leader then commits the plan as the catalogue's first command. Each step is idempotent, and durable before the
//! next begins, so repeating the request completes an interrupted bootstrap.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{ClusterId, DiskId, GroupId, LogIndex, ReplicaId};
use cairn_catalogue::generation;
use cairn_catalogue::{Catalogue, Command, DiskRecord, NodeRecord, carry_out, decide};
use cairn_core::event::{Command as CoreCommand, CommandReply, Member};
use tokio::time::Instant;
use tonic::Status;

use crate::disks::{AskError, DiskError, DiskThread, DiskView, ask};
use crate::identity::{Identity, IdentityError};
use crate::meta::group::Meta;
use crate::peers::{convert, route};
use crate::state::{Engine, Phase};

/// The limit of a cluster's display name.
const CLUSTER_NAME_BYTES_MAX: usize = 63;
/// How long fresh disks may take to come up.
const DISKS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a core may take for a control command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// A validated request to bootstrap a cluster.
#[derive(Debug)]
struct FoundingPlan {
    id: ClusterId,
    name: String,
    nodes: Vec<NodeRecord>,
    members: Vec<Member>,
}

impl FoundingPlan {
    fn command(&self) -> Command {
        Command::FoundCluster {
            id: self.id,
            name: self.name.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
        }
    }
}

/// The size of the meta group in a cluster of this many engines. It is odd, since two members would tolerate no
/// failure.
pub fn meta_members(engines: usize) -> usize {
    match engines {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

fn plan(request: &api::InitClusterRequest) -> Result<FoundingPlan, Status> {
    let id: ClusterId = convert::parse_id("cluster_id", &request.cluster_id)?;
    if id.is_nil() {
        return Err(Status::invalid_argument(
            "cluster_id is the nil UUID: choose a random one",
        ));
    }
    crate::text::require_plain("cluster_name", &request.cluster_name)?;
    if !(1..=CLUSTER_NAME_BYTES_MAX).contains(&request.cluster_name.len()) {
        let rule = format!(
            "cluster_name is '{}': write 1 to {CLUSTER_NAME_BYTES_MAX} bytes",
            request.cluster_name
        );
        return Err(Status::invalid_argument(rule));
    }
    let nodes: Vec<NodeRecord> = request
        .nodes
        .iter()
        .map(convert::node_record)
        .collect::<Result<_, _>>()?;
    Ok(FoundingPlan {
        id,
        name: request.cluster_name.clone(),
        members: choose_members(request, &nodes)?,
        nodes,
    })
}

/// The members that the request marks, else the first by name in as many zones as there are. Equal requests give equal members in equal order.
fn choose_members(request: &api::InitClusterRequest, nodes: &[NodeRecord]) -> Result<Vec<Member>, Status> {
    let mut chosen: Vec<(&api::NodeSpec, &NodeRecord)> = request
        .nodes
        .iter()
        .zip(nodes)
        .filter(|(spec, _)| spec.meta_member)
        .collect();
    if chosen.is_empty() {
        // Diskless nodes are chosen only if there are no others, since a gateway file has little space for a growing
        // log.
        let has_disk = |node: &NodeRecord| node.disks.iter().any(DiskRecord::takes_replicas);
        let all = || request.nodes.iter().zip(nodes);
        chosen = all().filter(|(_, node)| has_disk(node)).collect();
        if chosen.is_empty() {
            chosen = all().collect();
        }
        chosen.sort_by(|one, other| one.1.name.cmp(&other.1.name));
        let count: usize = meta_members(chosen.len());
        chosen = cairn_client::bootstrap::spread(chosen, count, |(spec, _)| (&spec.zone, &spec.rack));
    }
    if !matches!(chosen.len(), 1 | 3 | 5) {
        let rule = format!(
            "{} nodes are marked as members of the meta group: mark 1, 3 or 5",
            chosen.len()
        );
        return Err(Status::invalid_argument(rule));
    }
    chosen
        .into_iter()
        .zip(1..)
        .map(|((spec, node), number)| {
            let is_usable = |disk: &&api::Disk| !disk.has_failed();
            let mut usable = spec.disks.iter().filter(is_usable);
            let usable = usable
                .clone()
                .find(|disk| disk.size_bytes > 0)
                .or_else(|| usable.next());
            let disk = usable.ok_or_else(|| {
                Status::invalid_argument(format!("node '{}' has no usable disk for the meta group", node.name))
            })?;
            Ok(Member::data(
                ReplicaId(number),
                node.id,
                convert::parse_id("disk_id", &disk.disk_id)?,
            ))
        })
        .collect()
}

/// Makes this engine a member of the cluster that the request describes.
pub async fn init(engine: &Arc<Engine>, request: &api::InitClusterRequest) -> Result<(), Status> {
    let plan = plan(&in_order(request))?;
    let _one_at_a_time = engine.locks.initialising().await;
    if let Some(cluster) = engine.cluster().filter(|cluster| *cluster != plan.id) {
        return Err(Status::already_exists(format!(
            "engine '{}' belongs to cluster {cluster} already, not {}",
            engine.config.name, plan.id
        )));
    }
    if engine.probation.is_on() {
        return Err(Status::failed_precondition(format!(
            "engine '{}' was reinstalled, and its cluster is on its disks: add them again with a StoragePool or `cairn disk add`",
            engine.config.name
        )));
    }
    check_own(engine, &plan)?;
    check_repeated(engine, &plan)?;
    // A stored catalogue of another cluster, which this engine never joined, is replaced.
    let view = engine.meta.view();
    let is_other = view.cluster.as_ref().is_some_and(|cluster| cluster.id != plan.id);
    if view.applied == LogIndex(0) || is_other {
        let mut provisional = Catalogue::default();
        let (_, changes) = decide(&provisional, &plan.command()).map_err(route::refuse)?;
        carry_out(&mut provisional, LogIndex(0), &changes);
        engine.meta.keep_copy(provisional);
        engine.meta.fence().await;
    }
    // Claiming and starting write to disks and wait for threads: other requests go on meanwhile.
    tokio::task::block_in_place(|| claim(engine, plan.id))?;
    wait_for_disks(engine).await?;
    ensure_meta_group(engine).await?;
    engine.signals.wake();
    tracing::info!(cluster = %plan.id, name = plan.name, "member of the cluster");
    Ok(())
}

pub(super) fn claim(engine: &Engine, cluster: ClusterId) -> Result<(), Status> {
    let refuse = |error: DiskError| Status::failed_precondition(error.to_string());
    let identity = engine.identity.get();
    engine.disks.claim(cluster, identity.node).map_err(refuse)?;
    let identity = Identity {
        cluster: Some(cluster),
        ..identity
    };
    engine
        .identity
        .set(identity)
        .map_err(|error| Status::internal(error.to_string()))?;
    engine.start_disks().map_err(refuse)
}

/// The request with nodes and disks in the order of their ids: replicas are numbered by place, and every engine must number
/// them alike however its client happened to list them.
fn in_order(request: &api::InitClusterRequest) -> api::InitClusterRequest {
    let mut ordered = request.clone();
    ordered.nodes.sort_by(|one, other| one.node_id.cmp(&other.node_id));
    for node in &mut ordered.nodes {
        node.disks.sort_by(|one, other| one.disk_id.cmp(&other.disk_id));
    }
    ordered
}

/// A repeated request must want the same meta group: two plans under one cluster id could make two meta groups.
fn check_repeated(engine: &Engine, plan: &FoundingPlan) -> Result<(), Status> {
    let view = engine.meta.view();
    let known = view.cluster.as_ref().filter(|cluster| cluster.id == plan.id);
    match known {
        Some(cluster) if cluster.meta_spec().members != plan.members => Err(Status::already_exists(format!(
            "engine '{}' has noted other members of the meta group for cluster {}: repeat the first request as it was",
            engine.config.name, plan.id
        ))),
        _ => Ok(()),
    }
}

/// Checks that the request has this engine's actual name and disks.
fn check_own(engine: &Engine, plan: &FoundingPlan) -> Result<(), Status> {
    let own = engine.node();
    let Some(spec) = plan.nodes.iter().find(|node| node.id == own) else {
        return Err(Status::invalid_argument(format!(
            "engine '{}' ({own}) is not among the nodes of the request",
            engine.config.name
        )));
    };
    if spec.name != engine.config.name {
        return Err(Status::invalid_argument(format!(
            "node {own} is '{}' in the request, but its configuration says '{}'",
            spec.name, engine.config.name
        )));
    }
    let disks: Vec<DiskId> = engine.disks.views().iter().filter_map(DiskView::id).collect();
    if let Some(disk) = spec.disks.iter().find(|disk| !disks.contains(&disk.id)) {
        return Err(Status::invalid_argument(format!(
            "disk {} ({}) is not one of engine '{}'",
            disk.id, disk.path, engine.config.name
        )));
    }
    Ok(())
}

pub(super) async fn wait_for_disks(engine: &Arc<Engine>) -> Result<(), Status> {
    let deadline = Instant::now() + DISKS_TIMEOUT;
    while engine.phase() == Phase::Recovering {
        if Instant::now() >= deadline {
            return Err(Status::deadline_exceeded(format!(
                "the disks of engine '{}' have not come up within {} s; repeat the request",
                engine.config.name,
                DISKS_TIMEOUT.as_secs()
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
    if engine.disks.serving().is_empty() {
        let states: Vec<String> = engine
            .disks
            .views()
            .iter()
            .map(|view| format!("{} ({})", view.config.path.display(), view.state.describe()))
            .collect();
        return Err(Status::failed_precondition(format!(
            "no disk serves: {}",
            states.join(", ")
        )));
    }
    Ok(())
}

/// Makes this engine's replica of the meta group, if the plan wants one here and none was ever made.
///
/// It is made once: made again on a disk that lost it, it would vote with an empty log and undo what was committed.
pub async fn ensure_meta_group(engine: &Arc<Engine>) -> Result<(), Status> {
    let _one_at_a_time = engine.locks.attaching().await;
    if engine.meta.is_member() {
        note_made(engine).map_err(|error| Status::internal(error.to_string()))?;
    }
    let view = engine.meta.view();
    let identity = engine.identity.get();
    let Some(cluster) = &view.cluster else { return Ok(()) };
    if identity.meta_made || engine.meta.is_member() || view.applied != LogIndex(0) {
        return Ok(());
    }
    let Some(own) = cluster.members.iter().find(|member| member.node == identity.node) else {
        return Ok(());
    };
    let Some(thread) = engine.disks.thread_of(own.disk) else {
        return Err(Status::failed_precondition(format!(
            "disk {}, which is to hold the meta group's replica, does not serve",
            own.disk
        )));
    };
    let spec = cluster.meta_spec();
    let refuse = |error: AskError| Status::unavailable(format!("the meta group was not made: {error}"));
    let create = CoreCommand::CreateGroup {
        spec,
        replica: own.replica,
    };
    ask(&thread, create, COMMAND_TIMEOUT).await.map_err(refuse)?;
    tracing::info!(disk = %own.disk, replica = %own.replica, "made a replica of the meta group");
    attach(engine, own.disk, &thread).await.map_err(refuse)?;
    Ok(())
}

/// Registers the replica of the meta group that recovery has found on this disk.
pub async fn attach_meta_group(
    engine: &Arc<Engine>,
    disk: DiskId,
    thread: &Arc<dyn DiskThread>,
) -> Result<(), AskError> {
    let _one_at_a_time = engine.locks.attaching().await;
    if engine.meta.is_on(disk) {
        return Ok(());
    }
    attach(engine, disk, thread).await
}

/// Records that the meta group's replica was created, so that it never is again. If the data directory is full, later
/// passes retry.
fn note_made(engine: &Engine) -> Result<(), IdentityError> {
    let identity = engine.identity.get();
    if identity.meta_made {
        return Ok(());
    }
    engine.identity.set(Identity {
        meta_made: true,
        ..identity
    })
}

/// Starts the delivery of the meta group's commands, from the index that the local state machine has reached.
async fn attach(engine: &Arc<Engine>, disk: DiskId, thread: &Arc<dyn DiskThread>) -> Result<(), AskError> {
    if let Err(error) = note_made(engine) {
        tracing::error!(%error, "cannot note that the meta group's replica was made: this is tried again");
    }
    let status = match ask(thread, CoreCommand::InspectOnly(vec![GroupId::META]), COMMAND_TIMEOUT).await? {
        CommandReply::Groups(groups) => groups.into_iter().find(|status| status.spec.group == GroupId::META),
        _ => None,
    };
    let own: u64 = status
        .as_ref()
        .map_or(0, |status| generation::of_meta_group(&status.spec));
    let start = CoreCommand::StartApply {
        group: GroupId::META,
        applied: engine.meta.begin_applying(disk, own),
    };
    ask(thread, start, COMMAND_TIMEOUT).await?;
    let members = status.iter().flat_map(|status| status.membership.all()).copied();
    engine.meta.attach(disk, Arc::clone(thread), members.collect());
    Ok(())
}

/// On the leader of a meta group that holds nothing yet: commits the plan.
pub async fn found(meta: &Meta) {
    let view = meta.view();
    if view.applied != LogIndex(0) || !meta.is_leader() {
        return;
    }
    let Some(cluster) = &view.cluster else {
        tracing::warn!(
            "this engine leads the meta group, but has lost the plan of the cluster: repeat `cairn cluster init`"
        );
        return;
    };
    let command = Command::FoundCluster {
        id: cluster.id,
        name: cluster.name.clone(),
        nodes: view.nodes.values().cloned().collect(),
        members: cluster.members.clone(),
    };
    match meta.commit(&command).await {
        Ok(_) => tracing::info!(cluster = %cluster.id, name = cluster.name, "the cluster is initialized"),
        Err(error) => tracing::warn!(%error, "the cluster is not initialized yet"),
    }
}

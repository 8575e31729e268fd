//! What earlier releases need, mostly client-side safety checks on node removal and on changing a disk's pool.
//!
//! Such an engine ignores the request field that asks for the check, even if it only forwards the request. So during a
//! rolling upgrade the CLI checks instead. Until 551ba86.

use cairn_api::control::{
    ClusterStatus, GetNodeRequest, NodeInfo, NodeStatus, Replacement, Replica, Volume, VolumeState,
};
use cairn_api::features::Feature;
use cairn_api::status::{MemberRole, VolumeHealth};
use cairn_client::regions;
use tonic::Response;

use crate::context::Context;
use crate::error::{CliError, Kind};

/// Whether the `cairn` command in a pod has a flag. Releases cannot be told apart by their version there.
pub(crate) fn knows_flag(help: &str, flag: &str) -> bool {
    help.contains(flag)
}

/// Refuses to delete a volume or snapshot that only has the name of the one that is meant. An engine of 0.1.0 ignores the request's ID.
pub(crate) fn check_id(name: &str, id: u64, asked_id: u64) -> Result<(), CliError> {
    if id == asked_id {
        return Ok(());
    }
    let what: String = format!("'{name}' has the ID {id}, not {asked_id}, so it is another one");
    Err(CliError::new(Kind::Conflict, what, ""))
}

/// Refuses to bring a volume's replica to a node that has another. A meta leader of 0.1.0 allows that if no other node has a disk.
pub(crate) fn refuse_crowding(cluster: &ClusterStatus, old: &str, new: &str) -> Result<(), CliError> {
    let is = |id: &str, disk: &str| regions::whole(id) == regions::whole(disk);
    let has_begun = |own: &Replacement| is(&own.old_disk_id, old) && is(&own.new_disk_id, new);
    let mut nodes = cluster.nodes.iter().filter_map(|node| node.spec.as_ref());
    let Some(node) = nodes
        .find(|node| node.disks.iter().any(|disk| is(&disk.disk_id, new)))
        .filter(|_| !cluster.replacements.iter().any(has_begun))
    else {
        return Ok(());
    };
    let is_crowded = |volume: &&Volume| {
        let all = || volume.replicas.iter().chain(&volume.joining);
        // The engines refuse two replicas on one disk themselves.
        volume.state() != VolumeState::Deleting
            && all().any(|own| is(&own.disk_id, old) && own.node_id != node.node_id)
            && all().any(|own| !is(&own.disk_id, new) && own.node_id == node.node_id)
    };
    let Some(volume) = cluster.volumes.iter().find(is_crowded) else {
        return Ok(());
    };
    Err(CliError::new(
        Kind::Refused,
        format!(
            "volume '{}' would have two replicas on node '{}', and could stop without that node",
            volume.name, node.name
        ),
        "choose a disk of another node, or add --force if no other node has one",
    ))
}

/// Refuses to remove a silent node without which a volume has no quorum.
pub(crate) async fn check_removal(context: &Context, node: &str, doing: &str) -> Result<(), CliError> {
    let cluster: ClusterStatus = context.cluster().await?;
    let has_earlier: bool = cluster
        .nodes
        .iter()
        .flat_map(|own| &own.info)
        .any(|info| !Feature::Placement.is_in(info.rules));
    let silent = cluster
        .nodes
        .iter()
        .filter(|own: &&NodeStatus| has_earlier && !own.reachable);
    let meant = silent
        .flat_map(|own| &own.spec)
        .filter(|spec| spec.name == node || spec.node_id == node);
    let needing = meant.flat_map(|spec| cluster.volumes.iter().filter(|volume| needs(volume, &spec.node_id)));
    let names: Vec<String> = needing.map(|volume| format!("'{}'", volume.name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Refused,
        format!(
            "{doing}: data would be lost with it: these volumes have no quorum without it: {}",
            names.join(", ")
        ),
        "start the missing nodes, or see `cairn disk export`; --force removes the node all the same",
    ))
}

fn needs(volume: &Volume, node_id: &str) -> bool {
    let is_alive = |replica: &&Replica| {
        let status = replica.status.as_ref().filter(|status| !status.disk_unresponsive);
        replica.node_id != node_id
            && status.is_some_and(|status| !MemberRole::parse(&status.role).is_some_and(MemberRole::is_defunct))
    };
    volume.health != VolumeHealth::Deleting
        && volume.replicas.iter().any(|replica| replica.node_id == node_id)
        && volume.replicas.iter().filter(is_alive).count() * 2 <= volume.replicas.len()
}

/// Refuses to ask an engine for a change of pool that would take the request for one to add the device, and format it.
pub(crate) async fn check_pool_change(context: &Context, address: &str, doing: &str) -> Result<(), CliError> {
    let ask =
        async |client: &mut cairn_client::Client| client.get_node(GetNodeRequest {}).await.map(Response::into_inner);
    let info: NodeInfo = context.engines.ask(address, doing, ask).await?;
    if Feature::Placement.is_in(info.rules) {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Precondition,
        format!("{doing}: engine '{}' is of an earlier release", info.name),
        "upgrade all engines first",
    ))
}

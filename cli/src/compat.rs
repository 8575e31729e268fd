//! Compatibility with release 0.1.0 during a rolling upgrade: the checks that its engines do not make, and a probe for
//! the flags that its CLI lacks.

use cairn_api::control::{ClusterStatus, Replacement, Volume, VolumeState};
use cairn_client::regions;

use crate::error::{CliError, Kind};

/// Whether the `cairn` command in a pod has a flag. Releases cannot be told apart by their version there.
pub(crate) fn knows_flag(help: &str, flag: &str) -> bool {
    help.contains(flag)
}

/// Refuses to delete a volume or snapshot whose ID differs from the requested one. An engine of 0.1.0 ignores the ID in
/// the request.
pub(crate) fn check_id(name: &str, id: u64, asked_id: u64) -> Result<(), CliError> {
    if id == asked_id {
        return Ok(());
    }
    let what: String = format!("'{name}' has the ID {id}, not {asked_id}, so it is another one");
    Err(CliError::new(Kind::Conflict, what, ""))
}

/// Refuses a disk replacement that would put two replicas of a volume on one node. A meta leader of 0.1.0 allows that
/// if no other node has a disk.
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

//! Volumes and nodes by the names that requests give.

use cairn_catalogue::SnapshotRecord;
use cairn_catalogue::{Catalogue, Group, NodeRecord, VolumeRecord};
use tonic::Status;

pub(crate) fn volume<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a VolumeRecord, Status> {
    catalogue.volume_by_name(name).ok_or_else(|| unknown(name))
}

/// Finds a volume by name, including a deleted one that is kept for its snapshots.
pub(crate) fn volume_or_kept<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a VolumeRecord, Status> {
    catalogue.volume_or_kept(name).ok_or_else(|| unknown(name))
}

/// The Raft group of the named volume.
pub(crate) fn group<'a>(catalogue: &'a Catalogue, name: &str) -> Result<Group<'a>, Status> {
    let group = catalogue.group(volume(catalogue, name)?.group);
    group.ok_or_else(|| Status::failed_precondition(format!("volume '{name}' is being deleted")))
}

/// Refuses a volume or snapshot that has the requested name but another id. An `asked_id` of 0 matches any.
pub(crate) fn refuse_namesake(name: &str, id: u64, asked_id: u64) -> Result<(), Status> {
    if [0, id].contains(&asked_id) {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "'{name}' has the ID {id}, not {asked_id}, so it is another one"
    )))
}

fn unknown(name: &str) -> Status {
    Status::not_found(format!("there is no volume '{name}'"))
}

/// Finds a node by id or name.
pub(crate) fn node<'a>(catalogue: &'a Catalogue, asked: &str) -> Result<&'a NodeRecord, Status> {
    let by_id = catalogue.nodes.values().find(|node| node.id.to_string() == asked);
    let found = by_id.or_else(|| catalogue.node_by_name(asked));
    found.ok_or_else(|| {
        let names: Vec<&str> = catalogue.nodes.values().map(|node| node.name.as_str()).collect();
        Status::not_found(format!("there is no node '{asked}'; there are {}", names.join(", ")))
    })
}

pub(crate) fn snapshot<'a>(
    catalogue: &'a Catalogue,
    volume: &VolumeRecord,
    name: &str,
) -> Result<&'a SnapshotRecord, Status> {
    catalogue
        .snapshot_by_name(volume.group, name)
        .ok_or_else(|| Status::not_found(format!("there is no snapshot '{name}' of volume '{}'", volume.name)))
}

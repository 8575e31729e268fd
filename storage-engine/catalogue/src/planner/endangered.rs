//! Finds the data that could be permanently lost if a node stopped. The quorum check misses that, since it counts on
//! the node's return and looks only at members.

use cairn_api::ids::GroupId;

use crate::bin::spare_replica;
use crate::catalogue::Catalogue;
use crate::donors;
use crate::observation::Observation;
use crate::records::NodeRecord;

/// The groups that could permanently lose a replica if the node stopped, each with the reason.
pub(super) fn endangered(
    catalogue: &Catalogue,
    seen: &Observation,
    node: &NodeRecord,
    retires: bool,
) -> Vec<(GroupId, String)> {
    let mut found: Vec<(GroupId, String)> = Vec::new();
    for disk in node
        .disks
        .iter()
        .filter(|disk| retires || seen.fragile.contains(&disk.id))
    {
        // Exporting a fenced replica requires stopping its engine, so only a retirement waits for one.
        found.extend(if retires {
            donors::last_copies(catalogue, seen, disk.id)
        } else {
            donors::last_blocks(catalogue, seen, disk.id)
        });
        // A retirement moves all members first. A volume in the bin can do without one of several replicas.
        let members = catalogue
            .groups_on(disk.id)
            .filter(|group| !retires && spare_replica(catalogue, *group, disk.id).is_none());
        found.extend(members.map(|group| {
            let why = format!(
                "disk {} of {} may not open again after a restart, and has a replica of {}: wait until it is evacuated, or add a \
                 disk and run `cairn disk replace {} NEW`",
                disk.path,
                node.name,
                catalogue.group_name(group),
                disk.id.whole()
            );
            (group, why)
        }));
    }
    found
}

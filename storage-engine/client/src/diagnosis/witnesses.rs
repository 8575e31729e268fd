//! Problems of volumes with two replicas and a witness.

use std::collections::BTreeMap;

use cairn_api::control::{ClusterStatus, Volume};
use cairn_api::units::ByteSize;

use super::found::Found;
use crate::disks;

/// A remark on a volume whose restore makes no progress, if its witness may be the reason.
pub(super) fn paused_restore(volume: &Volume) -> String {
    let missing = volume
        .replicas
        .iter()
        .find(|replica| !replica.witness && replica.status.is_none());
    missing
        .filter(|_| volume.witness().is_some())
        .map_or_else(String::new, |replica| {
            format!(
                " (without the replica on {}, a restore pauses to leave the witness's space to writes)",
                replica.node
            )
        })
}

pub(super) fn all(found: &mut Found, cluster: &ClusterStatus) {
    let full = cluster.volumes.iter().filter(|volume| volume.witness_full);
    let verb: [&str; 2] = ["waits for a full witness", "wait for a full witness"];
    found.add_volumes("WitnessFull", verb, full);
    let alone = cluster.volumes.iter().filter(|volume| volume.one_copy);
    found.add_volumes("OneCopy", ["has only one copy", "have only one copy"], alone);

    let mut stored: BTreeMap<&str, u64> = BTreeMap::new();
    for witness in cluster.volumes.iter().filter_map(Volume::witness) {
        let bytes = witness
            .status
            .iter()
            .map(|own| own.allocated_bytes + own.snapshot_bytes);
        *stored.entry(&witness.disk_id).or_default() += bytes.sum::<u64>();
    }
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        for (disk, _) in disks::of_node(node) {
            if let Some(&bytes) = stored
                .get(disk.disk_id.as_str())
                .filter(|bytes| **bytes > disk.free_bytes)
            {
                let name: &str = node.spec.as_ref().map_or("", |spec| &spec.name);
                let sentence = format!(
                    "The witnesses on disk {} of node {name} store {}, and have {} left",
                    disk.path,
                    ByteSize(bytes),
                    ByteSize(disk.free_bytes)
                );
                found.add("WitnessFilling", sentence, &[]);
            }
        }
    }
}

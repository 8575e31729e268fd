//! CSI topology: each node is its own segment. Every node can reach every volume, so a volume is restricted to the nodes with its replicas
//! only if its StorageClass asks for that.

use cairn_api::control::Volume;
use cairn_api::control::{GetHealthRequest, Health};
use tonic::Status;

use crate::engine::{Client, Engines};
use crate::protocol::csi::{Topology, TopologyRequirement};

/// The topology key whose value is a node's name. It is also a label of the Kubernetes Node.
const KEY: &str = "csi.cairn.storage/node";
/// The topology key of a node's zone, which is reported only with `--zone-topology`.
pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";

/// The CSI topology that consists of one node.
pub(crate) fn of(node: &str) -> Topology {
    Topology {
        segments: [(KEY.to_owned(), node.to_owned())].into(),
    }
}

/// The node that a CSI topology names, if any.
pub(crate) fn node(segment: &Topology) -> Option<&String> {
    segment.segments.get(KEY)
}

/// The error for a node that has reached its limit of attached volumes.
pub(crate) fn full(node: &str, count: usize) -> Status {
    Status::resource_exhausted(format!(
        "node {node} has {count} volumes, the most that the chart's csi.volumesPerNode allows"
    ))
}

/// The nodes in a topology requirement, the preferred ones first.
pub(crate) fn nodes(requirement: Option<&TopologyRequirement>) -> Vec<String> {
    let mut nodes: Vec<String> = Vec::new();
    let segments = requirement
        .into_iter()
        .flat_map(|wanted| wanted.preferred.iter().chain(&wanted.requisite));
    for node in segments.filter_map(node) {
        if !nodes.contains(node) {
            nodes.push(node.clone());
        }
    }
    nodes
}

/// The nodes that have the volume's data.
pub(crate) fn with_data(volume: &Volume) -> impl Iterator<Item = &String> {
    volume.data_replicas().map(|replica| &replica.node)
}

/// Restricts `zones` to those that the StorageClass's `allowedTopologies` names, and sorts them. Without that field the
/// provisioner lists nodes, which restrict nothing.
pub(crate) fn narrow_zones(zones: &mut Vec<String>, requirement: Option<&TopologyRequirement>) -> Result<(), Status> {
    let requisite: &[Topology] = requirement.map_or(&[], |wanted| &wanted.requisite);
    let allowed: Option<Vec<String>> = requisite
        .iter()
        .map(|own| own.segments.get(ZONE).filter(|_| node(own).is_none()).cloned())
        .collect();
    if let Some(mut allowed) = allowed.filter(|allowed| !allowed.is_empty()) {
        allowed.retain(|zone| zones.is_empty() || zones.contains(zone));
        if allowed.is_empty() {
            return Err(Status::invalid_argument(format!(
                "the storage class's allowedTopologies has none of its zones, {}",
                zones.join(", ")
            )));
        }
        *zones = allowed;
    }
    zones.sort();
    zones.dedup();
    Ok(())
}

async fn zoned_nodes(engines: &Engines) -> Result<impl Iterator<Item = (String, String)>, Status> {
    let health: Health = engines
        .call(GetHealthRequest { without_leader: true }, Client::get_health)
        .await?;
    Ok(health
        .nodes
        .into_iter()
        .filter(|own| !own.gone && !own.zone.is_empty())
        .map(|own| (own.name, own.zone)))
}

/// The nodes of the preferred zone, in a different order for each volume. With zones in `allowedTopologies`, the
/// provisioner names only the pod's zone, not its node.
pub(crate) async fn in_preferred_zone(
    engines: &Engines,
    requirement: Option<&TopologyRequirement>,
    volume: &str,
) -> Result<Vec<String>, Status> {
    let Some(zone) = requirement.and_then(|wanted| wanted.preferred.first()?.segments.get(ZONE)) else {
        return Ok(Vec::new());
    };
    let mut nodes: Vec<String> = zoned_nodes(engines)
        .await?
        .filter(|(_, own)| own == zone)
        .map(|(name, _)| name)
        .collect();
    nodes.sort_by_cached_key(|node| *blake3::hash(format!("{volume}/{node}").as_bytes()).as_bytes());
    Ok(nodes)
}

/// A node's zone, which the operator has told the engines. The kubelet asks again until it is known.
pub(crate) async fn zone_of(engines: &Engines, name: &str) -> Result<String, Status> {
    let found: Option<(String, String)> = zoned_nodes(engines).await?.find(|(own, _)| own == name);
    found.map(|(_, zone)| zone).ok_or_else(|| {
        Status::unavailable(format!(
            "the zone of node {name} is not known yet: it needs the label {ZONE}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_node_comes_first_and_each_once() {
        let other = Topology {
            segments: [("zone".to_owned(), "z".to_owned())].into(),
        };
        let wanted = TopologyRequirement {
            requisite: vec![of("a"), of("b"), other],
            preferred: vec![of("b")],
        };
        assert_eq!(nodes(Some(&wanted)), ["b", "a"]);
        assert!(nodes(None).is_empty());
    }
}

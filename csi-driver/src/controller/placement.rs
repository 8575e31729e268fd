//! Placement and capacity: which node a volume should be near, from where it is accessible, and how much space is free.

use cairn_api::control as api;
use tonic::{Code, Status};

use super::ControllerService;
use super::content::Source;
use super::parameters::Parameters;
use super::size::signed;
use crate::engine::Client;
use crate::protocol::csi;
use crate::topology;

/// The nodes on which a new volume should have a replica, the best first.
///
/// Without strict locality, that is only the node on which the pod will run. With it, any node of the topology
/// requirement will do, and the pod follows the volume. A strict clone whose source has no data on those nodes gives
/// `RESOURCE_EXHAUSTED`, so that the provisioner may choose another node.
pub(super) fn near(
    requirement: Option<&csi::TopologyRequirement>,
    is_local: bool,
    source: Option<&Source>,
) -> Result<Vec<String>, Status> {
    let mut nodes = topology::nodes(requirement);
    if let Some(source) = source {
        let has_data = |node: &String| source.nodes.contains(node);
        if is_local && !nodes.is_empty() && !nodes.iter().any(has_data) {
            return Err(Status::resource_exhausted(format!(
                "with locality \"strict\", a clone must be on the nodes of its source {} ({}), but {} was requested",
                source.name,
                source.nodes.join(", "),
                nodes.join(", ")
            )));
        }
        return Ok(Vec::new());
    }
    if !is_local {
        nodes.truncate(1);
    }
    Ok(nodes)
}

/// The volume's accessible topology, which only strict locality restricts: the nodes with its data that the requirement
/// allows, or all with its data if it allows none of them.
pub(super) fn accessible(
    volume: &api::Volume,
    is_local: bool,
    requirement: Option<&csi::TopologyRequirement>,
) -> Vec<csi::Topology> {
    let allowed = topology::nodes(requirement);
    let with_data: Vec<&String> = topology::with_data(volume)
        .filter(|node| is_local && !node.is_empty())
        .collect();
    let both = with_data.iter().filter(|node| allowed.contains(node));
    let both: Vec<csi::Topology> = both.map(|node| topology::of(node)).collect();
    if both.is_empty() {
        return with_data.into_iter().map(|node| topology::of(node)).collect();
    }
    both
}

impl ControllerService {
    /// Answers `GetCapacity`. With strict locality, it reports the requested node's free space. Otherwise it reports
    /// the pool's, because every node can use any volume, even one without disks.
    pub(super) async fn capacity(&self, request: &csi::GetCapacityRequest) -> Result<csi::GetCapacityResponse, Status> {
        let parameters = Parameters::read(&request.parameters)?;
        // The capacity for unsupported capabilities is zero.
        let can = request
            .volume_capabilities
            .iter()
            .all(|wanted| self.uses(std::slice::from_ref(wanted)).is_ok());
        let replicas: u32 = parameters.spec.replicas.unwrap_or(1);
        let node = request.accessible_topology.as_ref().and_then(topology::node);
        let near = node.filter(|_| parameters.is_local).cloned().unwrap_or_default();
        let is_near = !near.is_empty();
        let asked = api::ListPoolsRequest { replicas, near };
        let pools = match self.engines.call(asked, Client::list_pools).await {
            // A node without an engine has no data.
            Err(status) if status.code() == Code::NotFound && is_near => Vec::new(),
            reply => reply?.pools,
        };
        let pool = pools
            .into_iter()
            .find(|pool| Some(&pool.name) == parameters.spec.pool.as_ref() && can);
        let pool = pool.unwrap_or_default();
        let free = pool.capacity_bytes.saturating_sub(pool.used_bytes) / u64::from(replicas);
        let largest = pool.largest_volume_bytes;
        Ok(csi::GetCapacityResponse {
            available_capacity: signed(match (largest, is_near) {
                (0, _) => 0,
                (largest, true) => largest,
                (largest, false) => free.max(largest),
            }),
            maximum_volume_size: Some(signed(largest)),
            minimum_volume_size: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_says_how_much_a_node_matters() {
        let wanted = csi::TopologyRequirement {
            requisite: vec![topology::of("a"), topology::of("b")],
            preferred: vec![topology::of("b")],
        };
        assert_eq!(near(Some(&wanted), false, None).unwrap(), ["b"]);
        assert_eq!(near(Some(&wanted), true, None).unwrap(), ["b", "a"]);
        let source = |node: &str| Source {
            nodes: vec![node.to_owned()],
            ..Source::default()
        };
        assert!(near(Some(&wanted), true, Some(&source("a"))).unwrap().is_empty());
        assert!(near(Some(&wanted), false, Some(&source("c"))).unwrap().is_empty());
        let refused = near(Some(&wanted), true, Some(&source("c"))).unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
    }

    #[test]
    fn only_a_strict_class_binds_a_volume_to_nodes() {
        let volume = api::Volume {
            replicas: ["a", "b"]
                .map(|node| api::Replica {
                    node: node.to_owned(),
                    ..api::Replica::default()
                })
                .into(),
            ..api::Volume::default()
        };
        let allowed = |node: &str| csi::TopologyRequirement {
            requisite: vec![topology::of(node)],
            ..csi::TopologyRequirement::default()
        };
        assert_eq!(accessible(&volume, true, None).len(), 2);
        assert_eq!(accessible(&volume, true, Some(&allowed("b"))), [topology::of("b")]);
        assert_eq!(accessible(&volume, true, Some(&allowed("c"))).len(), 2, "as it is");
        assert!(accessible(&volume, false, Some(&allowed("b"))).is_empty());
    }
}

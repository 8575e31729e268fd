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

/// The nodes near which a new volume is to be, the best first.
///
/// A class that only prefers a node means the one on which the pod will run, and no other instead of it. A strict one takes any that may be
/// asked for: the pod then goes where the volume is.
///
/// # Errors
/// `RESOURCE_EXHAUSTED` for a copy that would have to be where its source has no data: the provisioner may then choose another node.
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

/// From where a volume can be used: only a strict class says so. Of the nodes with the data those count that the class allows, if any does.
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
    /// Of a strict class what a node can take; of any other what the pool can, whichever node is asked about: all of them can use any volume,
    /// whether they have a disk or not.
    pub(super) async fn capacity(&self, request: &csi::GetCapacityRequest) -> Result<csi::GetCapacityResponse, Status> {
        let parameters = Parameters::read(&request.parameters)?;
        // Of a volume that cannot be had there is no room.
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

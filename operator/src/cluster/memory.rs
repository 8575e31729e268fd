//! The engines' memory request, from which they size their block map caches.
//!
//! The default is chosen once, when the DaemonSet is created, and is kept in an annotation there. A default that followed the nodes
//! would restart all engines whenever it changed. A DaemonSet of an earlier release has no annotation, and gets no default: its nodes may
//! be full, and a critical pod that requests more would evict workloads. The same holds for a reinstallation over kept data.
//!
//! Nor is there a default under a LimitRange for memory, which could refuse the request of the engine or of its sidecar.

use k8s_openapi::api::core::v1::{LimitRange, Node, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::engines::thousandths;

/// The DaemonSet's annotation with the default.
pub(super) const ANNOTATION: &str = "cairn.storage/default-memory-request";
const MEMORY: &str = "memory";
/// The default is this part of the smallest node's allocatable memory, as a divisor.
const NODE_PART: u64 = 8;
/// Nodes without disks reserve the default too, and smaller nodes may join later.
const DEFAULT_MIB_MAX: u64 = 2048;
/// The default if no node reports its memory.
const UNKNOWN_MIB: u64 = 1024;

/// The default that was chosen when this DaemonSet was created.
pub(super) fn kept_default(existing: &ObjectMeta) -> Option<String> {
    existing.annotations.as_ref()?.get(ANNOTATION).cloned()
}

/// The default of a new DaemonSet for `nodes`. `ranges` are those of its namespace, or `None` if they could not be listed.
pub(super) fn new_default(is_founded: bool, ranges: Option<&[LimitRange]>, nodes: &[Node]) -> Option<String> {
    if is_founded || ranges?.iter().any(constrains_memory) {
        return None;
    }
    let smallest: Option<u64> = nodes.iter().filter_map(allocatable_mib).min();
    Some(format!(
        "{}Mi",
        smallest.map_or(UNKNOWN_MIB, |mib| (mib / NODE_PART).min(DEFAULT_MIB_MAX))
    ))
}

fn constrains_memory(range: &LimitRange) -> bool {
    range
        .spec
        .iter()
        .flat_map(|spec| &spec.limits)
        .flat_map(|item| {
            [
                &item.min,
                &item.max,
                &item.default,
                &item.default_request,
                &item.max_limit_request_ratio,
            ]
        })
        .flatten()
        .any(|set| set.contains_key(MEMORY))
}

fn allocatable_mib(node: &Node) -> Option<u64> {
    let quantity: &Quantity = node.status.as_ref()?.allocatable.as_ref()?.get(MEMORY)?;
    Some((thousandths(&quantity.0)? / 1000) >> 20).filter(|mib| *mib > 0)
}

/// Fills in the default. With only a limit, Kubernetes requests as much as that.
pub(super) fn with_default(mut resources: ResourceRequirements, default: Option<&str>) -> ResourceRequirements {
    let is_set: bool = resources
        .requests
        .iter()
        .chain(&resources.limits)
        .any(|set| set.contains_key(MEMORY));
    if let Some(default) = default.filter(|_| !is_set) {
        resources
            .requests
            .get_or_insert_default()
            .insert(MEMORY.to_owned(), Quantity(default.to_owned()));
    }
    resources
}

/// Passes the request to the engine of a pod template, in bytes, or 0 if it has none. Engines of earlier releases ignore the variable,
/// whereas they would reject a configuration key.
pub(super) fn pass_request(template: &mut Value) {
    if let Some(environment) = template["spec"]["containers"][0]["env"].as_array_mut() {
        let request: Value = json!({"resourceFieldRef": {"resource": "requests.memory", "divisor": "1"}});
        environment.push(json!({"name": "CAIRN_MEMORY_BUDGET", "valueFrom": request}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(memory: &str) -> Node {
        serde_json::from_value(json!({"metadata": {}, "status": {"allocatable": {"memory": memory}}})).unwrap()
    }

    #[test]
    fn a_new_installation_requests_what_its_smallest_node_can_spare() {
        assert_eq!(
            new_default(false, Some(&[]), &["64Gi", "4194304Ki", "0"].map(node)).unwrap(),
            "512Mi"
        );
        assert_eq!(
            new_default(false, Some(&[]), &[node("64Gi"), Node::default()]).unwrap(),
            "2048Mi"
        );
        assert_eq!(new_default(false, Some(&[]), &[]).unwrap(), "1024Mi");
    }

    #[test]
    fn neither_an_upgrade_nor_other_nodes_change_the_request() {
        let mut existing: ObjectMeta = ObjectMeta::default();
        assert_eq!(kept_default(&existing), None);
        existing.annotations = Some([(ANNOTATION.to_owned(), "512Mi".to_owned())].into());
        assert_eq!(kept_default(&existing).unwrap(), "512Mi");
    }

    #[test]
    fn a_limit_range_for_memory_rules_out_a_default() {
        for field in ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"] {
            for (resource, has_default) in [("memory", false), ("cpu", true)] {
                let range: Value =
                    json!({"metadata": {}, "spec": {"limits": [{"type": "Container", field: {resource: "2"}}]}});
                let range: LimitRange = serde_json::from_value(range).unwrap();
                assert_eq!(
                    new_default(false, Some(&[range]), &[]).is_some(),
                    has_default,
                    "{field}"
                );
            }
        }
        assert_eq!(new_default(false, None, &[]), None, "the list was refused");
    }

    #[test]
    fn a_reinstallation_gets_no_default() {
        assert_eq!(new_default(true, Some(&[]), &[node("64Gi")]), None);
    }

    #[test]
    fn memory_in_the_spec_wins() {
        let filled = |spec: &Value, default: Option<&str>| {
            json!(with_default(serde_json::from_value(spec.clone()).unwrap(), default))
        };
        for spec in [
            json!({"requests": {"memory": "0"}}),
            json!({"limits": {"memory": "512Mi"}}),
        ] {
            assert_eq!(filled(&spec, Some("2Gi")), spec);
        }
        assert_eq!(filled(&json!({}), None), json!({}));
        assert_eq!(
            filled(&json!({"requests": {"cpu": "1"}}), Some("2Gi")),
            json!({"requests": {"cpu": "1", "memory": "2Gi"}})
        );
    }
}

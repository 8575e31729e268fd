//! The engines' default requests: memory, from which they size their block map caches, and CPU, without which busy pods starve them.
//!
//! A default is chosen once, when the DaemonSet is created, and is kept in an annotation there. A default that followed the nodes
//! would restart all engines whenever it changed. A DaemonSet of an earlier release has no annotation, and gets no default: its nodes may
//! be full, and a critical pod that requests more would evict workloads. The same holds for a reinstallation over kept data.
//!
//! Nor is there a default under a LimitRange for that resource, which could refuse the request of the engine or of its sidecar.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{LimitRange, Node, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::engines::thousandths;

/// Default request quantities, by resource name.
pub(super) type Defaults = BTreeMap<&'static str, String>;

struct Resource {
    name: &'static str,
    unit: &'static str,
    unit_thousandths: u64,
    /// The largest default. Nodes without disks reserve it too, and smaller nodes may join later.
    units_max: u64,
    /// The default if no node reports its allocatable amount.
    units_unknown: u64,
}

const RESOURCES: [Resource; 2] = [
    Resource {
        name: "memory",
        unit: "Mi",
        unit_thousandths: 1000 << 20,
        units_max: 2048,
        units_unknown: 1024,
    },
    Resource {
        name: "cpu",
        unit: "m",
        unit_thousandths: 1,
        units_max: 500,
        units_unknown: 250,
    },
];
/// A default request is the smallest node's allocatable amount divided by this.
const NODE_PART: u64 = 8;
const BUDGET_VARIABLE: &str = "CAIRN_MEMORY_BUDGET";

/// The DaemonSet's annotation with a resource's default.
pub(super) fn annotation(resource: &str) -> String {
    format!("cairn.storage/default-{resource}-request")
}

/// The defaults that were chosen when this DaemonSet was created.
pub(super) fn kept_defaults(existing: &ObjectMeta) -> Defaults {
    let kept = |resource: &Resource| {
        Some((
            resource.name,
            existing.annotations.as_ref()?.get(&annotation(resource.name))?.clone(),
        ))
    };
    RESOURCES.iter().filter_map(kept).collect()
}

/// The defaults of a new DaemonSet for `nodes`. `ranges` are those of its namespace, or `None` if they could not be listed.
pub(super) fn new_defaults(is_founded: bool, ranges: Option<&[LimitRange]>, nodes: &[Node]) -> Defaults {
    let chosen = |resource: &Resource| {
        if is_founded || ranges?.iter().any(|range| resource.is_constrained_by(range)) {
            return None;
        }
        let smallest: Option<u64> = nodes.iter().filter_map(|node| resource.allocatable(node)).min();
        let units: u64 = smallest.map_or(resource.units_unknown, |units| {
            (units / NODE_PART).min(resource.units_max)
        });
        Some((resource.name, format!("{units}{}", resource.unit)))
    };
    RESOURCES.iter().filter_map(chosen).collect()
}

impl Resource {
    fn is_constrained_by(&self, range: &LimitRange) -> bool {
        let items = range.spec.iter().flat_map(|spec| &spec.limits);
        items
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
            .any(|set| set.contains_key(self.name))
    }

    fn allocatable(&self, node: &Node) -> Option<u64> {
        let quantity: &Quantity = node.status.as_ref()?.allocatable.as_ref()?.get(self.name)?;
        Some(thousandths(&quantity.0)? / self.unit_thousandths).filter(|units| *units > 0)
    }
}

/// Adds the default requests for resources that have neither a request nor a limit. Kubernetes uses a lone limit as the
/// request.
pub(super) fn with_defaults(mut resources: ResourceRequirements, defaults: &Defaults) -> ResourceRequirements {
    for (name, default) in defaults {
        if !resources
            .requests
            .iter()
            .chain(&resources.limits)
            .any(|set| set.contains_key(*name))
        {
            resources
                .requests
                .get_or_insert_default()
                .insert((*name).to_owned(), Quantity(default.clone()));
        }
    }
    resources
}

/// Passes the memory request to the engine of a pod template, in bytes, or 0 if it has none. Engines of earlier releases ignore the variable,
/// whereas they would reject a configuration key.
pub(super) fn pass_request(template: &mut Value) {
    if let Some(environment) = template["spec"]["containers"][0]["env"].as_array_mut() {
        let request = json!({"resourceFieldRef": {"resource": "requests.memory", "divisor": "1"}});
        environment.retain(|variable| variable["name"] != BUDGET_VARIABLE);
        environment.push(json!({"name": BUDGET_VARIABLE, "valueFrom": request}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node((memory, cpu): (&str, &str)) -> Node {
        serde_json::from_value(json!({"metadata": {}, "status": {"allocatable": {"memory": memory, "cpu": cpu}}}))
            .unwrap()
    }

    #[test]
    fn a_new_installation_requests_what_its_smallest_node_can_spare() {
        let chosen = |nodes: &[Node]| Vec::from_iter(new_defaults(false, Some(&[]), nodes).into_values());
        assert_eq!(
            chosen(&[("64Gi", "1930m"), ("4194304Ki", "8"), ("0", "0")].map(node)),
            ["241m", "512Mi"]
        );
        assert_eq!(chosen(&[node(("64Gi", "32")), Node::default()]), ["500m", "2048Mi"]);
        assert_eq!(chosen(&[]), ["250m", "1024Mi"]);
    }

    #[test]
    fn neither_an_upgrade_nor_other_nodes_change_the_requests() {
        let mut existing = ObjectMeta::default();
        assert_eq!(kept_defaults(&existing), Defaults::new());
        existing.annotations = Some([("cairn.storage/default-memory-request".to_owned(), "512Mi".to_owned())].into());
        assert_eq!(kept_defaults(&existing), [("memory", "512Mi".to_owned())].into());
    }

    #[test]
    fn a_limit_range_rules_out_the_default_of_its_resource() {
        for field in ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"] {
            for (resource, other) in [("memory", "cpu"), ("cpu", "memory")] {
                let range =
                    json!({"metadata": {}, "spec": {"limits": [{"type": "Container", field: {resource: "2"}}]}});
                let chosen: Defaults = new_defaults(false, Some(&[serde_json::from_value(range).unwrap()]), &[]);
                assert_eq!(Vec::from_iter(chosen.into_keys()), [other], "{field}");
            }
        }
        assert!(new_defaults(false, None, &[]).is_empty(), "the list was refused");
    }

    #[test]
    fn a_reinstallation_gets_no_default() {
        assert!(new_defaults(true, Some(&[]), &[node(("64Gi", "8"))]).is_empty());
    }

    #[test]
    fn what_is_in_the_spec_wins() {
        let defaults: Defaults = [("memory", "2Gi".to_owned())].into();
        let filled = |spec: &Value| json!(with_defaults(serde_json::from_value(spec.clone()).unwrap(), &defaults));
        for spec in [
            json!({"requests": {"memory": "0"}}),
            json!({"limits": {"memory": "512Mi"}}),
        ] {
            assert_eq!(filled(&spec), spec);
        }
        assert_eq!(
            filled(&json!({"requests": {"cpu": "1"}})),
            json!({"requests": {"cpu": "1", "memory": "2Gi"}})
        );
    }
}

//! Readmits a node that the operator retired, once its engine runs again and it is no longer leaving.
//!
//! This happens when the node is uncordoned or its Node object is recreated. The engines keep a retired node out until
//! it is added explicitly. A node that a person retired is never readmitted automatically.

use cairn_api::control::Health;
use cairn_api::status::Fate;
use cairn_client::{Engines, Failure, joining};

use super::node::NodeView;
use super::observe::ObservedNodes;
use crate::context::Context;
use crate::health::{self, Holder};

fn is_wanted_back(node: &NodeView, health: &Health) -> bool {
    // Former nodes are listed newest first.
    let former = health.former_nodes.iter().find(|former| former.name == node.name);
    let is_ours = |holder: &String| [Holder::Retire, Holder::Evict].iter().any(|own| own.name() == holder);
    let is_by_operator = |holders: &[String]| !holders.is_empty() && holders.iter().all(is_ours);
    node.is_served
        && node.leaves.is_none()
        && health::node(health, &node.name).is_none()
        && former.is_some_and(|former| former.fate == Fate::Retired && is_by_operator(&former.retired_by))
}

/// Adds the retired nodes that are wanted back to the cluster. A failure is retried at the next poll.
pub(super) async fn readmit(context: &Context, seen: &ObservedNodes) {
    let health: &Health = &seen.health_report.health;
    for node in seen.nodes.iter().filter(|node| is_wanted_back(node, health)) {
        let mut pods = seen
            .pods
            .iter()
            .filter(|pod| pod.node == node.name && pod.running && !pod.leaving);
        let Some(address) = pods.find_map(|pod| pod.address.as_ref()) else {
            continue;
        };
        match add(&seen.health_report.engines(context), address).await {
            Ok(()) => tracing::info!(node = node.name, "a node that was retired is used again"),
            Err(error) => tracing::info!(node = node.name, %error, "a node that was retired is not added yet"),
        }
    }
}

async fn add(engines: &Engines, address: &str) -> Result<(), Failure> {
    joining::tell(
        engines,
        &joining::nodes(engines).await?,
        address,
        &[],
        joining::Retry::Never,
    )
    .await
    .map(drop)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::FormerNode;

    use super::*;

    #[test]
    fn a_node_is_added_only_if_the_operator_retired_it_and_it_no_longer_leaves() {
        let wanted = |fate: &str, by: &[&str], leaves: Option<Holder>| {
            let former = FormerNode {
                name: "d".to_owned(),
                fate: fate.to_owned(),
                retired_by: by.iter().map(|holder| (*holder).to_owned()).collect(),
                ..FormerNode::default()
            };
            let node = NodeView {
                name: "d".to_owned(),
                is_served: true,
                leaves,
                ..NodeView::default()
            };
            is_wanted_back(
                &node,
                &Health {
                    former_nodes: vec![former],
                    ..Health::default()
                },
            )
        };
        assert!(wanted("retired", &["retire"], None) && wanted("retired", &["evict", "retire"], None));
        assert!(!wanted("retired", &["retire"], Some(Holder::Retire)));
        assert!(!wanted("retired", &["retire"], Some(Holder::Drain)));
        assert!(!wanted("lost", &[], None));
        assert!(!wanted("retired", &["cli"], None) && !wanted("retired", &["cli", "retire"], None));
    }
}

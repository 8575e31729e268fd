//! Brings back a node that was retired and forgotten, once its engine runs again and nothing says any more that it leaves: it was
//! uncordoned, or its Node was recreated. The engines keep such a node out until somebody adds it.

use cairn_api::control::Health;
use cairn_client::{Engines, Failure, joining};

use super::observe::ObservedNodes;
use super::permits::NodeView;
use crate::context::Context;
use crate::health;

fn is_wanted_back(node: &NodeView, health: &Health) -> bool {
    let mut former = health.former_nodes.iter();
    node.is_served
        && node.leaves.is_none()
        && health::node(health, &node.name).is_none()
        && former.any(|former| former.name == node.name && former.fate == "retired")
}

/// Adds those nodes. One that cannot be added now is tried again at the next look.
pub(super) async fn readmit(context: &Context, seen: &ObservedNodes, health: &Health) {
    for node in seen.nodes.iter().filter(|node| is_wanted_back(node, health)) {
        let mut pods = seen
            .pods
            .iter()
            .filter(|pod| pod.node == node.name && pod.running && !pod.leaving);
        let Some(address) = pods.find_map(|pod| pod.address.as_ref()) else {
            continue;
        };
        match add(&seen.heard.engines(context), address).await {
            Ok(()) => tracing::info!(node = node.name, "a node that was retired is used again"),
            Err(error) => tracing::info!(node = node.name, %error, "a node that was retired is not added yet"),
        }
    }
}

async fn add(engines: &Engines, address: &str) -> Result<(), Failure> {
    joining::tell(engines, &joining::nodes(engines).await?, address)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::FormerNode;

    use super::*;
    use crate::health::Holder;

    #[test]
    fn a_retired_node_is_added_only_when_it_no_longer_leaves() {
        let wanted = |fate: &str, leaves: Option<Holder>| {
            let former = FormerNode {
                name: "d".to_owned(),
                fate: fate.to_owned(),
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
        assert!(wanted("retired", None));
        assert!(!wanted("retired", Some(Holder::Retire)));
        assert!(!wanted("retired", Some(Holder::Drain)));
        assert!(!wanted("lost", None));
    }
}

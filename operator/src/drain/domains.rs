//! Failure domains: passes the zone and rack from each Node's labels to the engines.

use std::collections::BTreeMap;

use cairn_api::control::LocateNodeRequest;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::context::Context;
use crate::health::HealthReport;

const ZONE: &str = "topology.kubernetes.io/zone";
const RACK: &str = "topology.cairn.storage/rack";

/// The zones and racks that were sent to the engines but do not show there, by node id. An engine's own configuration
/// overrides labels, so sending them again would not help.
#[derive(Default)]
pub(super) struct Domains(BTreeMap<String, LocateNodeRequest>);

impl Domains {
    /// Sends the engines each node's zone and rack, where they differ from the Node's labels.
    pub(super) async fn sync(
        &mut self,
        context: &Context,
        health_report: &HealthReport,
        nodes: &BTreeMap<String, Node>,
    ) {
        let told: BTreeMap<String, LocateNodeRequest> = std::mem::take(&mut self.0);
        for member in health_report.health.nodes.iter().filter(|member| !member.gone) {
            let Some(node) = nodes.get(&member.name) else { continue };
            let [zone, rack] = [ZONE, RACK].map(|key| node.labels().get(key).cloned().unwrap_or_default());
            if (&zone, &rack) == (&member.zone, &member.rack) {
                continue;
            }
            let request = LocateNodeRequest {
                node: member.node_id.clone(),
                zone,
                rack,
            };
            if told.get(&request.node) != Some(&request) {
                let located = health_report
                    .engines(context)
                    .call("the node's zone and rack were not applied", async |client| {
                        client.locate_node(request.clone()).await
                    })
                    .await;
                if let Err(error) = located {
                    tracing::warn!(node = member.name, %error, "trying again");
                    continue;
                }
            }
            self.0.insert(member.node_id.clone(), request);
        }
    }
}

//! Tells a node that is being drained from one that is only cordoned.
//!
//! An eviction that a PDB refuses leaves no trace in the API. So each guard has a second idle pod beside it, the drain detector, which
//! has no PDB. A drain evicts it at once, and it is not replaced while the node leaves: a leaving node without one is being drained.
//! It has to be there before the cordon, because `kubectl drain` lists a node's pods only once.
//!
//! The detector decides only the order of drains ([`super::turns`]). A wrong answer can delay a drain, and approves
//! none.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::Api;
use serde_json::{Value, json};

use super::idle::{self, DETECTOR, Phase, PodFactory};
use super::node::NodeView;
use super::signals::{self, Cause};
use crate::context::{Context, Error};
use crate::drain_verdict::Verdict;

pub(super) async fn apply(
    factory: &PodFactory<'_>,
    nodes: &[NodeView],
    verdicts: &BTreeMap<String, Verdict>,
) -> Result<(), Error> {
    for node in nodes {
        let is_unwanted: bool = match verdicts.get(&node.name) {
            // An emptied node keeps its detector while it waits for its drain, because it may have to take replicas
            // back.
            Some(Verdict::Free) => node.leaves.is_none() || node.cause != Cause::Cordon,
            Some(Verdict::Held) if node.detector == Phase::Absent => {
                create(factory, &node.name).await?;
                false
            }
            Some(Verdict::Held) => node.detector == Phase::Ended,
            _ => false,
        };
        if is_unwanted && node.detector != Phase::Absent {
            idle::delete::<Pod>(factory.context, &idle::name(DETECTOR, &node.name)).await?;
        }
    }
    Ok(())
}

async fn create(factory: &PodFactory<'_>, name: &str) -> Result<(), Error> {
    let context: &Context = factory.context;
    // The Node is read again, because Nodes were listed before pods: a drain may have begun in between and evicted the
    // detector.
    let node: Option<Node> = Api::all(context.client.clone()).get_opt(name).await?;
    if node.is_none_or(|node| signals::is_closed(&node)) {
        return Ok(());
    }
    let mut pod: Value = factory.pod_on(DETECTOR, name);
    pod["metadata"]["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"] = json!("true");
    factory.create(pod).await
}

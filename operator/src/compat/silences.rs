//! Failure detection for engines of an earlier release, which do not vote: each is asked which nodes it reaches, and a majority decides.

use std::time::Duration;

use cairn_api::control::ClusterStatus;
use cairn_client::joining;
use futures::future::join_all;

use crate::context::Context;

/// An engine that takes longer to say how the cluster is has no say in who is silent.
const QUESTION_TIME_MAX: Duration = Duration::from_millis(2500);

/// The name of each node that is not gone, and whether it is silent now. Empty if no engine answers.
pub(crate) async fn silences(context: &Context, addresses: &[String], was_calm: bool) -> Vec<(String, bool)> {
    let views: Vec<ClusterStatus> = views(context, addresses, was_calm).await;
    let nodes = views
        .iter()
        .take(1)
        .flat_map(|cluster| &cluster.nodes)
        .filter(|node| !node.gone);
    let names: Vec<&String> = nodes.filter_map(|node| Some(&node.spec.as_ref()?.name)).collect();
    names
        .iter()
        .map(|name| ((*name).clone(), is_silent(name, names.len(), &views)))
        .collect()
}

/// What engines say of the cluster. While all is calm, one that hears everybody speaks for all; else each is asked.
async fn views(context: &Context, addresses: &[String], was_calm: bool) -> Vec<ClusterStatus> {
    let ask = async |address: String| {
        let engine = context.certificates.engines(vec![address], QUESTION_TIME_MAX);
        joining::nodes(&engine).await.ok()
    };
    if was_calm
        && let Some(first) = addresses.first()
        && let Some(cluster) = ask(first.clone()).await
        && cluster.nodes.iter().all(|node| node.reachable || node.gone)
    {
        return vec![cluster];
    }
    let answers = join_all(addresses.iter().cloned().map(ask)).await;
    answers.into_iter().flatten().collect()
}

/// Whether a majority of all engines says that it does not hear the node.
fn is_silent(name: &str, all: usize, views: &[ClusterStatus]) -> bool {
    let misses = |view: &&ClusterStatus| {
        view.nodes
            .iter()
            .any(|node| !node.reachable && node.spec.as_ref().is_some_and(|spec| spec.name == name))
    };
    views.iter().filter(misses).count() > all / 2
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{NodeSpec, NodeStatus};

    use super::*;

    #[test]
    fn a_node_is_silent_when_more_than_half_of_all_engines_miss_it() {
        let view = |reachable| ClusterStatus {
            nodes: vec![NodeStatus {
                spec: Some(NodeSpec {
                    name: "a".to_owned(),
                    ..NodeSpec::default()
                }),
                reachable,
                ..NodeStatus::default()
            }],
            ..ClusterStatus::default()
        };
        assert!(is_silent("a", 3, &[view(false), view(false)]));
        assert!(!is_silent("a", 3, &[view(false), view(true)]));
        assert!(!is_silent("a", 3, &[view(false)]));
        assert!(!is_silent("a", 5, &[view(false), view(false)]));
    }
}

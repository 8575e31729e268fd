//! Adds engines to a running cluster: tells each new engine which cluster to join, and waits until the cluster has registered it.

use cairn_api::control::{self, NodeInfo};
use cairn_api::features::require_supported;
use tonic::Response;

use crate::engines::{Client, Engines};
use crate::failure::{Failure, Kind};
use crate::waiting::Pauses;

/// Fetches the cluster's status with all its volumes.
pub async fn cluster(engines: &Engines) -> Result<control::ClusterStatus, Failure> {
    status(engines, control::GetClusterRequest::default()).await
}

/// Fetches only the nodes, and which of them the engine reaches. That is faster than [`cluster`].
pub async fn nodes(engines: &Engines) -> Result<control::ClusterStatus, Failure> {
    let request = control::GetClusterRequest {
        nodes_only: true,
        without_volumes: true,
    };
    status(engines, request).await
}

/// Fetches the parts of the cluster's status that the request asks for.
pub async fn status(engines: &Engines, request: control::GetClusterRequest) -> Result<control::ClusterStatus, Failure> {
    engines
        .call("cannot ask for the cluster's status", async move |client| {
            client.get_cluster(request).await.map(Response::into_inner)
        })
        .await
}

/// Asks the engine at `address` for its identity and disks. `doing` begins the message of a failure.
pub(crate) async fn identify(engines: &Engines, address: &str, doing: &str) -> Result<NodeInfo, Failure> {
    engines
        .ask(address, doing, async |client| {
            client.get_node(control::GetNodeRequest {}).await
        })
        .await
        .map(Response::into_inner)
}

/// What happens if a new engine cannot join yet, as during an election in the meta group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The call fails. This suits a controller, which has other work and retries later.
    Never,
    /// The call is retried until the timeout.
    UntilTimeout,
}

/// Makes the engine at `address` a member of `cluster`, unless it is one already, and returns its report on itself. A
/// reinstalled engine also searches for its disks in `directories`. An engine of another cluster is refused.
pub async fn tell(
    engines: &Engines,
    cluster: &control::ClusterStatus,
    address: &str,
    directories: &[String],
    retry: Retry,
) -> Result<NodeInfo, Failure> {
    let node: NodeInfo = identify(engines, address, "cannot identify the new engine").await?;
    refuse_old(&node)?;
    if !node.cluster_id.is_empty() && node.cluster_id != cluster.cluster_id {
        return Err(Failure::new(
            Kind::Conflict,
            format!(
                "{} at {address} belongs to another cluster, {}",
                node.name, node.cluster_id
            ),
            "an engine leaves a cluster by getting an empty data_dir and newly formatted disks",
        ));
    }
    let specs = cluster.nodes.iter().filter_map(|node| node.spec.as_ref());
    let request = control::JoinClusterRequest {
        cluster_id: cluster.cluster_id.clone(),
        addresses: specs.map(|spec| spec.control_address.clone()).collect(),
        directories: directories.to_vec(),
    };
    let doing = format!("{} could not be added to cluster '{}'", node.name, cluster.cluster_name);
    let join = async move |client: &mut Client| client.join_cluster(request.clone()).await.map(drop);
    match retry {
        Retry::Never => engines.ask(address, &doing, join).await?,
        Retry::UntilTimeout => engines.only(address).call(&doing, join).await?,
    }
    Ok(node)
}

/// Refuses an engine that is too old, before it claims its disks for a cluster that would not register it.
pub(crate) fn refuse_old(node: &NodeInfo) -> Result<(), Failure> {
    require_supported(&node.name, node.rules).map_err(|why| Failure::new(Kind::Precondition, why, ""))
}

/// Tells a reinstalled engine to take its identity from its disks, when the cluster cannot be asked. Fails unless its
/// devices are the disks of one node of that cluster.
pub async fn rejoin(engines: &Engines, cluster_id: &str, address: &str, directories: &[String]) -> Result<(), Failure> {
    let request = control::JoinClusterRequest {
        cluster_id: cluster_id.to_owned(),
        addresses: Vec::new(),
        directories: directories.to_vec(),
    };
    engines
        .ask(address, "the engine cannot rejoin its cluster", async move |client| {
            client.join_cluster(request.clone()).await.map(|_| ())
        })
        .await
}

/// Waits until the cluster has registered the added nodes and reaches them, or fails at the deadline.
pub async fn wait(engines: &Engines, added: &[NodeInfo]) -> Result<control::ClusterStatus, Failure> {
    let waiting = engines.begin_waiting();
    let mut pauses = Pauses::start();
    let mut seen = (String::new(), String::new());
    loop {
        match cluster(engines).await {
            Ok(cluster) => {
                let absent: Vec<&str> = added
                    .iter()
                    .map(|node| node.name.as_str())
                    .filter(|name| !is_there(&cluster, name))
                    .collect();
                if absent.is_empty() {
                    return Ok(cluster);
                }
                seen = (absent.join(", "), problems(&cluster, &absent));
                waiting.say(format!("waiting for {}", seen.0));
            }
            // The last observed state is a more useful error than the timeout.
            Err(_) if engines.is_over() && !seen.0.is_empty() => {}
            Err(error) => return Err(error),
        }
        if engines.is_over() {
            let (absent, problems) = seen;
            return Err(engines.too_late(
                &format!("{absent} joined, and the cluster does not see it"),
                &problems,
                "see its log, and `host` in its configuration; run the same command to keep waiting",
            ));
        }
        pauses.next().await;
    }
}

/// Why the cluster does not see these nodes, as far as it says.
fn problems(cluster: &control::ClusterStatus, absent: &[&str]) -> String {
    let is_absent = |node: &&control::NodeStatus| {
        let spec = node.spec.as_ref();
        spec.is_some_and(|spec| absent.contains(&spec.name.as_str()))
    };
    let nodes = cluster.nodes.iter().filter(is_absent);
    let problems: Vec<&str> = nodes
        .map(|node| node.problem.as_str())
        .filter(|one| !one.is_empty())
        .collect();
    problems.join("; ")
}

fn is_there(cluster: &control::ClusterStatus, name: &str) -> bool {
    cluster.nodes.iter().any(|node| {
        let spec = node.spec.as_ref();
        node.reachable && spec.is_some_and(|spec| spec.name == name && !spec.disks.is_empty())
    })
}

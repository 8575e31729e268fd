//! The volumes as the storage itself sees them.

use anyhow::{Context, Result};
use serde_json::Value;

use super::installation::NAMESPACE;
use crate::cluster::Cluster;

/// What the `cairn` command answers in an engine's pod.
pub(crate) fn cairn(cluster: &Cluster, words: &str) -> Result<Value> {
    let line = format!(
        "exec -n {NAMESPACE} daemonset/cairn-engine -- cairn --engine unix:/run/cairn/control.sock {words} -o json"
    );
    cluster.kubectl().args(line.split(' ')).ok()?.json()
}

/// Those that lack a replica, each with its health. An error if there are no volumes at all.
pub(crate) fn ill(cluster: &Cluster) -> Result<Vec<String>> {
    let volumes: Value = cairn(cluster, "volume list")?;
    let volumes = volumes["volumes"].as_array().filter(|volumes| !volumes.is_empty());
    let ill = volumes.context("there are no volumes")?.iter();
    let ill = ill.filter(|volume| volume["health"] != "healthy");
    Ok(ill
        .map(|volume| format!("{}: {}", volume["name"], volume["health"]))
        .collect())
}

/// The members of the meta group that are unreachable.
pub(crate) fn absent_meta_members(cluster: &Cluster) -> Result<Vec<String>> {
    let status: Value = cairn(cluster, "cluster status")?;
    let nodes = status["nodes"].as_array().context("there are no nodes")?.iter();
    let absent = nodes.filter(|node| node["meta_member"] == true && node["reachable"] != true);
    Ok(absent.map(|node| node["name"].to_string()).collect())
}

/// Two nodes that hold the majority of a volume with three replicas.
pub(crate) fn majority(cluster: &Cluster) -> Result<[String; 2]> {
    let listed: Value = cairn(cluster, "volume list")?;
    let pair = |volume: &Value| match &volume["replicas"].as_array()?[..] {
        [one, other, _] => Some([one["node"].as_str()?, other["node"].as_str()?].map(str::to_owned)),
        _ => None,
    };
    let mut volumes = listed["volumes"].as_array().into_iter().flatten();
    volumes
        .find_map(pair)
        .filter(|pair| pair.iter().all(|node| cluster.nodes().contains(node)))
        .context("no volume has three replicas on known nodes")
}

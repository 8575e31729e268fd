//! Counts the operator's lists of whole collections, from the API server's audit log. They grow with the cluster, so none may be polled
//! every second. The bounds grow with the time that passes, so a slow machine only has it easier.

use std::fs;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;

/// Each replica that starts, and each watch that breaks, lists once.
const RELISTS_MAX: u64 = 8;
/// While a node leaves, Nodes are listed, at most so often.
const DRAINS_PAUSE_S: u64 = 2;

/// The requests of the operator and the CSI controller's pod so far, except watches.
pub(super) fn all(cluster: &Cluster) -> Result<Vec<Value>> {
    // The last line may be unfinished.
    Ok(fs::read_to_string(cluster.audit_log())?
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect())
}

pub(super) fn is_of_operator(event: &Value) -> bool {
    event["user"]["username"]
        .as_str()
        .is_some_and(|name| name.ends_with("cairn-operator"))
}

/// How often the engines' pods, the Nodes and the kubelets' leases were listed so far.
fn lists(cluster: &Cluster) -> Result<[u64; 3]> {
    let mut counts: [u64; 3] = [0; 3];
    for event in all(cluster)?
        .iter()
        .filter(|event| event["verb"] == "list" && is_of_operator(event))
    {
        let uri: &str = event["requestURI"].as_str().unwrap_or_default();
        match event["objectRef"]["resource"].as_str() {
            Some("pods") if uri.contains("engine") && !uri.contains("fieldSelector") => counts[0] += 1,
            Some("nodes") => counts[1] += 1,
            Some("leases") => counts[2] += 1,
            _ => {}
        }
    }
    Ok(counts)
}

/// Fails if the operator polls while `work` runs.
pub(crate) fn few_during<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start: Instant = Instant::now();
    let before: [u64; 3] = lists(cluster)?;
    ensure!(!before.contains(&0), "the audit log lacks the first lists: {before:?}");
    let result: T = work()?;
    let after: [u64; 3] = lists(cluster)?;
    let [pods, nodes, leases]: [u64; 3] = [0, 1, 2].map(|kind| after[kind] - before[kind]);
    let seconds: u64 = start.elapsed().as_secs();
    let told: String =
        format!("in {seconds} s the operator listed engines {pods} times, Nodes {nodes}, leases {leases}");
    println!("    {told}");
    let relists: u64 = RELISTS_MAX + seconds / 30;
    ensure!(
        pods.max(leases) <= relists && nodes <= relists + seconds / DRAINS_PAUSE_S,
        told
    );
    Ok(result)
}

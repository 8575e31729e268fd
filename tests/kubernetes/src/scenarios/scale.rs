//! Counts Cairn's requests to the API server with 10 and with 1,000 nodes, idle and with a node lost.
//!
//! Three nodes are real. The others are Node objects without kubelets: each gets an engine's pod that never starts, and a StorageNode.

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use super::typing::calmly;
use super::{installation, requests};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

pub(crate) const NODES: u8 = 3;
const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    progress::during("helm install", |_| {
        installation::install(cluster, &["preflight.enabled=false"])
    })?;
    let few: [usize; 2] = measure(cluster, NODES.into()..10)?;
    let many: [usize; 2] = measure(cluster, 10..1000)?;
    println!("requests a minute, idle and with a node lost: {few:?} with 10 nodes, {many:?} with 1000");
    // Retries back off, so two minutes differ a little. One request a minute for each node would be many times this margin.
    ensure!(
        few.iter().zip(many).all(|(few, many)| many <= few + few / 4),
        "requests grow with the cluster"
    );
    Ok(())
}

fn measure(cluster: &Cluster, numbers: Range<usize>) -> Result<[usize; 2]> {
    progress::during(&format!("{} nodes", numbers.end), |_| {
        add_nodes(cluster, numbers.clone())
    })?;
    let idle: usize = progress::during("an idle minute", |_| count(cluster))?;
    let lost: String = bystander(cluster)?;
    cluster.inflict(Fault::PowerOff, &lost)?;
    let degraded: usize = progress::during("a minute with a node lost", |_| count(cluster))?;
    cluster.inflict(Fault::PowerOn, &lost)?;
    Ok([idle, degraded])
}

/// A node without an operator, whose loss would change how many of them ask.
fn bystander(cluster: &Cluster) -> Result<String> {
    let hosts: String = cluster.get_component("operator", "{.items[*].spec.nodeName}")?;
    cluster
        .nodes()
        .into_iter()
        .find(|node| !hosts.contains(node.as_str()))
        .context("each node has an operator")
}

fn add_nodes(cluster: &Cluster, numbers: Range<usize>) -> Result<()> {
    let node = |number: usize| {
        json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": format!("hollow-{number}"), "labels": {"kubernetes.io/os": "linux"}},
            "status": {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "10"}},
        })
    };
    let file: String = cluster.commands().join("nodes.json").display().to_string();
    // One command for all would time out on a slow machine.
    for items in Vec::from_iter(numbers.clone().map(node)).chunks(100) {
        std::fs::write(
            &file,
            json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
        )?;
        cluster.typed_words(&["apply", "--server-side", "-f", &file])?;
    }
    calmly("each node has a StorageNode, and none changes", MINUTE * 30, || {
        let versions = || cluster.typed("get storagenodes -o jsonpath={.items[*].metadata.resourceVersion}");
        let before: String = versions()?;
        sleep(MINUTE / 2);
        let shown: usize = before.split(' ').count();
        ensure!(shown == numbers.end && versions()? == before, "there are {shown}");
        Ok(())
    })
}

/// The requests of one minute. Prints them by kind.
fn count(cluster: &Cluster) -> Result<usize> {
    let before: usize = requests::all(cluster)?.len();
    sleep(MINUTE);
    let events: Vec<Value> = requests::all(cluster)?.split_off(before);
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    for event in &events {
        let who: &str = if requests::is_of_operator(event) {
            "operator"
        } else {
            "driver"
        };
        let [verb, resource]: [&str; 2] =
            [&event["verb"], &event["objectRef"]["resource"]].map(|text| text.as_str().unwrap_or_default());
        *kinds.entry(format!("{who}: {verb} {resource}")).or_default() += 1;
    }
    kinds.iter().for_each(|(kind, count)| println!("{count:>8}  {kind}"));
    ensure!(!events.is_empty(), "the audit log is empty");
    Ok(events.len())
}

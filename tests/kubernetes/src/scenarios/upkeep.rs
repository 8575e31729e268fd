//! Planned maintenance: drains, a rolling upgrade, and the replacement of each node. One of the volumes in use has a single replica, which
//! exposes any node that stops without drain approval.

use anyhow::{Context, Result, ensure};
use cairn_release::image;
use cairn_support::progress;
use serde_json::{Value, json};

use super::recorders::Recorders;
use super::report::Report;
use super::typing::eventually;
use super::{faults, installation, mirrors, nodes, volumes};
use crate::cluster::faults::Fault;
use crate::cluster::{Cluster, DISK_MODEL};

/// Another name of the image that runs.
const TAG: &str = "winter";

/// Of the nodes, the last `replaced` get a new machine.
pub(crate) fn prove(cluster: &Cluster, recorders: &Recorders, replaced: usize, report: &mut Report) -> Result<()> {
    let allocated_bytes: u64 = progress::during("a volume with one replica, nearly full", |_| {
        recorders.add_single(cluster)?;
        mirrors::fill(cluster)
    })?;
    report.drain_stall_ms = progress::during("two nodes drained at once, one after the other", |_| {
        recorders.stall_ms(|| nodes::drain_two(cluster, recorders))
    })?;
    println!("    the longest write took {} ms", report.drain_stall_ms);
    progress::during("that volume has grown and was trimmed meanwhile", |_| {
        mirrors::await_growth(cluster, allocated_bytes)
    })?;
    report.upgrade_stall_ms = progress::during("all engines upgraded", |_| recorders.stall_ms(|| upgrade(cluster)))?;
    let nodes: Vec<String> = cluster.nodes();
    for (turn, node) in nodes.iter().enumerate().skip(nodes.len().saturating_sub(replaced)) {
        let stall_ms: u64 = progress::during(&format!("{node} emptied, and replaced by a new machine"), |_| {
            recorders.stall_ms(|| {
                retire(cluster, node, turn)?;
                if turn + 1 == nodes.len() {
                    set_apart(cluster, node, &nodes[..turn])?;
                }
                renew(cluster, node)
            })
        })?;
        println!("    the longest write took {stall_ms} ms");
        report.drain_stall_ms = report.drain_stall_ms.max(stall_ms);
        report.nodes_replaced += 1;
    }
    let last: &String = nodes.last().context("there is no node")?;
    progress::during("a volume moves to another pool, and all records are read", |_| {
        mirrors::move_to(cluster, last)?;
        recorders.read_again(cluster)
    })?;
    progress::during("a volume outlives its mirror and its claim", |_| {
        mirrors::orphan(cluster)
    })
}

/// Upgrades to the same image under another tag.
pub(crate) fn upgrade(cluster: &Cluster) -> Result<()> {
    upgrade_to(cluster, TAG)
}

pub(super) fn upgrade_to(cluster: &Cluster, tag: &str) -> Result<()> {
    cluster.name_image(image::NAME, &image_with(tag)?)?;
    installation::upgrade_engines(cluster, tag)?;
    installation::await_ready(cluster)
}

pub(crate) fn image_with(tag: &str) -> Result<String> {
    let repository: &str = image::NAME.rsplit_once(':').context("the image has no tag")?.0;
    Ok(format!("{repository}:{tag}"))
}

/// Says that a node leaves for good, each time in another way, and drains it. When the drain ends, nothing may be left there.
fn retire(cluster: &Cluster, node: &str, turn: usize) -> Result<()> {
    let taint = |key: &str| {
        cluster
            .typed_words(&["taint", "node", node, "--overwrite", &format!("{key}:NoSchedule")])
            .map(|_| ())
    };
    let replaceable: Value = json!({"replaceableNodes": [{"kubernetes.io/hostname": node}]});
    match turn % 4 {
        0 => taint("ToBeDeletedByClusterAutoscaler")?,
        1 => cluster.patch_spec(&format!("storagenode/{node}"), r#"{"retire":true}"#)?,
        2 => cluster.patch_spec("storagecluster/cairn", &replaceable.to_string())?,
        _ => taint("karpenter.sh/disrupted")?,
    }
    eventually(&format!("{node} is drained"), || {
        nodes::drain(cluster, node, "180s").ok()
    })?;
    let listed: Value = eventually("volumes are listed", || volumes::cairn(cluster, "volume list"))?;
    for volume in listed["volumes"].as_array().context("there are no volumes")? {
        for replica in volume["replicas"].as_array().context("a volume has no replicas")? {
            let place: &str = replica["node"].as_str().context("a replica has no node")?;
            ensure!(place != node, "{node} was let go with a replica of {volume}");
        }
    }
    Ok(())
}

/// The next disk of a node goes to a pool of its own.
fn set_apart(cluster: &Cluster, node: &str, others: &[String]) -> Result<()> {
    cluster.patch_spec(
        "storagepool/default",
        &json!({"selector": {"nodes": others}}).to_string(),
    )?;
    let pool: Value = json!({
        "apiVersion": "cairn.storage/v1alpha1",
        "kind": "StoragePool",
        "metadata": {"name": mirrors::POOL},
        "spec": {"claim": true, "selector": {"nodes": [node], "models": [DISK_MODEL]}},
    });
    cluster.apply("pool", &pool.to_string())
}

/// Puts a blank machine in a node's place, and waits until its disk serves.
fn renew(cluster: &Cluster, node: &str) -> Result<()> {
    let shown = format!("storagenode/{node}");
    let old: String = cluster.get(&shown, "{.status.nodeId}")?;
    cluster.inflict(Fault::PowerOff, node)?;
    cluster.typed_words(&["delete", "node", node])?;
    for fault in [Fault::Renew, Fault::Move, Fault::PowerOn] {
        cluster.inflict(fault, node)?;
    }
    eventually(&format!("{node} has a new engine"), || {
        let id: String = cluster.get(&shown, "{.status.nodeId}")?;
        ensure!(!id.is_empty() && id != old, "its id is '{id}'");
        Ok(())
    })?;
    cluster.await_fields(
        &shown,
        r#"{.status.conditions[?(@.type=="Ready")].status} {.status.disksReady}"#,
        "True 1",
    )?;
    faults::takes_pods(cluster, node)?;
    faults::all_is_well(cluster)
}

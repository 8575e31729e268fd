//! Drains and shutdowns of nodes that no provider manages, under circumstances in which a guard alone is not enough.

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use super::installation::{self, NAMESPACE};
use super::node_pool::NodePool;
use super::recorders::Recorders;
use super::typing::eventually;
use super::{alerts, faults, nodes, shutdown};
use crate::cluster::faults::Fault;
use crate::cluster::{Cluster, READY_STATUS};

const MAY_LEAVE: &str = r#"{.status.conditions[?(@.type=="MayLeave")].status}"#;

pub(crate) fn prove(pool: &mut NodePool<'_>, recorders: &Recorders) -> Result<()> {
    let old: Vec<String> = pool.nodes.clone();
    // Chosen now: an unreplicated volume leaves its node at a cordon, and comes back later.
    let replicas: Vec<Vec<String>> = pool.replicas()?;
    let is_spared = |node: &&String| replicas.iter().all(|own| own[..] != [(*node).clone()]);
    let mortal: &String = old[1..].iter().find(is_spared).context("each has a volume to itself")?;
    pool.label(None)?;
    // For evicted pods, and for the replicas of the dead node.
    pool.grow(1)?;
    progress::during("a guard that cannot be made is reported", |_| {
        refuse_guard(pool, &old[0])
    })?;
    progress::during("a pending guard is not evicted", |_| {
        keep_pending_guard(pool.cluster, &old[0])
    })?;
    progress::during("three nodes cordoned, and the last one drained", |_| {
        drain_last(pool, &old)?;
        faults::settle(pool.cluster, recorders)
    })?;
    progress::during("a node shut down gracefully, and started again", |_| {
        shutdown::reboot_gracefully(pool.cluster, mortal)?;
        faults::settle(pool.cluster, recorders)
    })?;
    progress::during("a dead node drained", |_| {
        drain_dead(pool, mortal)?;
        faults::settle(pool.cluster, recorders)
    })
}

fn refuse_guard(pool: &NodePool<'_>, node: &str) -> Result<()> {
    let own = |line: &str| pool.cluster.typed(&format!("-n {NAMESPACE} {line}"));
    // The new node needs its pods first.
    let newest: &String = pool.nodes.last().context("there is no node")?;
    pool.cluster
        .await_fields(&format!("storagenode/{newest}"), READY_STATUS, "True")?;
    own("create quota no-pods --hard=pods=0")?;
    own("wait quota/no-pods --for=jsonpath={.status.hard.pods}=0")?;
    own(&format!("delete pod cairn-guard-{node}"))?;
    pool.await_protection("GuardNotRunning")?;
    alerts::await_firing(pool.cluster, "GuardNotRunning")?;
    own("delete quota no-pods")?;
    pool.await_protection("NoKnownRisk")
}

/// The pod names no node in an annotation, so the operator leaves it alone.
fn keep_pending_guard(cluster: &Cluster, node: &str) -> Result<()> {
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {
        "name": "cairn-guard-pending", "namespace": NAMESPACE,
        "labels": {"app.kubernetes.io/name": "cairn", "app.kubernetes.io/component": "guard", "test": "pending"},
    }, "spec": {
        "nodeName": node,
        "containers": [{"name": "guard", "image": "missing", "imagePullPolicy": "Never"}],
    }});
    cluster.apply("pending", &pod.to_string())?;
    eventually("its eviction is refused", || {
        let drain = nodes::drain(cluster, node, "10s");
        let said: String = drain
            .args(["--pod-selector=test=pending", "--dry-run=server"])
            .run()?
            .text();
        ensure!(said.contains("cairn-guards"), "{said}");
        Ok(())
    })?;
    cluster
        .typed(&format!("-n {NAMESPACE} delete pod cairn-guard-pending --now"))
        .map(drop)
}

/// The first node has the approval, and nobody drains it.
fn drain_last(pool: &NodePool<'_>, old: &[String]) -> Result<()> {
    let cluster: &Cluster = pool.cluster;
    pool.cordon(&old[..1])?;
    cluster.await_fields(&format!("storagenode/{}", old[0]), MAY_LEAVE, "True")?;
    pool.cordon(old)?;
    pool.await_protection("VolumesAtRisk")?;
    alerts::await_firing(cluster, "VolumesAtRisk")?;
    nodes::drain(cluster, &old[2], "180s").ok()?;
    let refused = nodes::drain(cluster, &old[0], "10s").run()?;
    ensure!(
        refused.code != Some(0) && refused.text().contains("disruption budget"),
        "two nodes of a volume were drained: {}",
        refused.text()
    );
    cluster.typed(&format!("uncordon {}", old.join(" ")))?;
    pool.await_protection("NoKnownRisk")
}

/// As Cluster API does before it replaces a machine that has failed. The guard is not ready by then.
fn drain_dead(pool: &mut NodePool<'_>, node: &str) -> Result<()> {
    let cluster: &Cluster = pool.cluster;
    let line: String = format!("get -n {NAMESPACE} pod/cairn-guard-{node} -o jsonpath={READY_STATUS}");
    cluster.await_output("the guard is ready", &line, "True")?;
    cluster.inflict(Fault::PowerOff, node)?;
    cluster.await_output("the guard is not ready", &line, "False")?;
    eventually("the dead node is drained", || {
        nodes::drain(cluster, node, "20s")
            .arg("--skip-wait-for-delete-timeout=1")
            .ok()
    })?;
    cluster.typed(&format!("delete node {node}"))?;
    pool.nodes.retain(|own| own != node);
    eventually("its replicas are rebuilt", || {
        let is_left: bool = pool.replicas()?.iter().flatten().any(|own| own == node);
        ensure!(!is_left, "some are not");
        Ok(())
    })
}

/// The drain evicts the operator too, which has nowhere else to go.
pub(crate) fn prove_single(cluster: &Cluster) -> Result<()> {
    let node: &String = &cluster.nodes()[0];
    installation::install(cluster, &["cluster.spec.members=1"])?;
    cluster.typed(&format!("get -n {NAMESPACE} pdb/cairn-guard-{node}"))?;
    nodes::drain(cluster, node, "180s").ok()?;
    cluster.typed(&format!("uncordon {node}"))?;
    cluster.typed(&format!("rollout status -n {NAMESPACE} deployment/cairn-operator"))?;
    installation::await_ready(cluster)
}

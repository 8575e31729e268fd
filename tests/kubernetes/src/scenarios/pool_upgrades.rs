//! What providers do to upgrade a node pool, step by step as their manuals describe it, to a chart with default values.
//!
//! No provider's program runs here. Their time limits are not played either: each wait lasts until the test's own timeout.

use anyhow::{Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use super::installation::NAMESPACE;
use super::node_pool::{NodePool, SIZE};
use super::recorders::Recorders;
use super::report::Report;
use super::typing::eventually;
use super::{alerts, faults, nodes};
use crate::cluster::Cluster;

const GKE: &str = "cloud.google.com/gke-nodepool";
const KARPENTER: &str = "karpenter.sh/nodepool";
const OUTDATED: &str = "node.cluster.x-k8s.io/outdated-revision";
/// As much of Karpenter's kind as the operator reads.
const NODE_CLAIMS: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodeclaims.karpenter.sh}
spec:
  group: karpenter.sh
  scope: Cluster
  names: {kind: NodeClaim, plural: nodeclaims}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
";

/// Replaces the old nodes that it is given.
type Sequence = fn(&mut NodePool<'_>, &[String]) -> Result<()>;

/// How one provider upgrades a pool.
struct Upgrade {
    provider: &'static str,
    /// The key of its pool label.
    label: Option<&'static str>,
    /// Whether it goes from node to node, so that it may be cut short.
    is_rolling: bool,
    sequence: Sequence,
}

const fn upgrade(provider: &'static str, label: Option<&'static str>, is_rolling: bool, sequence: Sequence) -> Upgrade {
    Upgrade {
        provider,
        label,
        is_rolling,
        sequence,
    }
}

const ALL: [Upgrade; 6] = [
    upgrade("GKE, blue-green", Some(GKE), false, blue_green),
    upgrade("EKS", Some("eks.amazonaws.com/nodegroup"), false, eks),
    upgrade(
        "Karpenter, consolidation, drift and expiry",
        Some(KARPENTER),
        false,
        karpenter,
    ),
    upgrade("GKE, surge", Some(GKE), true, surge),
    upgrade("AKS", Some("kubernetes.azure.com/agentpool"), true, aks),
    upgrade("Cluster API", None, true, cluster_api),
];
/// How many sequences there are.
pub(crate) const COUNT: usize = ALL.len();

/// Runs all sequences. Those that go from node to node end after `replaced` nodes.
pub(crate) fn prove(
    pool: &mut NodePool<'_>,
    recorders: &Recorders,
    replaced: usize,
    report: &mut Report,
) -> Result<()> {
    progress::during("a node that expires by force is reported", |_| report_expiry(pool))?;
    for upgrade in &ALL {
        progress::during(&format!("a node pool upgraded: {}", upgrade.provider), |_| {
            run(pool, recorders, upgrade, replaced)
        })?;
        report.pool_upgrades += 1;
    }
    Ok(())
}

/// Runs one sequence on a pool of any size that has no provider before and after, and returns the provider's name. A rolling one replaces
/// one node. For the others the pool is scaled down to [`SIZE`] meanwhile: there are no machines for a larger one.
pub(crate) fn run_one(pool: &mut NodePool<'_>, recorders: &Recorders, number: usize) -> Result<&'static str> {
    let upgrade: &Upgrade = &ALL[number % COUNT];
    let surplus: usize = if upgrade.is_rolling { 0 } else { pool.nodes.len() - SIZE };
    pool.label(upgrade.label)?;
    let oldest: Vec<String> = pool.nodes[..surplus].to_vec();
    oldest.iter().try_for_each(|node| pool.drain(node))?;
    pool.delete(&oldest)?;
    run(pool, recorders, upgrade, 1)?;
    pool.label(None)?;
    pool.grow(surplus)?;
    Ok(upgrade.provider)
}

fn run(pool: &mut NodePool<'_>, recorders: &Recorders, upgrade: &Upgrade, replaced: usize) -> Result<()> {
    let old: Vec<String> = pool.nodes[..if upgrade.is_rolling { replaced.min(SIZE) } else { SIZE }].to_vec();
    pool.label(upgrade.label)?;
    (upgrade.sequence)(pool, &old)?;
    faults::settle(pool.cluster, recorders)?;
    pool.await_protection("NoKnownRisk")
}

/// A second pool is made, and the whole first one is cordoned. Drains that are refused do not hold the upgrade up: after the soak time,
/// all old nodes are deleted together.
fn blue_green(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    pool.grow(SIZE)?;
    pool.cordon(old)?;
    for node in old {
        nodes::drain(pool.cluster, node, "5s").run()?;
    }
    pool.await_emptied(old)?;
    pool.delete(old)
}

/// In one zone, two nodes are added. All old ones are cordoned, and drained in a random order: here the worst, which begins with the
/// node whose replicas the new nodes cannot take.
fn eks(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    pool.grow(2)?;
    pool.cordon(old)?;
    let last: Vec<String> = vec![pool.await_last_replica(old)?];
    pool.drain(&last[0])?;
    pool.delete(&last)?;
    pool.grow(1)?;
    for node in old.iter().filter(|node| **node != last[0]) {
        pool.drain(node)?;
        pool.delete(std::slice::from_ref(node))?;
    }
    Ok(())
}

/// A node is added for each that is drained and deleted.
fn surge(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    for node in old {
        pool.grow(1)?;
        pool.drain(node)?;
        pool.delete(std::slice::from_ref(node))?;
    }
    Ok(())
}

/// One extra node is added. Each old one is drained and gets a new image under its name; then the extra node goes.
fn aks(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    pool.grow(1)?;
    let extra: Vec<String> = pool.nodes[pool.nodes.len() - 1..].to_vec();
    for node in old {
        pool.drain(node)?;
        pool.reimage(node)?;
    }
    pool.drain(&extra[0])?;
    pool.delete(&extra)
}

/// The old nodes are tainted together, and replaced one by one. Their Machines are in another cluster.
fn cluster_api(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    let names: String = old.join(" ");
    pool.cluster
        .typed(&format!("taint nodes {names} --overwrite {OUTDATED}:PreferNoSchedule"))?;
    surge(pool, old)
}

/// Gives a node the NodeClaim `oldest`.
fn claim(cluster: &Cluster, node: &str, spec: &Value, conditions: &Value) -> Result<()> {
    let claim: Value = json!({
        "apiVersion": "karpenter.sh/v1", "kind": "NodeClaim", "metadata": {"name": "oldest"}, "spec": spec,
        "status": {"nodeName": node, "conditions": conditions},
    });
    cluster.apply("node-claims", NODE_CLAIMS)?;
    cluster.apply("node-claim", &claim.to_string())
}

fn report_expiry(pool: &mut NodePool<'_>) -> Result<()> {
    pool.label(Some(KARPENTER))?;
    let limits: Value = json!({"expireAfter": "720h", "terminationGracePeriod": "1h"});
    claim(pool.cluster, &pool.nodes[0], &limits, &json!([]))?;
    pool.await_protection("NodesExpire")?;
    alerts::await_firing(pool.cluster, "NodesExpire")?;
    pool.cluster.delete("node-claim")?;
    pool.await_protection("NoKnownRisk")
}

/// Taints nodes as Karpenter does before it drains them.
fn disrupt(cluster: &Cluster, nodes: &[String]) -> Result<()> {
    let names: String = nodes.join(" ");
    cluster
        .typed(&format!(
            "taint nodes {names} --overwrite karpenter.sh/disrupted:NoSchedule"
        ))
        .map(drop)
}

/// Consolidation passes over annotated nodes. It removes a new one that it has found empty, which may be getting replicas by then.
fn consolidate(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    eventually("no node with replicas may be consolidated", || {
        let kept: Vec<String> = pool.kept(old)?;
        ensure!(kept.len() == old.len(), "only {kept:?} are annotated");
        Ok(())
    })?;
    pool.grow(1)?;
    let idle: Vec<String> = pool.nodes[old.len()..].to_vec();
    disrupt(pool.cluster, &idle)?;
    // Like Karpenter, and unlike one `kubectl drain`, it also meets a guard pod that comes late.
    eventually("the new node is drained", || pool.drain(&idle[0]))?;
    pool.delete(&idle)
}

/// Machines are made only for pending pods. A drifted node is left alone while it is annotated; those that expire are tainted regardless.
fn karpenter(pool: &mut NodePool<'_>, old: &[String]) -> Result<()> {
    let cluster: &Cluster = pool.cluster;
    let (drifted, expired): (&[String], &[String]) = old.split_at(1);
    consolidate(pool, old)?;
    let conditions: Value = json!([{"type": "Drifted", "status": "True"}]);
    claim(cluster, &drifted[0], &json!({"expireAfter": "720h"}), &conditions)?;
    let mut served: String = provision(pool, "")?;
    pool.await_emptied(drifted)?;
    disrupt(cluster, drifted)?;
    pool.drain(&drifted[0])?;
    pool.delete(drifted)?;
    cluster.delete("node-claim")?;
    disrupt(cluster, expired)?;
    pool.await_protection("VolumesAtRisk")?;
    for _ in expired {
        served = provision(pool, &served)?;
    }
    expired.iter().try_for_each(|node| pool.drain(node))?;
    pool.delete(expired)?;
    eventually("no further machine is asked for", || {
        let left: String = placeholder(pool, "{.metadata.name}")?;
        ensure!(left.is_empty(), "there is {left}");
        Ok(())
    })
}

/// Adds a machine once a pod asks for one of this pool, other than the pod with the UID `served`. Returns that pod's UID.
fn provision(pool: &mut NodePool<'_>, served: &str) -> Result<String> {
    let path: &str = r#"{.spec.nodeSelector.karpenter\.sh/nodepool} {.status.conditions[?(@.type=="PodScheduled")].reason} {.metadata.uid}"#;
    let uid: String = eventually("a pending pod asks for a machine", || {
        let found: String = placeholder(pool, path)?;
        let uid: &str = found.strip_prefix("storage Unschedulable ").unwrap_or(served);
        ensure!(uid != served, "the placeholder is '{found}'");
        Ok(uid.to_owned())
    })?;
    pool.grow(1)?;
    Ok(uid)
}

fn placeholder(pool: &NodePool<'_>, path: &str) -> Result<String> {
    let output: String = format!("--output=jsonpath={path}");
    let pod: [&str; 4] = ["get", "pod/cairn-placeholder", "--ignore-not-found", &output];
    pool.cluster.typed_words(&[&pod[..], &["-n", NAMESPACE]].concat())
}

//! Nodes that leave, as Kubernetes lets them: drained by people and upgrades, deleted by autoscalers, recreated under their old names.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_tests::{Tool, wait};

use super::faults::{all_is_well, node_of, settle, takes_pods};
use super::installation::NAMESPACE;
use super::recorders::Recorders;
use super::typing::{calmly, eventually};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

const TIMEOUT: Duration = Duration::from_secs(240);
/// Longer than the operator needs to let a node go that may.
const REFUSAL_S: &str = "20s";

pub(crate) fn drain(cluster: &Cluster, node: &str, timeout: &str) -> Tool {
    let line: String = format!("drain {node} --ignore-daemonsets --delete-emptydir-data --force --timeout {timeout}");
    cluster.kubectl().args(line.split(' ')).timeout(TIMEOUT)
}

/// Removes the taints with this key. The node may have been deleted meanwhile, and its taints with it.
pub(crate) fn untaint(cluster: &Cluster, node: &str, key: &str) -> Result<()> {
    calmly("the taint is gone", TIMEOUT, || {
        let taint: Tool = cluster.kubectl().args(["taint", "node", node, &format!("{key}-")]);
        let ran = taint.run()?;
        let said: String = ran.text();
        ensure!(ran.code == Some(0) || said.contains("not found"), "{said}");
        Ok(())
    })
}

/// Ends a node's guard pod, as a graceful shutdown does, and waits for the next one.
fn end_guard(cluster: &Cluster, node: &str) -> Result<()> {
    let guard: String = format!("-n {NAMESPACE} pod/cairn-guard-{node}");
    let running = |other_than: &str| {
        calmly("the guard runs", TIMEOUT, || {
            let state: String =
                cluster.typed(&format!("get {guard} -o jsonpath={{.metadata.uid}},{{.status.phase}}"))?;
            ensure!(state.ends_with(",Running") && state != other_than, "it is {state}");
            Ok(state)
        })
    };
    let before: String = running("")?;
    cluster.typed(&format!(
        r#"patch {guard} --type=merge -p {{"spec":{{"activeDeadlineSeconds":1}}}}"#
    ))?;
    running(&before).map(drop)
}

/// The second of two drains waits until the first node is back, and no pod notices either.
pub(crate) fn drain_two(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    // Nodes that share no volume may be away together, and a new machine shares none.
    let [first, second] = &wait::until("two nodes share a volume", TIMEOUT, || {
        super::volumes::majority(cluster)
    })?;
    end_guard(cluster, second)?;
    eventually("the first node is drained", || drain(cluster, first, "180s").ok())?;
    let refused = drain(cluster, second, REFUSAL_S).run()?;
    let words = refused.text();
    ensure!(
        refused.code != Some(0) && words.contains("disruption budget"),
        "{second} was drained while {first} was away: {words}"
    );
    recorders.await_all()?;
    cluster.kubectl().args(["uncordon", first]).ok()?;
    eventually("the second node is drained", || drain(cluster, second, "180s").ok())?;
    cluster.kubectl().args(["uncordon", second]).ok()?;
    settle(cluster, recorders)
}

/// Deletes a node that has lost its power, and returns the seconds until all volumes have three replicas again. Then a blank machine of the
/// same name joins, at another address.
pub(crate) fn replace(cluster: &Cluster, recorders: &Recorders) -> Result<f64> {
    let node = node_of(cluster, "recorder-2")?;
    // `Ready` names only its first reason, which can be the missing engine until the rebuild has ended.
    let redundancy = || -> Result<String> {
        let path: &str =
            r#"jsonpath={range .status.conditions[?(@.type=="VolumesWhole")]}{.status} {.lastTransitionTime}{end}"#;
        let get: Tool = cluster.kubectl().args(["get", "storagecluster", "cairn", "-o", path]);
        Ok(get.ok()?.stdout)
    };
    let before: String = wait::until("the storage cluster says that no replica is missing", TIMEOUT, || {
        let said: String = redundancy()?;
        ensure!(said.starts_with("True"), "it says {said}");
        Ok(said)
    })?;
    cluster.inflict(Fault::PowerOff, &node)?;
    cluster.kubectl().args(["delete", "node", &node]).ok()?;
    let start = Instant::now();
    wait::until("the storage cluster says that volumes lack replicas", TIMEOUT, || {
        ensure!(redundancy()? != before, "it still says {before}");
        Ok(())
    })?;
    all_is_well(cluster)?;
    let took = start.elapsed().as_secs_f64();
    recorders.await_all()?;
    let ready: &str =
        r#"get storagecluster cairn -o jsonpath={.status.conditions[?(@.type=="Ready")]['status','reason']}"#;
    calmly("the storage cluster is ready", TIMEOUT, || {
        let reason: String = cluster.ask(ready)?;
        ensure!(reason.starts_with("True"), "it says {reason}");
        Ok(())
    })?;
    cluster.inflict(Fault::Renew, &node)?;
    cluster.inflict(Fault::Move, &node)?;
    cluster.inflict(Fault::PowerOn, &node)?;
    takes_pods(cluster, &node)?;
    let line: &str = "get storagepool default -o jsonpath={.status.nodes}";
    let count: String = cluster.nodes().len().to_string();
    cluster.await_answer("the new machine's disk is in the pool", TIMEOUT, line, &count)?;
    settle(cluster, recorders)?;
    Ok(took)
}

/// Deletes the Node of a machine that is gone, and its pods, as Kubernetes would a minute later.
pub(crate) fn forget(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.typed(&format!("delete node {node} --ignore-not-found"))?;
    let pods: String = format!("pods --all-namespaces --field-selector=spec.nodeName={node}");
    cluster.typed(&format!("delete {pods} --force --wait=false")).map(drop)
}

//! Faults injected while the recorder pods write.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::installation::NAMESPACE;
use super::recorders::{Recorders, uptime_ms};
use super::typing::calmly;
use super::volumes;
use crate::cluster::faults::Fault;
use crate::cluster::{Cluster, READY_STATUS};

/// What is killed under load, one after the other.
pub(crate) const ALL: [&str; 5] = ["operator", "CSI controller", "engine", "API server", DRIVER];
/// It has to end although its node uses volumes.
const DRIVER: &str = "the whole pod of the CSI driver on a node";
const TIMEOUT: Duration = Duration::from_secs(600);

/// Kills a process with SIGKILL, and waits until all recorders have gone on and everything is there again.
pub(crate) fn kill(cluster: &Cluster, recorders: &Recorders, what: &str) -> Result<()> {
    match what {
        "API server" => cluster.inflict(Fault::Kill, "kube-apiserver")?,
        DRIVER => delete_driver(cluster)?,
        "operator" => kill_all(cluster, "cairn-operator")?,
        "CSI controller" => kill_all(cluster, "cairn-csi controller")?,
        _ => {
            let node = node_of(cluster, "recorder-0")?;
            kill_on(cluster, &node, "cairn-engine")?;
        }
    }
    settle(cluster, recorders)
}

/// `kubectl delete` waits until the pod is gone, which takes what outlives it out of its control group.
fn delete_driver(cluster: &Cluster) -> Result<()> {
    let on_node = format!("--field-selector=spec.nodeName={}", node_of(cluster, "recorder-0")?);
    let pods = ["pod", "-n", NAMESPACE, "-l", "app.kubernetes.io/component=csi-node"];
    let delete = cluster.kubectl().arg("delete").args(pods).arg(on_node);
    delete.timeout(TIMEOUT).ok()?;
    Ok(())
}

/// Kills the processes of a program on every node.
fn kill_all(cluster: &Cluster, program: &str) -> Result<()> {
    let killed = cluster
        .nodes()
        .iter()
        .filter(|node| kill_on(cluster, node, program).is_ok())
        .count();
    ensure!(killed > 0, "no node runs {program}");
    Ok(())
}

/// Kills the processes of a program on a node, by their ids there.
pub(crate) fn kill_on(cluster: &Cluster, node: &str, program: &str) -> Result<()> {
    signal_on(cluster, node, program, "KILL")
}

/// The same with any signal.
pub(super) fn signal_on(cluster: &Cluster, node: &str, program: &str, signal: &str) -> Result<()> {
    let found: String = cluster.run_on(node, &format!("pgrep -f '^[^ ]*{program}'"))?;
    let ids: Vec<&str> = found.split_whitespace().collect();
    cluster
        .run_on(node, &format!("kill -{signal} {}", ids.join(" ")))
        .map(drop)
}

pub(crate) fn node_of(cluster: &Cluster, pod: &str) -> Result<String> {
    let node: String = cluster.ask(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))?;
    ensure!(!node.is_empty(), "{pod} is on no node");
    Ok(node)
}

/// Switches the node of a recorder off, and returns the seconds until that recorder has written elsewhere. Then the node comes back.
pub(crate) fn power_off(cluster: &Cluster, recorders: &Recorders) -> Result<f64> {
    let pod = "recorder-1";
    let node = node_of(cluster, pod)?;
    let start_ms: u64 = uptime_ms()?;
    cluster.inflict(Fault::PowerOff, &node)?;
    let took: f64 = Duration::from_millis(recorders.await_start(pod, start_ms)? - start_ms).as_secs_f64();
    recorders.await_all()?;
    cluster.inflict(Fault::PowerOn, &node)?;
    takes_pods(cluster, &node)?;
    settle(cluster, recorders)?;
    Ok(took)
}

/// Waits until a node is ready, and nothing keeps pods away from it.
pub(crate) fn takes_pods(cluster: &Cluster, node: &str) -> Result<()> {
    let line: String = format!("get node {node} -o jsonpath={READY_STATUS}{{.spec.taints}}");
    cluster.await_answer(&format!("{node} takes pods again"), TIMEOUT, &line, "True")
}

/// Waits until all recorders write, and every volume has all its replicas.
pub(crate) fn settle(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    recorders.await_all()?;
    all_is_well(cluster)
}

/// Waits until every volume has all its replicas.
pub(crate) fn all_is_well(cluster: &Cluster) -> Result<()> {
    all_is_well_within(cluster, TIMEOUT)
}

pub(crate) fn all_is_well_within(cluster: &Cluster, timeout: Duration) -> Result<()> {
    calmly("every volume is healthy", timeout, || {
        let ill = volumes::ill(cluster)?;
        ensure!(ill.is_empty(), "{}", ill.join(", "));
        Ok(())
    })
}

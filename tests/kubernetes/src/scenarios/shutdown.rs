//! A graceful node shutdown without a drain, and the start after it.
//!
//! The kubelet learns of a shutdown from systemd, which these nodes lack, so its documented steps are played here. The node takes no new
//! pods. Ordinary pods end, while their volumes still work. Then critical pods end, and none is started again. All are left in the phase
//! `Failed`, and the power goes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::faults::{signal_on, takes_pods};
use super::installation::NAMESPACE;
use super::typing::eventually;
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

/// Keeps pods away, as the kubelet's condition `Ready` would.
const TAINT: &str = "node.cloudprovider.kubernetes.io/shutdown";
/// The priority of `system-cluster-critical`.
const CRITICAL_MIN: i64 = 2_000_000_000;
/// `shutdownGracePeriodCriticalPods`, as the manual recommends it.
const CRITICAL_GRACE: Duration = Duration::from_secs(20);
/// How long a machine takes to start.
pub(crate) const BOOT: Duration = Duration::from_secs(5);

/// Shuts a node down and starts it again. Its engine and its guard, which have ended, must be replaced.
pub(crate) fn reboot_gracefully(cluster: &Cluster, node: &str) -> Result<()> {
    shut_down(cluster, &[node.to_owned()])?;
    sleep(BOOT);
    cluster.inflict(Fault::PowerOn, node)?;
    admit_pods(cluster, node)?;
    eventually(&format!("the engine and the guard of {node} run again"), || {
        let own: String = format!("-n {NAMESPACE} --field-selector=spec.nodeName={node}");
        let phases = |component: &str| {
            let label: String = format!("app.kubernetes.io/component={component}");
            cluster.typed(&format!(
                "get pods {own} -l {label} -o jsonpath={{.items[*].status.phase}}"
            ))
        };
        let (engine, guard): (String, String) = (phases("engine")?, phases("guard")?);
        // A node without disks has neither a guard nor a budget.
        let budget: String = cluster.typed(&format!("get -n {NAMESPACE} pdb/cairn-guard-{node} --ignore-not-found"))?;
        ensure!(
            engine == "Running" && (guard == "Running" || budget.is_empty()),
            "the engine is '{engine}', and the guard '{guard}'"
        );
        Ok(())
    })?;
    takes_pods(cluster, node)
}

/// Shuts these nodes down at the same time.
pub(super) fn shut_down(cluster: &Cluster, nodes: &[String]) -> Result<()> {
    cluster.typed(&format!(
        "taint node {} --overwrite {TAINT}:NoSchedule",
        nodes.join(" ")
    ))?;
    nodes.iter().try_for_each(|node| end_ordinary_pods(cluster, node))?;
    nodes.iter().try_for_each(|node| {
        end_critical_pods(cluster, node)?;
        cluster.inflict(Fault::PowerOff, node)
    })
}

/// Lets a node take pods again, as its kubelet would after the start.
pub(super) fn admit_pods(cluster: &Cluster, node: &str) -> Result<()> {
    super::nodes::untaint(cluster, node, TAINT)
}

/// The node's pods that have not ended.
fn living_pods(cluster: &Cluster, node: &str) -> Result<Vec<Value>> {
    let living: String = format!("spec.nodeName={node},status.phase!=Failed,status.phase!=Succeeded");
    let listed: String = cluster.typed(&format!("get pods --all-namespaces --field-selector={living} -o json"))?;
    let listed: Value = serde_json::from_str(&listed)?;
    listed["items"].as_array().cloned().context("there is no list of pods")
}

/// Changes this very pod, and no successor of its name. One that has gone is no error.
fn patch(cluster: &Cluster, pod: &Value, flags: &[&str], mut change: Value) -> Result<()> {
    let metadata: &Value = &pod["metadata"];
    change["metadata"] = json!({"uid": metadata["uid"]});
    let [name, namespace] = ["name", "namespace"].map(|field| metadata[field].as_str().unwrap_or_default());
    let args: [&str; 7] = ["patch", "pod", name, "-n", namespace, "--type=merge", "--patch"];
    eventually(&format!("{name} is ended"), || {
        let ran = cluster.kubectl().args(args).arg(change.to_string()).args(flags).run()?;
        let said: String = ran.text();
        let is_gone: bool = said.contains("NotFound") || said.to_lowercase().contains("uid");
        ensure!(ran.code == Some(0) || is_gone, "{said}");
        Ok(())
    })
}

/// A deadline that has passed makes the kubelet end a pod just as a shutdown does.
fn end_ordinary_pods(cluster: &Cluster, node: &str) -> Result<()> {
    eventually(&format!("the ordinary pods of {node} have ended"), || {
        let mut pods: Vec<Value> = living_pods(cluster, node)?;
        pods.retain(|pod| pod["spec"]["priority"].as_i64().unwrap_or(0) < CRITICAL_MIN);
        for pod in pods.iter().filter(|pod| pod["spec"]["activeDeadlineSeconds"] != 1) {
            patch(cluster, pod, &[], json!({"spec": {"activeDeadlineSeconds": 1}}))?;
        }
        ensure!(pods.is_empty(), "{} have not", pods.len());
        Ok(())
    })
}

/// The kubelet is stopped first, because it would start their successors.
fn end_critical_pods(cluster: &Cluster, node: &str) -> Result<()> {
    let pods: Vec<Value> = living_pods(cluster, node)?;
    let ctr: String = format!(
        "'{}' --namespace k8s.io tasks",
        cluster.plan.programs.join("ctr").display()
    );
    eventually(&format!("the containers of {node} are told to stop"), || {
        signal_on(cluster, node, "kubelet", "STOP")?;
        let each: String = format!("for task in $tasks; do {ctr} kill --signal TERM $task || true; done");
        cluster.run_on(node, &format!("tasks=$({ctr} list --quiet) && {each}"))
    })?;
    let told: Instant = Instant::now();
    while told.elapsed() < CRITICAL_GRACE && signal_on(cluster, node, "cairn-engine", "0").is_ok() {
        sleep(Duration::from_millis(200));
    }
    let ended: Value = json!({"status": {"phase": "Failed", "reason": "Terminated"}});
    pods.iter()
        .try_for_each(|pod| patch(cluster, pod, &["--subresource=status"], ended.clone()))
}

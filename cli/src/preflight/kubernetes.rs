//! Checks a Kubernetes cluster, and runs the checks of each node in a pod with the privileges that Cairn's pods need.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{features, version};
use crate::args::PreflightArgs;
use crate::error::CliError;
use crate::kubernetes::kubectl::{Kubectl, is_ready, items, name, obstacle, text};
use crate::progress::StepBar;
use crate::views::{Check, PreflightView, Verdict};

const PODS: &str = "--selector=cairn.storage/preflight";
/// Allows for pulling the image, and for the two minutes in which nodes wait for each other.
const TIMEOUT: Duration = Duration::from_secs(420);

pub(super) fn checks(kubectl: &Kubectl, args: &PreflightArgs, image: &str) -> Result<Vec<Check>, CliError> {
    let server: String = text(&kubectl.json(&["version"])?["serverVersion"]["gitVersion"]).to_owned();
    let labels: Vec<&str> = args
        .selector
        .as_deref()
        .into_iter()
        .chain(["kubernetes.io/os=linux"])
        .collect();
    let (nodes, away): (Vec<Value>, Vec<Value>) = kubectl
        .list(&["nodes", "--selector", &labels.join(",")])?
        .into_iter()
        .partition(is_ready);
    let may_install: bool = ["customresourcedefinitions", "clusterrolebindings", "csidrivers"]
        .iter()
        .all(|kind| {
            kubectl
                .run(&["auth", "can-i", "create", kind, "--all-namespaces"])
                .is_ok()
        });
    let mut checks: Vec<Check> = vec![
        Check::new("kubernetes", &server).fail_if(version(&server) < (1, 30), "upgrade to 1.30 or later"),
        Check::new("permissions", if may_install { "cluster-wide" } else { "too few" })
            .fail_if(!may_install, "install as a cluster administrator"),
        Check::new("nodes", format!("{} ready, {} not", nodes.len(), away.len()))
            .fail_if(nodes.is_empty(), "start a Linux node, or correct --selector")
            .warn_if(!away.is_empty(), "start the others, and check again"),
    ];
    checks.extend(features::checks(&server, &kubectl.run(&["api-versions"])?));
    if nodes.is_empty() || !may_install {
        return Ok(checks);
    }
    if kubectl.get(&["namespace", &args.namespace])?.is_null() {
        kubectl.run(&["create", "namespace", &args.namespace])?;
        kubectl.run(&["wait", "--for=create", "serviceaccount/default"])?;
    }
    let remove = || kubectl.run(&["delete", "pods", PODS, "--timeout=60s"]);
    remove()?;
    let pods: Vec<Value> = (0..nodes.len()).map(|index| pod(args, image, &nodes, index)).collect();
    let found: Result<Vec<Check>, CliError> = match kubectl.send(&["create"], &json!({"apiVersion": "v1", "kind": "List", "items": pods})) {
        Ok(_) => gather(kubectl),
        Err(error) => Ok(vec![Check::new("admission", "privileged pods are refused").fail(&format!(
            "exempt the namespace from the policy; for Pod Security: kubectl label --overwrite namespace {} pod-security.kubernetes.io/enforce=privileged\n    {}", args.namespace, error.what))]),
    };
    remove()?;
    checks.extend(found?);
    Ok(checks)
}

fn address(node: &Value) -> &str {
    items(&node["status"]["addresses"])
        .iter()
        .find(|one| one["type"] == "InternalIP")
        .map_or("", |one| text(&one["address"]))
}

/// The manifest of the pod that checks one node. The chart's Job runs the same command.
fn pod(args: &PreflightArgs, image: &str, nodes: &[Value], index: usize) -> Value {
    let peers: String = nodes.iter().map(address).collect::<Vec<&str>>().join(",");
    let dir: &Path = args.kubelet_dir.as_deref().unwrap_or(Path::new("/var/lib/kubelet"));
    let secrets: Vec<Value> = args.pull_secret.iter().map(|name| json!({"name": name})).collect();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("cairn-preflight-{index}"), "labels": {"cairn.storage/preflight": ""}},
        "spec": {
            "nodeName": name(&nodes[index]), "hostNetwork": true, "hostPID": true,
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
            "tolerations": [{"operator": "Exists"}], "imagePullSecrets": secrets,
            "containers": [{
                "name": "preflight", "image": image, "securityContext": {"privileged": true},
                "command": ["cairn", "preflight", "--output=json", "--timeout=2m", "--port", args.port.to_string()],
                "args": ["--peers", peers, "--address", address(&nodes[index]), "--kubelet-dir", dir.to_string_lossy()],
                "volumeMounts": [{"name": "dev", "mountPath": "/dev"}],
            }],
            "volumes": [{"name": "dev", "hostPath": {"path": "/dev"}}],
        },
    })
}

fn is_over(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
        || text(&pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"]).contains("Image")
}

fn gather(kubectl: &Kubectl) -> Result<Vec<Check>, CliError> {
    let (begun, bar): (Instant, StepBar) = (Instant::now(), StepBar::start());
    let pods: Vec<Value> = loop {
        let pods: Vec<Value> = kubectl.list(&["pods", PODS])?;
        let over: usize = pods.iter().filter(|pod| is_over(pod)).count();
        if over == pods.len() || begun.elapsed() > TIMEOUT {
            break pods;
        }
        bar.say(over as u64, pods.len() as u64, "nodes checked");
        std::thread::sleep(Duration::from_secs(1));
    };
    let mut checks: Vec<Check> = vec![Check::new("admission", "privileged pods are admitted")];
    for pod in &pods {
        let log: String = kubectl.run(&["logs", name(pod)]).unwrap_or_default();
        let told: Option<PreflightView> = log.lines().find_map(|line| serde_json::from_str(line).ok());
        let silent = || {
            vec![
                Check::new("pod", log.lines().next().unwrap_or(obstacle(pod)))
                    .fail("see that the node can pull and run the image: --image, --pull-secret"),
            ]
        };
        checks.extend(
            told.map_or_else(silent, |view| view.checks)
                .into_iter()
                .map(|check| Check {
                    node: Some(text(&pod["spec"]["nodeName"]).to_owned()),
                    ..check
                }),
        );
    }
    let with_disks: usize = checks
        .iter()
        .filter(|check| check.check == "disks" && check.result == Verdict::Ok)
        .count();
    checks.push(Check::new("replicas", format!("nodes with empty disks: {with_disks}")).warn_if(with_disks < 3, "three replicas need three such nodes; for a single node, set cluster.spec.members and the class's replicas to 1"));
    Ok(checks)
}

//! Cairn is removed completely with the manual's commands, and nothing of it stays in Kubernetes.

use anyhow::{Result, ensure};
use cairn_tests::Tool;
use cairn_tests::manual::UNINSTALL;

use super::printed::{run, shows};
use super::typing::typed;
use crate::cluster::Cluster;

/// The cluster-scoped objects of the chart and the operator, and their marks on nodes.
const TRACES: &str = "kubectl get namespaces,crds,csidrivers,clusterroles,clusterrolebindings,priorityclasses -o name
    kubectl get nodes -o jsonpath='{.items[*].metadata.labels} {.items[*].spec.taints}'";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    typed(
        cluster,
        "delete statefulsets,pods,volumesnapshots,pvc --all --now --wait=false",
    )?;
    shows(cluster, "kubectl get pvc,volumeattachments -o name", "/", 0)?;
    typed(cluster, "delete persistentvolumes --all")?;
    let nodes: Vec<String> = cluster.running_nodes();
    UNINSTALL.follow("Remove Cairn completely", |page| {
        let disks: String = run(cluster, &page.command("disk list")?)?;
        ensure!(disks.matches("/dev/").count() >= nodes.len(), "{disks}");
        for words in ["helm uninstall", "delete namespace", "delete crd"] {
            run(cluster, &page.command(words)?)?;
        }
        // As after a failover: one node has the taint, and the others have not.
        let fence: String = format!("taint node {} --overwrite cairn.storage/fenced:NoSchedule", nodes[0]);
        typed(cluster, &fence)?;
        page.replace("NODE", &nodes.join(" "))?;
        // On these nodes the directory is a mount point, which can only be emptied.
        page.replace("/var/lib/cairn", "/var/lib/cairn/*")?;
        page.run_rest(|line| match line.starts_with("kubectl ") {
            true => run(cluster, line),
            false => nodes.iter().map(|node| on_node(cluster, node, line)).collect(),
        })
    })?;
    let left: String = run(cluster, TRACES)?;
    let left: Vec<&str> = left.split(['\n', ',']).filter(|part| part.contains("cairn")).collect();
    ensure!(left.is_empty(), "these are left: {left:?}");
    Ok(())
}

fn on_node(cluster: &Cluster, node: &str, line: &str) -> Result<String> {
    let words: Vec<String> = cluster.on_node(node)?;
    Ok(Tool::new(&words[0])
        .args(&words[1..])
        .args(["sh", "-ec", line])
        .ok()?
        .stdout)
}

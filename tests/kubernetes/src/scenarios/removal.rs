//! Cairn is removed completely with the manual's commands, and nothing of it stays in Kubernetes.

use anyhow::{Result, ensure};
use cairn_tests::manual::UNINSTALL;

use crate::cluster::Cluster;

/// The cluster-scoped objects of the chart and the operator, and their marks on nodes.
const TRACES: &str = "kubectl get namespaces,crds,csidrivers,clusterroles,clusterrolebindings,priorityclasses -o name
    kubectl get validatingadmissionpolicies,validatingadmissionpolicybindings -o name
    kubectl get nodes -o jsonpath='{.items[*].metadata.labels} {.items[*].spec.taints}'";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    cluster.typed("delete statefulsets,pods,volumesnapshots,pvc --all --now --wait=false")?;
    cluster.shows("kubectl get pvc,volumeattachments -o name", "/", 0)?;
    cluster.typed("delete persistentvolumes --all")?;
    let nodes: Vec<String> = cluster.running_nodes();
    UNINSTALL.follow("Remove Cairn completely", |page| {
        let disks: String = cluster.run(&page.command("disk list")?)?;
        ensure!(disks.matches("/dev/").count() >= nodes.len(), "{disks}");
        for words in ["helm uninstall", "delete namespace", "delete crd"] {
            cluster.run(&page.command(words)?)?;
        }
        // As after a failover: one node has the taint, and the others have not.
        let fence: String = format!("taint node {} --overwrite cairn.storage/fenced:NoSchedule", nodes[0]);
        cluster.typed(&fence)?;
        page.replace("NODE", &nodes.join(" "))?;
        // On these nodes the directories are mount points, which can only be emptied.
        page.replace(
            "/var/lib/cairn /var/lib/cairn-pools",
            "/var/lib/cairn/* /var/lib/cairn-pools/*",
        )?;
        page.run_rest(|line| match line.starts_with("kubectl ") {
            true => cluster.run(line),
            false => nodes.iter().map(|node| cluster.run_on(node, line)).collect(),
        })
    })?;
    let left: String = cluster.run(TRACES)?;
    let left: Vec<&str> = left.split(['\n', ',']).filter(|part| part.contains("cairn")).collect();
    ensure!(left.is_empty(), "these are left: {left:?}");
    Ok(())
}

//! Cairn on nodes without a spare disk, as people have them: small, tainted, with a static `/dev`, without the snapshot API, and
//! beside a Node without a kubelet. Then the pool grows, and the whole cluster loses power.

use anyhow::{Result, ensure};
use cairn_support::progress::during;
use serde_json::json;

use super::manifests::claim;
use super::recorders::Recorders;
use super::report::Report;
use super::{faults, getting_started, installation, plugin, snapshots, upkeep};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

pub(crate) const NODES: u8 = 3;
const POOL: &str = "storagepool/default";
const CLAIMED: &str = r#"{.status.conditions[?(@.type=="Claimed")].reason}"#;
/// A node keeps `/var/log` when it is switched off.
const MOUNT: &str = "mount -o loop /var/log/pools.ext4 /var/lib/cairn-pools";
const ENGINES: &str = "kubectl get pods -n cairn-system -l app.kubernetes.io/component=engine";

/// Gives each node a filesystem for its pools, so that the reserve does not depend on how full this machine is. A real node has one.
pub(crate) fn make_filesystems(cluster: &Cluster) -> Result<()> {
    let line: String =
        format!("truncate -s 20G /var/log/pools.ext4; mkfs.ext4 -q -E lazy_journal_init /var/log/pools.ext4; {MOUNT}");
    let mut nodes = cluster.plan.nodes.iter().filter(|node| !node.is_real);
    nodes.try_for_each(|node| cluster.run_on(&node.name(), &line).map(drop))
}

pub(crate) fn prove(cluster: &Cluster, report: &mut Report) -> Result<()> {
    plugin::install_built(cluster)?;
    make_filesystems(cluster)?;
    report.install_s = during("helm install, on tainted nodes", |_| install(cluster))?;
    during("getting started", |_| getting_started::prove(cluster))?;
    during("snapshots, with the chart's snapshot controller", |_| {
        snapshots::prove(cluster)
    })?;
    let recorders: Recorders = during("four recorders", |_| Recorders::start(cluster))?;
    let result: Result<()> = (|| {
        during("the pool grows, and no engine restarts", |_| grow(cluster, &recorders))?;
        during("engine settings that cannot work", |_| refuse_settings(cluster))?;
        during("an upgrade with new engine settings", |_| upgrade(cluster))?;
        during("the whole cluster loses power", |_| power_cycle(cluster, &recorders))?;
        during("all records are read", |_| recorders.read_again(cluster))?;
        during("the pool reports a deleted file", |_| {
            cluster.run_on("node1", "rm /var/lib/cairn-pools/default/cairn.disk")?;
            cluster.await_fields(POOL, CLAIMED, "DiskFailing")
        })
    })();
    recorders.count(&mut report.counts);
    result
}

fn install(cluster: &Cluster) -> Result<f64> {
    for node in cluster.nodes() {
        cluster.run_on(&node, "rm /dev/loop[0-9]*")?;
    }
    cluster.inflict(Fault::Stop, "snapshot-controller")?;
    cluster.run("kubectl get crds -o name | grep snapshot.storage | xargs kubectl delete")?;
    let absent = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "virtual", "labels": {"kubernetes.io/os": "linux"}}});
    cluster.apply("virtual", &absent.to_string())?;
    cluster.typed("taint nodes --all dedicated=storage:NoSchedule")?;
    let small: String = installation::chart().join("values-small.yaml").display().to_string();
    let values: [&str; 3] = [
        "snapshots.controller.enabled=true",
        "pod.tolerations[0].key=dedicated,pod.tolerations[0].operator=Exists",
        "networkPolicies.enabled=true",
    ];
    let seconds: f64 = installation::install_as_printed(cluster, Some(&small), &values)?;
    let tolerant: String = claim("tainted", "").replace(
        "  containers:",
        "  tolerations: [{key: dedicated, operator: Exists}]\n  containers:",
    );
    cluster.apply("tainted", &tolerant)?;
    cluster.await_fields("pod/tainted", "{.status.phase}", "Running")?;
    cluster.delete("tainted")?;
    cluster.typed(&format!("taint nodes {} dedicated-", cluster.nodes().join(" ")))?;
    cluster.shows(
        "kubectl get storagenodes -o jsonpath='{.items[*].status.volumeDevice}' | wc -w",
        "3",
        1,
    )?;
    Ok(seconds)
}

/// Changes whenever an engine is restarted.
fn containers(cluster: &Cluster) -> Result<String> {
    cluster.run(&format!(
        "{ENGINES} -o jsonpath='{{.items[*].status.containerStatuses[*].containerID}}'"
    ))
}

fn refuse_settings(cluster: &Cluster) -> Result<()> {
    let before: String = containers(cluster)?;
    let secret = json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": "absent", "key": "k"}}}]);
    let status: &str = r#"kubectl get storagecluster cairn -o jsonpath='{.status.conditions[?(@.type=="UpToDate")]}'"#;
    for (engine, words) in [
        (json!({"labels": {"no key": "a"}}), "is invalid"),
        (json!({"env": secret}), "CreateContainerConfigError"),
    ] {
        cluster.patch_spec("storagecluster/cairn", &json!({"engine": engine}).to_string())?;
        cluster.shows(status, words, 1)?;
        cluster.patch_spec("storagecluster/cairn", r#"{"engine":{"labels":null,"env":null}}"#)?;
        installation::await_ready(cluster)?;
    }
    ensure!(containers(cluster)? == before, "an engine was restarted");
    Ok(())
}

fn grow(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    let before: String = containers(cluster)?;
    cluster.patch_spec(POOL, r#"{"directory":{"size":"90%"}}"#)?;
    cluster.await_fields(POOL, CLAIMED, "DirectoryRefused")?;
    let stall_ms: u64 = recorders.stall_ms(|| {
        cluster.patch_spec(POOL, r#"{"directory":{"size":"12Gi"}}"#)?;
        cluster.shows("kubectl cairn disk list", " 12 GiB ", NODES.into())?;
        cluster.await_fields(POOL, CLAIMED, "AllClaimed")
    })?;
    println!("    the longest write took {stall_ms} ms");
    ensure!(containers(cluster)? == before, "an engine was restarted");
    Ok(())
}

fn upgrade(cluster: &Cluster) -> Result<()> {
    let engine = json!({"engine": {"logFormat": "json", "overcommitPercent": 100, "scrubRateMiB": 0, "labels": {"team": "storage"}}});
    cluster.patch_spec("storagecluster/cairn", &engine.to_string())?;
    upkeep::upgrade(cluster)?;
    installation::await_plugins(cluster)?;
    cluster.shows("helm get manifest cairn -n cairn-system", "SnapshotClass\n", 2)?;
    cluster.shows(&format!("{ENGINES},team=storage"), "Running", NODES.into())?;
    cluster.shows(
        "kubectl cairn volume create large --size 20GiB 2>&1 || true",
        "overcommit limit",
        1,
    )
}

/// The first node returns alone. Each finds its pool's filesystem only after its engine has started.
fn power_cycle(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    let nodes: Vec<String> = cluster.nodes();
    cluster.inflict_on_each(Fault::PowerOff, &nodes)?;
    for node in &nodes {
        cluster.inflict(Fault::PowerOn, node)?;
        let shown: String = format!("kubectl get storagenode {node} -o jsonpath='{{.status.disks[*].state}}'");
        cluster.shows(&shown, "is not there any more", 1)?;
        cluster.await_fields(POOL, CLAIMED, "DirectoryRefused")?;
        ensure!(
            cluster.run_on(node, "ls /var/lib/cairn-pools")?.is_empty(),
            "a new file was made"
        );
        cluster.run_on(node, MOUNT)?;
    }
    faults::all_is_well(cluster)?;
    recorders.await_all()
}

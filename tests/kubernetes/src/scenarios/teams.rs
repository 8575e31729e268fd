//! Many teams on one cluster: quotas, usage, zones, locality, sleep, btrfs, and the CSI driver's alerts.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_support::progress;

use super::backups::{holds, shell};
use super::manifests::{claim, only_claim};
use super::typing::eventually;
use super::{alerts, backups, installation, replication_network};
use crate::cluster::Cluster;

pub(crate) const NODES: u8 = 4;
const VALUES: [&str; 6] = [
    "preflight.enabled=false",
    "quotas.enforceClasses=true",
    "usage.labels={team}",
    "scheduling.preferReplicaNodes=true",
    "csi.zoneTopology=true",
    "cluster.spec.usageIntervalSeconds=2",
];
const QUOTA: &str = "apiVersion: cairn.storage/v1alpha1
kind: StorageQuota
metadata: {name: team, namespace: shop}
spec: {volumes: 10, pools: {default: 1Ti}, classes: [immediate]}
";

fn class(cluster: &Cluster, name: &str, rest: &str) -> Result<()> {
    cluster.apply(
        "class",
        &format!(
            "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {{name: {name}}}\nprovisioner: csi.cairn.storage\n{rest}"
        ),
    )
}

fn of_class(manifest: &str, class: &str) -> String {
    manifest.replace("storageClassName: cairn", &format!("storageClassName: {class}"))
}

/// A claim and a pod that are called like their class.
fn start(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.apply(name, &of_class(&claim(name, ""), name))
}

fn quotas(cluster: &Cluster) -> Result<()> {
    cluster.typed("create namespace shop")?;
    cluster.apply("quota", QUOTA)?;
    cluster.shows("kubectl get storagequota -n shop", "True", 1)?;
    let claims: Vec<String> = (0..100)
        .map(|number| only_claim(&format!("c{number}, namespace: shop, labels: {{team: till}}"), ""))
        .collect();
    cluster.apply("hundred", &of_class(&claims.join("---\n"), "immediate"))?;
    cluster.shows(
        "kubectl get events -n shop | grep -F '(used 10, requested 1, limit 10)' | grep -o 'claim/c[0-9]*' | sort -u",
        "claim/",
        90,
    )?;
    cluster.shows("kubectl get pvc -n shop", "Bound", 10)?;
    println!("  of 100 claims against a quota for 10, 10 are bound, and 90 have an event with use and limit");
    cluster.shows("kubectl get storagequota -n shop -o yaml", "volumes: 10 of 10", 1)?;
    eventually("another class is refused", || {
        cluster.run(&format!(
            "echo '{}' | kubectl create --dry-run=server -n shop -f - 2>&1 | grep 'does not allow the class cairn'",
            only_claim("other", "")
        ))
    })?;
    cluster.shows(
        r"printf 'resource,price\nstored,1' >prices; kubectl cairn usage -n shop --by label:team --prices prices -o csv",
        "\"till\"",
        1,
    )?;
    cluster.apply("quota", &QUOTA.replace("default: 1Ti", "defualt: 1Ti"))?;
    cluster.shows("kubectl get storagequota -n shop -o json", "'defualt' has no effect", 1)?;
    cluster.typed("delete namespace shop")?;
    cluster.shows("kubectl cairn tenant list -o json", "1099511627776", 0)?;
    cluster.run("kubectl cairn bin empty --yes").map(drop)
}

fn placement(cluster: &Cluster) -> Result<()> {
    class(
        cluster,
        "zoned",
        "volumeBindingMode: WaitForFirstConsumer\nallowedTopologies: [{matchLabelExpressions: [{key: topology.kubernetes.io/zone, values: [z1, z2, z3]}]}]",
    )?;
    class(
        cluster,
        "single",
        "parameters: {replicas: '1', zones: z3, locality: follow}",
    )?;
    start(cluster, "zoned").and_then(|()| start(cluster, "single"))?;
    cluster.shows("kubectl cairn volume show default/zoned", "z1, z2, z3", 1)?;
    shell(cluster, "single", "true")?;
    let (volume, node): (String, &String) = (cluster.get("pvc/single", "{.spec.volumeName}")?, &cluster.nodes()[3]);
    cluster.await_fields(
        &format!("volumes.cairn.storage/{volume}"),
        "{.status.replicas[*].node} {.status.health}",
        &format!("{node} healthy"),
    )?;
    for _ in 0..10 {
        cluster.typed("delete pod single")?;
        start(cluster, "single")?;
        cluster.await_fields("pod/single", "{.spec.nodeName}", node)?;
    }
    println!("  10 of 10 restarted pods land on the only replica's node");
    cluster.delete("single").and_then(|()| cluster.delete("zoned"))
}

fn sleep(cluster: &Cluster) -> Result<()> {
    backups::add_target(cluster, "vault", &backups::serve(cluster)?)?;
    class(
        cluster,
        "sleepy",
        "parameters: {sleepTarget: vault, sleepAfter: 10s, csi.storage.k8s.io/fstype: btrfs}",
    )?;
    start(cluster, "sleepy")?;
    shell(
        cluster,
        "sleepy",
        "echo dream >/data/word; head -c 50000000 /dev/urandom >/data/more; grep 'btrfs.*compress=zstd' /proc/mounts",
    )?;
    cluster.typed("delete pod sleepy")?;
    cluster.await_fields(
        "pvc/sleepy",
        r"{.status.phase} {.metadata.annotations.cairn\.storage/asleep}",
        "Bound true",
    )?;
    cluster.shows("kubectl get pvc sleepy -o yaml", "cairn.storage/sleep-changed: ", 1)?;
    let begun: Instant = Instant::now();
    start(cluster, "sleepy").and_then(|()| holds(cluster, "sleepy", "dream"))?;
    println!("  a pod has read its sleeping volume after {:.1?}", begun.elapsed());
    cluster.shows("kubectl cairn volume show default/sleepy", "fully restored", 1)?;
    cluster.run("kubectl cairn volume set default/sleepy --sleep-after 0")?;
    cluster.typed("delete pod sleepy").map(drop)
}

fn driver_alerts(cluster: &Cluster) -> Result<()> {
    class(cluster, "unmountable", "mountOptions: [no-such-option]")?;
    alerts::fires_for(cluster, "CsiAttachFailing", || start(cluster, "unmountable"))?;
    cluster.delete("unmountable")?;
    alerts::fires_for(cluster, "CsiCreationSlow", || {
        // The replication network stalls while a volume is created.
        let cables =
            |state: &str| (0..NODES.into()).try_for_each(|index| replication_network::set_cable(cluster, index, state));
        cables("down")?;
        cluster.apply("slow", &of_class(&only_claim("slow", ""), "immediate"))?;
        std::thread::sleep(Duration::from_secs(13));
        cables("up")?;
        cluster.await_fields("pvc/slow", "{.status.phase}", "Bound")?;
        cluster.typed("delete pvc slow").map(drop)
    })?;
    alerts::fires_for(cluster, "CsiDriverDown", || cluster.scale("csi-controller", 0))
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    ensure!(cluster.nodes().len() == usize::from(NODES), "it needs {NODES} nodes");
    for (index, node) in cluster.nodes().iter().enumerate() {
        cluster.typed(&format!(
            "label --overwrite node {node} topology.kubernetes.io/zone=z{index}"
        ))?;
    }
    installation::set_up(cluster, &VALUES)?;
    class(cluster, "immediate", "")?;
    progress::during("quotas and usage", |_| quotas(cluster))?;
    progress::during("zones and locality", |_| placement(cluster))?;
    progress::during("a volume sleeps and wakes", |_| sleep(cluster))?;
    progress::during("a network for replication", |_| replication_network::prove(cluster))?;
    progress::during("the driver's alerts", |_| driver_alerts(cluster))
}

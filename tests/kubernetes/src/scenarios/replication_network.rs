//! Each node gets a second interface. The change to it is paused, rolled back and completed under a writer, and then a cable is pulled.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::backups::{holds, shell};
use super::installation::{NAMESPACE, await_ready};
use super::typing::eventually;
use crate::cluster::Cluster;

const CLUSTER: &str = "storagecluster/cairn";
const WRITER: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: writer
          image: busybox:stable
          command: [sh, -c, 'while date | dd of=/data/now conv=fsync; do sleep 0.2; done']
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: cairn, accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
";

/// In the network of the control plane, which has the switches.
fn at_switch(cluster: &Cluster, script: &str) -> Result<String> {
    Ok(cluster.tool(Path::new("sh"))?.args(["-ec", script]).ok()?.stdout)
}

pub(super) fn set_cable(cluster: &Cluster, index: usize, state: &str) -> Result<()> {
    at_switch(cluster, &format!("ip link set second{index} {state}")).map(drop)
}

pub(super) fn plug_in(cluster: &Cluster) -> Result<()> {
    at_switch(cluster, "ip link add second up type bridge")?;
    for (index, node) in cluster.nodes().iter().enumerate() {
        let pid = cluster.node_process(cluster.plan.node(node)?)?.id();
        at_switch(
            cluster,
            &format!("ip link add second{index} up master second type veth peer name eth1 netns {pid}"),
        )?;
        cluster.run_on(
            node,
            &format!("ip address add 10.93.0.1{index}/24 dev eth1; ip link set eth1 up"),
        )?;
    }
    Ok(())
}

/// By all nodes, through the first and the second interface.
fn sent_bytes(cluster: &Cluster) -> Result<[f64; 2]> {
    cluster.nodes().iter().try_fold([0.0; 2], |[first, second], node| {
        let table: String = cluster.run_on(node, "cat /proc/net/dev")?;
        let sent = |name: &str| {
            table
                .split_once(name)
                .and_then(|(_, rest)| rest.split_whitespace().nth(8)?.parse::<f64>().ok())
                .context("no such interface")
        };
        Ok([first + sent(" eth0:")?, second + sent(" eth1:")?])
    })
}

fn change_over(cluster: &Cluster) -> Result<()> {
    let engines_on_it = |count: usize| {
        cluster.shows(
            &format!("kubectl get pods -n {NAMESPACE} -l app.kubernetes.io/component=engine -o yaml"),
            "network = [\"10.93.0.",
            count,
        )
    };
    let condition = |field: &str, expected: &str| {
        cluster.await_fields(
            CLUSTER,
            &format!(r#"{{.status.conditions[?(@.type=="UpToDate")].{field}}}"#),
            expected,
        )
    };
    // Only the last node lacks it, and no engine is replaced.
    cluster.patch_spec(CLUSTER, r#"{"replicationNetwork": ["10.93.0.8/30", "10.93.0.12/32"]}"#)?;
    cluster.shows(
        &format!("kubectl get {CLUSTER} -o json | grep -om1 'keeps the old one.*10.93.0.8'"),
        "keeps the old one",
        1,
    )?;
    engines_on_it(0)?;
    cluster.patch_spec(
        CLUSTER,
        r#"{"replicationNetwork": ["10.93.0.0/24"], "pauseUpgradeAfter": 1}"#,
    )?;
    condition("reason", "UpgradePaused").and_then(|()| engines_on_it(1))?;
    cluster.patch_spec(CLUSTER, r#"{"replicationNetwork": null}"#)?;
    condition("status", "True").and_then(|()| engines_on_it(0))?;
    cluster.patch_spec(
        CLUSTER,
        r#"{"replicationNetwork": ["10.93.0.0/24"], "pauseUpgradeAfter": null}"#,
    )?;
    engines_on_it(cluster.nodes().len()).and_then(|()| await_ready(cluster))?;
    cluster.shows(&format!("kubectl get pods -n {NAMESPACE}"), "relay", 0)?;
    cluster.await_fields("pod/db-0", "{.status.containerStatuses[0].restartCount}", "0")
}

pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    plug_in(cluster)?;
    cluster.apply("db", WRITER)?;
    shell(cluster, "db-0", "echo kept >/data/word; sync")?;
    change_over(cluster)?;
    let before: [f64; 2] = sent_bytes(cluster)?;
    shell(
        cluster,
        "db-0",
        "for i in 1 2 3 4; do dd if=/dev/urandom of=/data/load bs=1M count=64 conv=fsync,notrunc; done",
    )?;
    let [first, second]: [f64; 2] = sent_bytes(cluster).map(|after| [after[0] - before[0], after[1] - before[1]])?;
    println!(
        "  the first interfaces sent {:.2}% of what the second did ({:.0} MB)",
        first * 100.0 / second,
        second / 1e6
    );
    ensure!(
        second > 512e6 && first < second / 100.0,
        "replication uses the first interfaces"
    );
    let (node, begun): (String, Instant) = (cluster.get("pod/db-0", "{.spec.nodeName}")?, Instant::now());
    let index: usize = cluster
        .nodes()
        .iter()
        .position(|own| *own == node)
        .context("no such node")?;
    set_cable(cluster, index, "down")?;
    eventually("the pod has moved", || {
        ensure!(cluster.get("pod/db-0", "{.spec.nodeName}")? != node, "it is on {node}");
        shell(cluster, "db-0", "dd if=/data/word of=/data/copy conv=fsync")
    })?;
    println!(
        "  without its node's second interface, a pod writes elsewhere after {:.1?}",
        begun.elapsed()
    );
    holds(cluster, "db-0", "kept")?;
    cluster.shows(
        "kubectl describe pvc data-db-0 | grep -om1 'Warning *VolumesDegraded'",
        "VolumesDegraded",
        1,
    )?;
    set_cable(cluster, index, "up")?;
    await_ready(cluster).and_then(|()| cluster.delete("db"))
}

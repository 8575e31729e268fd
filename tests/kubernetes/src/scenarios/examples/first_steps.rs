//! The quick start's installation, which then outlives Kubernetes' own state twice, and moves to whole disks.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use cairn_tests::Tool;
use cairn_tests::manual::example::Example;

use super::{Page, as_printed, await_shop, bind, has_orders, open_shop, unprinted};
use crate::cluster::faults::Fault;
use crate::cluster::{CONTROL_PROGRAMS, Cluster, DISK_MODEL};
use crate::scenarios::manifests::only_claim;
use crate::scenarios::typing::eventually;

pub(super) const PAGES: [Page; 5] = [
    ("start/getting-started.md", getting_started),
    ("operations/etcd-restore.md", etcd_restore),
    ("operations/uninstall.md", as_printed),
    ("operations/new-kubernetes.md", new_kubernetes),
    ("kubernetes/directories.md", directories),
];

/// The copy of etcd from before the installation. To Cairn, it is a new Kubernetes cluster on the same nodes.
const EMPTY: &str = "etcd-empty";

/// Replaces one directory of the cluster with a copy of another, while the control plane is stopped.
fn copy_while_stopped(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    let [from, to]: [PathBuf; 2] = [from, to].map(|name| cluster.plan.dir.join(name));
    CONTROL_PROGRAMS
        .iter()
        .rev()
        .try_for_each(|program| cluster.inflict(Fault::Stop, program))?;
    if to.exists() {
        fs::remove_dir_all(&to)?;
    }
    Tool::new("cp").arg("-a").arg(from).arg(to).ok()?;
    cluster.inflict_on_each(Fault::Start, &CONTROL_PROGRAMS)?;
    cluster.typed("get nodes").map(drop)
}

/// The nodes reboot, since their watches would wait for revisions that etcd no longer has.
fn restore(cluster: &Cluster, copy: &str) -> Result<()> {
    cluster.inflict_on_each(Fault::PowerOff, &cluster.nodes())?;
    copy_while_stopped(cluster, copy, "etcd")?;
    cluster.inflict_on_each(Fault::PowerOn, &cluster.nodes())
}

/// All nodes share this machine's filesystem, of which less than the default reserve may be free.
fn lower_reserve(page: &mut Example) {
    page.relocate("size=10Gi'", "size=10Gi,pools[0].spec.directory.reserve=1Gi'");
}

fn getting_started(page: &mut Example, cluster: &Cluster) -> Result<()> {
    lower_reserve(page);
    copy_while_stopped(cluster, "etcd", EMPTY)?;
    page.run_rest(cluster)
}

fn etcd_restore(page: &mut Example, cluster: &Cluster) -> Result<()> {
    open_shop(cluster)?;
    unprinted(cluster, "kubectl cairn bin empty --yes")?;
    copy_while_stopped(cluster, "etcd", "etcd-monday")?;
    cluster.apply("logs", &only_claim("logs", ""))?;
    cluster.await_fields("pv", "{.items[*].status.phase}", "Bound Bound")?;
    restore(cluster, "etcd-monday")?;
    eventually("the database has its volume again", || {
        cluster.typed("exec -n shop db-0 -- cat /data/orders")
    })?;
    await_shop(cluster)?;
    page.run_rest(cluster)
}

fn new_kubernetes(page: &mut Example, cluster: &Cluster) -> Result<()> {
    lower_reserve(page);
    restore(cluster, EMPTY)?;
    for node in cluster.nodes() {
        eventually("the node is on", || {
            cluster.run_on(&node, "rm -rf /var/lib/cairn/certificates")
        })?;
    }
    page.run_rest(cluster)?;
    let volume: String = cluster.run("kubectl cairn volume list | awk '/shop.data/ {printf $1}'")?;
    unprinted(cluster, "kubectl create namespace shop")?;
    bind(cluster, &volume, |both| both.replace("ext4", "xfs"))?;
    has_orders(cluster, "shop", &volume)
}

fn directories(page: &mut Example, cluster: &Cluster) -> Result<()> {
    // Otherwise the pool would claim the loop devices of other programs on this machine.
    page.relocate(
        r#""claim": true"#,
        &format!(r#""claim": true, "selector": {{"models": ["{DISK_MODEL}"]}}"#),
    );
    page.run_rest(cluster)
}

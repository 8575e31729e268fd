//! Starting a cluster: its packages and programs first, and what an earlier one left behind removed.

use anyhow::{Context, Result, bail};
use cairn_support::apt::{self, BUSYBOX, IPROUTE, NFTABLES, OPENSSL, RUNC, UTIL_LINUX};
use cairn_support::go::{self, Group, Origin};
use cairn_tests::Tool;

use super::{Cluster, ClusterSpec, folder, machine};

/// Gets everything that a cluster is made of, and starts it.
pub(crate) fn up(spec: &ClusterSpec) -> Result<Cluster> {
    up_from(Origin::Packages, spec)
}

/// [`up`], with a choice of where Kubernetes comes from.
pub(crate) fn up_from(origin: Origin, spec: &ClusterSpec) -> Result<Cluster> {
    apt::ensure(&[BUSYBOX, IPROUTE, NFTABLES, OPENSSL, RUNC, UTIL_LINUX])?;
    if spec.has_real_node {
        machine::system::fetch()?;
    }
    let programs = go::ensure_built(&[Group::Cluster], origin)?;
    print!("{}", Tool::new(programs.join("kubelet")).arg("--version").ok()?.stdout);
    if Cluster::open(&spec.dir).is_ok_and(|cluster| cluster.has_started()) {
        bail!(
            "a cluster runs in {}: end it with `cargo xtask kube down`",
            spec.dir.display()
        );
    }
    if folder::remove(&spec.dir)? {
        println!("removed what an earlier cluster had left behind");
    }
    Cluster::start(programs, spec).with_context(|| {
        let dir = spec.dir.display();
        format!(
            "the cluster did not start; its logs are in {dir}/logs and {dir}/node*/logs until `cargo xtask kube down`"
        )
    })
}

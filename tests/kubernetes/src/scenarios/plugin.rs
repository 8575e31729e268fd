//! `kubectl cairn`, as kubectl finds it in the path.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_support::{cargo, target_dir};
use cairn_tests::Tool;

use super::installation::NAMESPACE;
use crate::cluster::Cluster;

/// A `PATH` with the cluster's commands.
pub(crate) fn path(cluster: &Cluster) -> String {
    format!("{}:/usr/sbin:/usr/bin", cluster.commands().display())
}

/// A shell's command line, with the cluster's commands in the path.
pub(crate) fn shell(cluster: &Cluster, line: &str) -> Tool {
    Tool::new("sh")
        .args(["-ec", line])
        .env("PATH", path(cluster))
        .timeout(Duration::from_secs(900))
}

pub(crate) fn install_built(cluster: &Cluster) -> Result<()> {
    // Either was built for the image, unless the test was given one.
    let built = ["debug/cairn", "release/cairn"].map(|path| target_dir().join(path));
    let built = built
        .into_iter()
        .filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    let program: PathBuf = match built.max() {
        Some((_, newest)) => newest,
        None => cargo::build(&["cairn"])?.join("cairn"),
    };
    Ok(std::os::unix::fs::symlink(
        program,
        cluster.commands().join("kubectl-cairn"),
    )?)
}

/// A namespace that refuses privileged pods is found, and after the remedy that is printed all nodes pass.
pub(crate) fn preflight(cluster: &Cluster, image: &str) -> Result<()> {
    shell(
        cluster,
        &format!(
            "kubectl create namespace {NAMESPACE}
        kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=baseline
        kubectl wait --for=create -n {NAMESPACE} serviceaccount/default"
        ),
    )
    .ok()?;
    let line: String = format!("kubectl cairn preflight --image {image}");
    let refused = shell(cluster, &line).run()?;
    let remedy: Option<&str> = refused
        .stdout
        .lines()
        .find_map(|line| line.get(line.find("kubectl label")?..));
    ensure!(refused.code == Some(1) && remedy.is_some(), "{}", refused.text());
    let passed: String = shell(cluster, &format!("{}; {line}", remedy.unwrap_or_default()))
        .ok()?
        .stdout;
    let nodes: usize = cluster.nodes().len();
    ensure!(
        passed.matches(" Mbit/s").count() == 2 * nodes && passed.contains(&format!("with empty disks: {nodes}")),
        "{passed}"
    );
    Ok(())
}

/// The chart's own Job has passed on each node, and has seen the others.
pub(crate) fn preflight_job(cluster: &Cluster) -> Result<()> {
    let line: String = format!("kubectl logs -n {NAMESPACE} -l job-name=cairn-preflight --tail=-1");
    let (said, nodes): (String, usize) = (shell(cluster, &line).ok()?.stdout, cluster.nodes().len());
    ensure!(said.matches(" Mbit/s").count() == 2 * nodes, "{said}");
    // It would stay for an hour, to be read, and Helm uninstalls no hook.
    let delete: String = format!("kubectl delete job -n {NAMESPACE} cairn-preflight --cascade=foreground");
    shell(cluster, &delete).ok().map(drop)
}

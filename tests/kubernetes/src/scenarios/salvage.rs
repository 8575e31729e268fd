//! Two of three machines are destroyed while a pod writes, and the manual's commands bring its volume back.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::command::Ran;
use cairn_tests::manual::DISASTER_RECOVERY;
use cairn_tests::wait;
use serde_json::Value;

use super::faults::node_of;
use super::plugin::shell;
use super::recorders::{Recorders, uptime_ms};
use super::{keys, reinstallation};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

/// As many as a volume has replicas.
pub(crate) const NODES: u8 = 3;
const POD: &str = "recorder-0";
const EXPORT_PAGE: &str = include_str!("../../../../docs/operations/disk-export.md");

/// Runs the manual's commands for each PVC and these lost nodes.
fn salvage(cluster: &Cluster, lost: &[String]) -> Result<()> {
    let claims: String = cluster.get("pvc", "{.items[*].metadata.name}")?;
    let run = |line: &str| -> Result<String> { Ok(shell(cluster, &format!("kubectl {line}")).ok()?.stdout) };
    DISASTER_RECOVERY.follow("Salvage after a permanent quorum loss", |page| {
        run(&page.command("cluster salvage")?)?;
        let line: String = page.command("volume salvage data")?;
        for claim in claims.split(' ') {
            run(&line.replace("data", &format!("default/{claim}")))?;
        }
        page.replace("remove a", &format!("remove {}", lost[0]))?;
        page.replace("remove b", &format!("remove {}", lost[1]))?;
        page.run_rest(run).map(drop)
    })
}

/// Without any quorum, the manual's command gives a filesystem that has the pod's records.
fn export(cluster: &Cluster, node: &str) -> Result<()> {
    let directory: PathBuf = scratch_dir("export")?;
    let run = |line: &str| shell(cluster, &format!("cd {}; {line}", directory.display()));
    let disks: Value = serde_json::from_str(&run("kubectl cairn disk list -o json").ok()?.stdout)?;
    let mut disks = disks["disks"].as_array().into_iter().flatten();
    let path: Option<&str> = disks
        .find(|disk| disk["node"] == node)
        .and_then(|disk| disk["path"].as_str());
    let line: String = EXPORT_PAGE
        .lines()
        .find(|line| line.starts_with("kubectl cairn disk export"))
        .context("no such command")?
        .replace("node-b:/dev/sdb", &format!("{node}:{}", path.context("no such disk")?))
        .replace("shop/data", &format!("default/data-{POD}"));
    let refused: Ran = run(&line.replace("--stop-engine", "")).run()?;
    ensure!(
        refused.stderr.contains("is in use") && refused.code != Some(0),
        "{}",
        refused.text()
    );
    println!(
        "    {}",
        run(&format!("{line} 2>&1")).ok()?.stdout.trim().replace('\n', "\n    ")
    );
    let mount: &str = "mkdir m; unshare --mount sh -ec 'mount -o loop,nouuid data.img m; find m -type f -size +0'";
    ensure!(!run(mount).ok()?.stdout.is_empty(), "the image has no records");
    ensure!(
        !run("kubectl get pods --all-namespaces")
            .ok()?
            .stdout
            .contains("cairn-export")
    );
    wait::until("the disk serves again", Duration::from_secs(300), || {
        let told: Ran = run("kubectl cairn cluster salvage").run()?;
        ensure!(told.stderr.contains("are lost"), "{}", told.text());
        Ok(())
    })?;
    Ok(std::fs::remove_dir_all(&directory)?)
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let recorders: Recorders = Recorders::start(cluster)?;
    keys::prove_reboot(cluster, &recorders)?;
    reinstallation::prove(cluster, &recorders)?;
    let survivor: String = node_of(cluster, POD)?;
    let lost: Vec<String> = cluster.nodes().into_iter().filter(|node| *node != survivor).collect();
    cluster.inflict(Fault::PowerOff, &lost[0])?;
    // From here on the survivor is part of each quorum. Records that are heard now may have been written before.
    (0..3).try_for_each(|_| recorders.await_progress([POD]))?;
    cluster.inflict(Fault::PowerOff, &lost[1])?;
    export(cluster, &survivor)?;
    salvage(cluster, &lost)?;
    let (written, since_ms): (u64, u64) = (recorders.written(POD), uptime_ms()?);
    cluster.typed_words(&["delete", "pod", POD, "--wait=false"])?;
    recorders.await_start(POD, since_ms)?;
    let phase: String = cluster.get(&format!("pvc/data-{POD}"), "{.status.phase}")?;
    println!(
        "    {} of {written} records were lost, and the claim is {phase}",
        recorders.lost(POD)
    );
    ensure!(recorders.lost(POD) == 0 && phase == "Bound");
    Ok(())
}

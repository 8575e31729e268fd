//! A block of a PVC is lost. Its owner learns of it from the PVC's events and the dashboard, until the block is overwritten.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, ensure};
use cairn_tests::Tool;
use cairn_tests::command::Ran;
use serde_json::Value;

use super::plugin::{self, shell};
use super::typing::eventually;
use super::volumes::cairn;
use super::{backups, installation};
use crate::cluster::Cluster;

pub(crate) const NODES: u8 = 3;
const LINE: &str = "a block to rot.";
const BLOCK: usize = 4096;
/// A new disk takes its segments in ascending order.
const SEARCHED_BYTES: usize = 256 << 20;

/// Prints the volume's page.
const BROWSE: &str = r#"
kubectl -n cairn-system port-forward deployment/cairn-dashboard 7480 >/dev/null & forward=$!
jar=$(mktemp)
trap 'rm "$jar"; kill $forward' EXIT
get() { curl -sSfL --noproxy '*' --cookie "$jar" --cookie-jar "$jar" --retry 30 --retry-connrefused --retry-delay 1 "$@"; }
link=$(kubectl -n cairn-system logs deployment/cairn-dashboard --tail=1 | grep -o 'http[^ ]*')
home=$(get "$link" --output /dev/null --write-out '%{url_effective}')
get "${home}volume?name=$VOLUME"
"#;

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    installation::set_up(cluster, &["preflight.enabled=false", "dashboard.enabled=true"])?;
    cluster.apply("rotting", include_str!("lost_blocks.yaml"))?;
    cluster.await_fields("pod/rotting", "{.status.phase}", "Running")?;
    let write: String =
        format!("yes '{LINE}' | head -c {BLOCK} | dd of=/dev/disk bs={BLOCK} seek=5 iflag=fullblock conv=fsync");
    cluster.exec("rotting", &write)?;

    let volume: String = cluster.get("pvc/rotting", "{.spec.volumeName}")?;
    let shown: Value = cairn(cluster, &format!("volume show {volume}"))?;
    let field = |name: &str| shown["replicas"][0][name].as_str().context("it has no replica");
    eventually("the block is on the disk", || corrupt(cluster, field("node")?))?;
    let scrub: String = format!("kubectl cairn disk scrub {} --rate 1GiB --wait", field("disk_id")?);
    let scrubbed: Ran = shell(cluster, &scrub).run()?;
    ensure!(scrubbed.code == Some(1), "{}", scrubbed.text());

    await_event(cluster, "BlocksLost")?;
    eventually("the dashboard lists the range", || {
        let browser: Tool = cluster.tool("/bin/sh".as_ref())?.args(["-ec", BROWSE]);
        let page: String = browser
            .env("PATH", plugin::path(cluster))
            .env("VOLUME", &volume)
            .ok()?
            .stdout;
        ensure!(page.contains("Lost blocks") && page.contains(">20480<"), "{page}");
        Ok(())
    })?;

    cluster.exec("rotting", &write)?;
    let reason: &str = r#"{.items[0].status.conditions[?(@.type=="Healthy")].reason}"#;
    let line: String = format!("get volumes.cairn.storage -A -o jsonpath={reason}");
    cluster.await_output("the loss has ended", &line, "Healthy")?;
    diagnose_objects(cluster)
}

/// The engines cannot see these problems.
fn diagnose_objects(cluster: &Cluster) -> Result<()> {
    let await_problems = |times: usize| {
        let mut ids = ["BackupWorkerDown:", "BackupTargetNotReady:"].into_iter();
        ids.try_for_each(|id| cluster.shows("kubectl cairn status 2>&1 || true", id, times))
    };
    cluster.scale("backup", 0)?;
    cluster.apply(
        "target",
        &backups::target("typo", "http://127.0.0.1:9/typo").to_string(),
    )?;
    await_problems(1)?;
    cluster.scale("backup", 1)?;
    cluster.delete("target")?;
    await_problems(0)
}

fn await_event(cluster: &Cluster, reason: &str) -> Result<()> {
    let selector: String = format!("involvedObject.kind=PersistentVolumeClaim,reason={reason}");
    let events: String = eventually(&format!("the PVC has the event {reason}"), || {
        let events: String = cluster.typed_words(&["get", "events", "--field-selector", &selector])?;
        ensure!(events.contains("rotting"), "{events}");
        Ok(events)
    })?;
    println!("    {}", events.trim().replace('\n', "\n    "));
    Ok(())
}

/// Changes every copy of the block on a node's disk.
fn corrupt(cluster: &Cluster, node: &str) -> Result<()> {
    let device: String = format!("/dev/{}", cluster.plan.node(node)?.disks[0].device);
    let disk: File = File::options().read(true).write(true).open(device)?;
    // The engine writes past the page cache.
    nix::fcntl::posix_fadvise(&disk, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let mut bytes: Vec<u8> = vec![0; SEARCHED_BYTES];
    disk.read_exact_at(&mut bytes, 0)?;
    let content: String = format!("{LINE}\n").repeat(BLOCK / (LINE.len() + 1));
    let blocks = (0..).step_by(BLOCK).zip(bytes.as_chunks::<BLOCK>().0);
    let places: Vec<u64> = blocks
        .filter(|own| own.1 == content.as_bytes())
        .map(|own| own.0)
        .collect();
    ensure!(!places.is_empty(), "it is not there");
    places
        .into_iter()
        .try_for_each(|at| disk.write_all_at(&[1; BLOCK], at))?;
    Ok(disk.sync_all()?)
}

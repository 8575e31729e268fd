//! Snapshots and group snapshots of PVCs, restored and cloned into new PVCs.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::manifests::{claim, claims, restored};
use crate::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(620);

const SNAPSHOTS: &str = "apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: monday}
spec: {volumeSnapshotClassName: cairn, source: {persistentVolumeClaimName: original}}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata: {name: together}
spec: {volumeGroupSnapshotClassName: cairn, source: {selector: {matchLabels: {group: both}}}}
";

/// Makes them, looks at what is in them, and removes everything.
pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let apply = |file: &str, text: &str| -> Result<()> {
        let manifest = cluster.commands().join(file);
        fs::write(&manifest, text)?;
        cluster.kubectl().args(["apply", "-f"]).arg(&manifest).ok()?;
        Ok(())
    };
    let wait_for = |what: &[&str]| -> Result<()> {
        let wait = cluster.kubectl().arg("wait").args(what).arg("--timeout=600s");
        wait.timeout(TIMEOUT).ok()?;
        Ok(())
    };
    let shell = |pod: &str, words: &str| -> Result<String> {
        let ran = cluster.kubectl().args(["exec", pod, "--", "sh", "-c", words]).ok()?;
        Ok(ran.stdout.trim().to_owned())
    };
    apply("original.yaml", &claims(["original", "second"]))?;
    cluster.ask("label pvc/original pvc/second group=both")?;
    wait_for(&["pod/original", "pod/second", "--for=condition=Ready"])?;
    shell("original", "echo before > /data/word && sync")?;
    apply("snapshots.yaml", SNAPSHOTS)?;
    let made = [
        "volumesnapshot/monday",
        "volumegroupsnapshot/together",
        "--for=jsonpath={.status.readyToUse}=true",
    ];
    wait_for(&made)?;
    shell("original", "echo after > /data/word && sync")?;

    let original: &str = "  dataSource: {kind: PersistentVolumeClaim, name: original}";
    let copies = [restored("restored", "monday"), claim("cloned", original)];
    apply("copies.yaml", &copies.join("---\n"))?;
    wait_for(&["pod/restored", "pod/cloned", "--for=condition=Ready"])?;
    let found = (shell("restored", "cat /data/word")?, shell("cloned", "cat /data/word")?);
    ensure!(
        found == ("before".to_owned(), "after".to_owned()),
        "the copies hold {found:?}"
    );

    super::changed_blocks::prove(cluster)?;

    // A volume whose snapshots are there still goes when they do.
    for file in ["copies.yaml", "original.yaml", "snapshots.yaml"] {
        let delete = ["delete", "--wait=false", "--grace-period=1", "-f"];
        cluster.kubectl().args(delete).arg(cluster.commands().join(file)).ok()?;
    }
    let left: &str = "get persistentvolumes,volumesnapshotcontents,volumegroupsnapshotcontents -o name";
    cluster.await_answer("all volumes and snapshots are gone", TIMEOUT, left, "")
}

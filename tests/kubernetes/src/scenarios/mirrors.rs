//! A volume's lifecycle as its `Volume` shows it: filled, expanded, trimmed, moved to another pool, and orphaned.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::recorders::SINGLE;
use super::typing::eventually;
use super::volumes::cairn;
use crate::cluster::Cluster;

/// The pool that it moves to, and the attributes class that says so.
pub(crate) const POOL: &str = "cold";
const CLAIM: &str = "pvc/data-single-0";

fn volume(cluster: &Cluster) -> Result<String> {
    cluster.get(CLAIM, "{.spec.volumeName}")
}

fn shell(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.kubectl().args(["exec", SINGLE, "--", "sh", "-c", words]).ok()?;
    Ok(())
}

fn allocated_bytes(cluster: &Cluster) -> Result<u64> {
    let shown: Value = cairn(cluster, &format!("volume show {}", volume(cluster)?))?;
    shown["allocated_bytes"].as_u64().context("it has no leader")
}

/// Makes its filesystem nearly full, and deletes a file. Returns what the volume took of the pool with that file.
pub(crate) fn fill(cluster: &Cluster) -> Result<u64> {
    // Far more than the recorder adds to the filesystem's journal until somebody looks.
    shell(
        cluster,
        "dd if=/dev/urandom of=/data/deleted bs=1M count=32 conv=fsync && fallocate -l 195M /data/first",
    )?;
    let before: u64 = eventually("its space is known", || allocated_bytes(cluster))?;
    shell(cluster, "rm /data/deleted && sync")?;
    Ok(before)
}

/// After [`fill`] it grows to its class's limit, and what was deleted goes back to the pool.
pub(crate) fn await_growth(cluster: &Cluster, before: u64) -> Result<()> {
    cluster.await_fields(CLAIM, "{.spec.resources.requests.storage}", "512Mi")?;
    eventually("the filesystem is larger", || {
        shell(cluster, "test $(($(stat -f -c '%b * %S' /data) >> 20)) -gt 400")
    })?;
    eventually("the deleted file's space is back", || {
        let now: u64 = allocated_bytes(cluster)?;
        ensure!(now + (4 << 20) < before, "{before} bytes became {now}");
        Ok(())
    })
}

/// An attributes class moves it to [`POOL`], whose only disk is on `node`; its mirror's spec limits it.
pub(crate) fn move_to(cluster: &Cluster, node: &str) -> Result<()> {
    let class: Value = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "VolumeAttributesClass",
        "metadata": {"name": POOL},
        "driverName": "csi.cairn.storage",
        "parameters": {"pool": POOL},
    });
    cluster.apply("attributes", &class.to_string())?;
    cluster.patch_spec(CLAIM, &json!({"volumeAttributesClassName": POOL}).to_string())?;
    let mirror = format!("volumes.cairn.storage/{}", volume(cluster)?);
    cluster.patch_spec(&mirror, r#"{"iops":5000}"#)?;
    let path: &str = "{.status.pool} {.status.replicas[*].node} {.status.iops} {.status.orphanedSince}{.status.health}";
    cluster.await_fields(&mirror, path, &format!("{POOL} {node} 5000 healthy"))
}

/// Everything that Kubernetes has of it is deleted, and it is still there, as an orphan.
pub(crate) fn orphan(cluster: &Cluster) -> Result<()> {
    let name: String = volume(cluster)?;
    let mirror = format!("volumes.cairn.storage/{name}");
    let objects: String = format!("statefulset/single {CLAIM} pv/{name} {mirror}");
    cluster.typed(&format!("delete --ignore-not-found {objects}"))?;
    eventually("its mirror is back, and calls it an orphan", || {
        ensure!(
            !cluster.get(&mirror, "{.status.orphanedSince}")?.is_empty(),
            "it does not"
        );
        Ok(())
    })?;
    cluster.await_fields(
        &mirror,
        "{.status.claim} {.status.health}",
        "default/data-single-0 healthy",
    )?;
    let orphans: Value = eventually("orphans are listed", || cairn(cluster, "volume list --orphaned"))?;
    ensure!(
        orphans["volumes"][0]["name"] == name && orphans["volumes"][1].is_null(),
        "the orphans are {orphans}"
    );
    Ok(())
}

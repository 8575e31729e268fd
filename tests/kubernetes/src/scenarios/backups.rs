//! Backups as the manual has them: one manifest to a verified backup, a VolumeSnapshot that is one, and the way back with bucket and recovery key.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::s3;
use serde_json::{Map, Value, json};

use super::installation::NAMESPACE;
use super::manifests::{claims, pod, restored};
use super::typing::eventually;
use super::{restores, volumes};
use crate::cluster::{Cluster, READY_REASON};

const TARGETS: &str = "secret/cairn-backup-targets";

const SCHEDULE: &str = "apiVersion: cairn.storage/v1alpha1
kind: BackupSchedule
metadata: {name: yearly}
spec: {schedule: '@yearly', target: s3, together: true, keep: {daily: 30}}
";

const SNAPSHOT: &str = "apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: cairn-backup}
driver: csi.cairn.storage
deletionPolicy: Delete
parameters: {target: s3}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: offsite}
spec: {volumeSnapshotClassName: cairn-backup, source: {persistentVolumeClaimName: tables}}
";

const CLAIMS: [&str; 2] = ["tables", "log"];

pub(super) fn shell(cluster: &Cluster, pod: &str, script: &str) -> Result<String> {
    cluster.await_fields(&format!("pod/{pod}"), "{.status.phase}", "Running")?;
    cluster.exec(pod, script)
}

pub(super) fn holds(cluster: &Cluster, pod: &str, word: &str) -> Result<()> {
    let found: String = shell(cluster, pod, "cat /data/word")?;
    ensure!(found == word, "{pod} holds '{found}', not '{word}'");
    Ok(())
}

/// Starts an S3 server in a pod, and returns the URL of its bucket.
pub(super) fn serve(cluster: &Cluster) -> Result<String> {
    let program: PathBuf = cluster.commands().join("versitygw");
    fs::copy(s3::program()?, &program)?;
    let script: String = format!(
        "mkdir -p /data/bucket && exec /server --access {} --secret {} posix /data",
        s3::KEY_ID,
        s3::SECRET
    );
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s3"}, "spec": {
        "containers": [{
            "name": "s3",
            "image": "busybox:stable",
            "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "server", "mountPath": "/server"}, {"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "server", "hostPath": {"path": program}}, {"name": "data", "emptyDir": {}}],
    }});
    cluster.apply("s3", &pod.to_string())?;
    cluster.await_fields("pod/s3", "{.status.phase}", "Running")?;
    Ok(format!(
        "http://{}:7070/bucket",
        cluster.get("pod/s3", "{.status.podIP}")?
    ))
}

/// The backup worker has a series that matches `name` and is not 0. It is read from the pod of [`serve`].
pub(super) fn has_metric(cluster: &Cluster, name: &str) -> Result<()> {
    let address: String = cluster.get_component("backup", "{.items[0].status.podIP}")?;
    let script: String = format!("wget -qO- http://{address}:7413/metrics | grep '{name}.*[}}] [1-9]'");
    shell(cluster, "s3", &script).map(drop)
}

/// In base64.
pub(super) fn recovery_key(cluster: &Cluster) -> Result<String> {
    let line: String = format!("get secret cairn-backup -n {NAMESPACE} -o jsonpath={{.data.recoveryKey}}");
    cluster.typed(&line)
}

/// Without a recovery key.
pub(super) fn add_target(cluster: &Cluster, name: &str, url: &str) -> Result<()> {
    apply_target(cluster, name, url)?;
    cluster.await_fields(&format!("backuptarget/{name}"), READY_REASON, "Open")
}

fn apply_target(cluster: &Cluster, name: &str, url: &str) -> Result<()> {
    let secret: Value = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "cairn-backup", "namespace": NAMESPACE},
        "stringData": {"AWS_ACCESS_KEY_ID": s3::KEY_ID, "AWS_SECRET_ACCESS_KEY": s3::SECRET},
        "data": {"recoveryKey": ""},
    });
    cluster.apply("target", &format!("{secret}\n{}", target(name, url)))
}

pub(super) fn target(name: &str, url: &str) -> Value {
    json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "BackupTarget", "metadata": {"name": name}, "spec": {"url": url}})
}

/// Waits until Kubernetes has no volume, and the engines keep no snapshot of one.
fn await_nothing(cluster: &Cluster) -> Result<()> {
    eventually("all volumes and snapshots are gone", || {
        let left: String = cluster.typed("get persistentvolumes,volumesnapshotcontents -o name")?;
        let snapshots: Value = volumes::cairn(cluster, "snapshot list")?;
        ensure!(
            left.is_empty() && snapshots["snapshots"] == json!([]),
            "there are {left} and {snapshots}"
        );
        Ok(())
    })
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    cluster.apply("database", &claims(CLAIMS))?;
    let url: String = serve(cluster)?;
    for name in CLAIMS {
        shell(cluster, name, &format!("echo {name} > /data/word && sync"))?;
    }
    cluster.apply("schedule", SCHEDULE)?;
    add_target(cluster, "s3", &url)?;
    // A kubelet brings the new content of a Secret at once when its pod changes.
    cluster.typed(&format!(
        "annotate pods -n {NAMESPACE} -l app.kubernetes.io/component=csi-controller targets=new"
    ))?;
    cluster.await_fields("backupschedule/yearly", READY_REASON, "Scheduled")?;
    let verified: String = cluster.get("backups.cairn.storage", "{.items[*].spec.verified}")?;
    ensure!(
        verified.split_whitespace().count() == CLAIMS.len(),
        "backups were verified at '{verified}'"
    );

    shell(cluster, "tables", "echo later > /data/word && sync")?;
    cluster.apply("offsite", SNAPSHOT)?;
    cluster.await_fields("volumesnapshot/offsite", "{.status.readyToUse}", "true")?;
    has_metric(cluster, "last_verified")?;
    restores::import(cluster, "s3", &cluster.get("pvc/log", "{.spec.volumeName}")?)?;
    cluster.delete("schedule")?;
    cluster.delete("database")?;
    let copies: [String; 2] = ["offsite", "rescue"].map(|name| restored(name, name));
    cluster.apply("copies", &copies.join("---\n"))?;
    holds(cluster, "offsite", "later")?;
    holds(cluster, "rescue", "log")?;
    cluster.delete("copies")?;
    cluster.delete("rescue")?;
    cluster.typed("delete volumesnapshot offsite --wait=false")?;
    await_nothing(cluster)?;

    come_back(cluster, &url)?;
    outlive_the_recovery_key(cluster, &url)?;
    point_at_an_empty_place(cluster, &url)?;
    ["database", "offsite", "target", "s3"]
        .iter()
        .try_for_each(|manifest| cluster.delete(manifest))?;
    await_nothing(cluster)
}

/// Deletes the target with its Secret, and returns the entries that the backup pod then keeps.
fn delete_target(cluster: &Cluster) -> Result<Vec<String>> {
    cluster.delete("target")?;
    cluster.typed(&format!("delete secret cairn-backup -n {NAMESPACE} --ignore-not-found"))?;
    eventually("the target's key is retired", || {
        let entries: String = cluster.typed(&format!("get {TARGETS} -n {NAMESPACE} -o jsonpath={{.data}}"))?;
        let entries: Map<String, Value> = serde_json::from_str(&entries)?;
        ensure!(entries.keys().all(|name| name.starts_with("retired-")), "it is in use");
        Ok(entries.into_iter().map(|(name, _)| name).collect())
    })
}

/// A target is deleted although nobody has its recovery key, and created again.
fn outlive_the_recovery_key(cluster: &Cluster, url: &str) -> Result<()> {
    // As if the engines had not answered when the target was deleted.
    let left: String = format!("snapshots-of-{}", delete_target(cluster)?.remove(0));
    let patch: Value = json!({"data": {&left: ""}});
    cluster.typed(&format!("patch {TARGETS} -n {NAMESPACE} --type=merge --patch {patch}"))?;
    eventually("the deletion of its snapshots is tried again", || {
        let entries: String = cluster.typed(&format!("get {TARGETS} -n {NAMESPACE} -o jsonpath={{.data}}"))?;
        ensure!(!entries.contains(&left), "{left} is still there");
        Ok(())
    })?;
    apply_target(cluster, "again", url)?;
    cluster.await_fields("backuptarget/again", READY_REASON, "RecoveryKeyLost")?;
    cluster.await_fields("backuptarget/again", "{.status.backups}", "2")
}

/// The edit starts no repository until it is confirmed.
fn point_at_an_empty_place(cluster: &Cluster, url: &str) -> Result<()> {
    let (target, empty): (&str, String) = ("backuptarget/again", format!("{url}/empty"));
    let patch: Value = json!({"spec": {"url": empty}});
    cluster.typed(&format!("patch {target} --type=merge --patch {patch}"))?;
    cluster.await_fields(target, READY_REASON, "Unusable")?;
    cluster.typed(&format!("annotate {target} cairn.storage/new-repository={empty}"))?;
    cluster.await_fields(target, READY_REASON, "Open")
}

/// All that is left is the bucket and the recovery key.
fn come_back(cluster: &Cluster, url: &str) -> Result<()> {
    let key: String = recovery_key(cluster)?;
    for entry in delete_target(cluster)? {
        let patch: Value = json!({"data": {entry: null}});
        cluster.typed(&format!("patch {TARGETS} -n {NAMESPACE} --patch {patch}"))?;
    }
    restores::all_claims(cluster, &target("vault", url).to_string(), &key)?;
    cluster.await_fields("backuptarget/vault", "{.status.backups}", "2")?;
    for name in CLAIMS {
        cluster.apply("pod", &pod(name))?;
    }
    CLAIMS.iter().try_for_each(|name| holds(cluster, name, name))
}

//! A `VolumeCopy` fails over and back. The other cluster is one engine in a pod. Meanwhile this cluster loses the PVC and its volume.

use anyhow::{Result, ensure};
use cairn_release::image;
use cairn_tests::s3;
use serde_json::{Value, json};

use super::backups::{has_metric, holds, shell};
use super::installation::NAMESPACE;
use super::manifests::pod;
use super::typing::eventually;
use crate::cluster::Cluster;

const COPY: &str = "apiVersion: cairn.storage/v1alpha1
kind: VolumeCopy
metadata: {name: db}
spec: {target: vault, initialRole: Primary, claims: {matchLabels: {app: db}}, interval: 5s, replicas: 3}
";

fn remote(cluster: &Cluster, words: &str) -> Result<String> {
    cluster.typed(&format!("exec -n {NAMESPACE} remote -- cairn {words}"))
}

fn start_remote(cluster: &Cluster, url: &str) -> Result<()> {
    let variables: [Value; 3] = [
        ("HOME", "/state"),
        ("AWS_ACCESS_KEY_ID", s3::KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", s3::SECRET),
    ]
    .map(|(name, value)| json!({"name": name, "value": value}));
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "remote", "namespace": NAMESPACE}, "spec": {
        "enableServiceLinks": false,
        "containers": [{
            "name": "cairn", "image": image::NAME, "env": variables,
            "securityContext": {"privileged": true, "runAsUser": 0},
            "command": ["cairn", "dev", "--dir", "/state/cluster", "--engines", "1"],
            "volumeMounts": [{"name": "state", "mountPath": "/state"}, {"name": "key", "mountPath": "/key"}],
        }],
        "volumes": [{"name": "state", "emptyDir": {}}, {"name": "key", "secret": {"secretName": "cairn-backup"}}],
    }});
    cluster.apply("remote", &pod.to_string())?;
    eventually("the other cluster runs", || remote(cluster, "volume list"))?;
    remote(
        cluster,
        &format!("backup target add vault s3 {url} --recovery-key-file /key/recoveryKey"),
    )
    .map(drop)
}

pub(super) fn prove(cluster: &Cluster, url: &str) -> Result<()> {
    cluster.apply("copy", COPY)?;
    start_remote(cluster, url)?;
    eventually("the copy is ready", || {
        remote(cluster, "copy run vault/default.db --once --replicas 1")?;
        cluster.run("sleep 2; kubectl get volumecopy db -o wide | tee /dev/stderr | grep 'Primary.*Replicating'")
    })?;
    shell(cluster, "tables", "echo last >/data/word")?;
    ensure!(
        cluster.run("kubectl cairn copy demote vault/default.db").is_err(),
        "a pod uses it"
    );
    cluster.typed("delete pod tables --grace-period=1")?;
    eventually("it is demoted", || {
        cluster.run("kubectl cairn copy demote vault/default.db")
    })?;
    remote(cluster, "copy promote vault/default.db")?;

    let volume: String = cluster.get("pvc/tables", "{.spec.volumeName}")?;
    cluster.typed("delete volumesnapshots --all")?;
    cluster.typed("delete pvc tables")?;
    cluster.run(&format!(
        "kubectl cairn volume delete {volume} --force --snapshots --now"
    ))?;
    cluster.await_fields(
        "persistentvolumes",
        &format!("{{.items[?(@.metadata.name==\"{volume}\")].kind}}"),
        "",
    )?;
    // A demotion is refused until a round has given this cluster the volume again.
    remote(cluster, "copy run vault/default.db --once")?;
    eventually("the other cluster is demoted", || {
        remote(cluster, "copy demote vault/default.db")
    })?;
    cluster.shows("kubectl get pvc -l app=db", "Bound", 1)?;
    cluster.apply("pod", &pod("tables"))?;
    eventually("the pod waits", || {
        cluster.run("kubectl describe pod tables | grep -E 'standby|its copy'")
    })?;
    println!("{}", cluster.run("kubectl cairn copy promote vault/default.db")?);
    holds(cluster, "tables", "last")?;
    has_metric(cluster, "cairn_copy_standby")?;
    cluster.delete("copy")?;
    cluster.run("kubectl cairn copy delete vault/default.db")?;
    cluster.delete("remote")
}

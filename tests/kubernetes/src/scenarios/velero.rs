//! Velero's own program backs a namespace up with the manual's VolumeSnapshotClass, restores it after its deletion, and deletes the backup.
//!
//! There is no registry, so Velero's server and its plug-in for S3 are mounted into a pod of busybox.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::{go, progress, root};
use cairn_tests::s3;
use serde_json::{Value, json};

use super::backups::{add_target, serve};
use super::installation::{self, NAMESPACE};
use super::typing::eventually;
use crate::cluster::Cluster;

pub(crate) const NODES: u8 = 3;
const MANUAL: &str = "docs/kubernetes/backup-tools.md";
const TIMEOUT: Duration = Duration::from_secs(900);
/// Replaces the data of both volumes.
const WRITE: &str =
    "for to in /data/orders /dev/disk; do dd if=/dev/urandom of=$to bs=1M count=16 conv=fsync || exit; done; sync";
const DIGESTS: &str = "sha256sum /data/orders /dev/disk";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let programs: PathBuf = go::velero()?;
    progress::during("helm install", |_| installation::install(cluster, &[]))?;
    progress::during("a target, the manual's class, and Velero", |_| {
        let bucket: String = serve(cluster)?;
        add_target(cluster, "vault", &format!("{bucket}/cairn"))?;
        cluster.apply("backup-class", &class_of_manual()?)?;
        install(cluster, &programs, &bucket)
    })?;
    let result: Result<()> = back_up_and_restore(cluster);
    if result.is_err() {
        let log = cluster
            .kubectl()
            .args(["logs", "-n", "velero", "deployment/velero"])
            .run()?
            .text();
        let complaints = log.lines().filter(|line| !line.contains("level=info"));
        complaints.for_each(|line| println!("{line}"));
    }
    result
}

fn back_up_and_restore(cluster: &Cluster) -> Result<()> {
    cluster.apply("shop", include_str!("velero.yaml"))?;
    in_shop(cluster, WRITE)?;
    let saved: String = in_shop(cluster, DIGESTS)?;
    progress::during("velero backup create", |_| {
        velero(cluster, "backup create first --include-namespaces shop --wait")?;
        has_completed(cluster, "backups.velero.io/first")?;
        let count: usize = count_backups(cluster)?;
        ensure!(count == 2, "the target has {count} backups of two volumes");
        Ok(())
    })?;
    progress::during("the data overwritten, and the namespace deleted", |_| {
        in_shop(cluster, WRITE)?;
        cluster.typed("delete namespace shop --ignore-not-found --wait=false")?;
        eventually("nothing of it is left", || {
            let left: String = cluster.typed("get persistentvolumes,volumesnapshotcontents -o name")?
                + &cluster.typed("get namespace shop --ignore-not-found -o name")?;
            ensure!(left.is_empty(), "there is {left}");
            Ok(())
        })
    })?;
    progress::during("velero restore create, and the data compared", |_| {
        velero(cluster, "restore create back --from-backup first --wait")?;
        has_completed(cluster, "restores.velero.io/back")?;
        holds(cluster, &saved)
    })?;
    progress::during("velero backup delete", |_| {
        velero(cluster, "backup delete first --confirm")?;
        eventually("the target has no backup", || {
            let count: usize = count_backups(cluster)?;
            ensure!(count == 0, "it has {count}");
            Ok(())
        })?;
        // A new pod has nothing in its page cache.
        cluster.typed("delete pods -n shop --all")?;
        holds(cluster, &saved)
    })
}

fn class_of_manual() -> Result<String> {
    let manual: String = fs::read_to_string(root().join(MANUAL))?;
    let block = manual
        .split_once("```yaml\n")
        .and_then(|(_, rest)| rest.split_once("```"));
    Ok(block.with_context(|| format!("{MANUAL} shows no class"))?.0.to_owned())
}

fn home(cluster: &Cluster) -> PathBuf {
    cluster.commands().join("velero")
}

fn velero(cluster: &Cluster, line: &str) -> Result<()> {
    let home: PathBuf = home(cluster);
    let program = cluster.tool(&home.join("velero"))?.env("HOME", &home);
    program.args(line.split(' ')).timeout(TIMEOUT).ok().map(drop)
}

fn install(cluster: &Cluster, programs: &Path, bucket: &str) -> Result<()> {
    let home: PathBuf = home(cluster);
    fs::create_dir_all(home.join("plugins"))?;
    fs::copy(programs.join("velero"), home.join("velero"))?;
    fs::copy(
        programs.join("velero-plugin-for-aws"),
        home.join("plugins/velero-plugin-for-aws"),
    )?;
    velero(cluster, "install --crds-only")?;
    let (url, name): (&str, &str) = bucket.rsplit_once('/').context("the URL names no bucket")?;
    let own: Value = json!({"name": "velero", "namespace": "velero"});
    let variables: [Value; 5] = [
        ("VELERO_NAMESPACE", "velero"),
        ("VELERO_SCRATCH_DIR", "/tmp"),
        ("AWS_ACCESS_KEY_ID", s3::KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", s3::SECRET),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ]
    .map(|(name, value)| json!({"name": name, "value": value}));
    let objects: [Value; 5] = [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "velero"}}),
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": own}),
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "velero"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": "velero", "namespace": "velero"}],
        }),
        json!({"apiVersion": "velero.io/v1", "kind": "BackupStorageLocation", "metadata": own, "spec": {
            "provider": "aws", "default": true, "objectStorage": {"bucket": name, "prefix": "velero"},
            "config": {"region": "us-east-1", "s3Url": url, "s3ForcePathStyle": "true"},
        }}),
        // A restore looks for the Deployment of this name.
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": own, "spec": {
            "selector": {"matchLabels": {"app": "velero"}},
            "template": {"metadata": {"labels": {"app": "velero"}}, "spec": {
                "serviceAccountName": "velero",
                "containers": [{
                    "name": "velero", "image": "busybox:stable", "env": variables,
                    "command": ["/programs/velero", "server", "--features=EnableCSI", "--plugin-dir=/programs/plugins"],
                    "volumeMounts": [{"name": "programs", "mountPath": "/programs"}],
                }],
                "volumes": [{"name": "programs", "hostPath": {"path": home}}],
            }},
        }}),
    ];
    cluster.apply("velero", &objects.map(|object| object.to_string()).join("\n"))?;
    let available: &str = "--for=jsonpath={.status.phase}=Available";
    cluster
        .typed(&format!("wait -n velero backupstoragelocation/velero {available}"))
        .map(drop)
}

/// `--wait` ends with status 0 whatever the outcome.
fn has_completed(cluster: &Cluster, object: &str) -> Result<()> {
    let status: String = cluster.typed(&format!("get -n velero {object} -o jsonpath={{.status}}"))?;
    let status: Value = serde_json::from_str(&status)?;
    ensure!(status["phase"] == "Completed", "{object} has the status {status}");
    Ok(())
}

fn count_backups(cluster: &Cluster) -> Result<usize> {
    let list: String = format!("exec -n {NAMESPACE} deployment/cairn-backup -- cairn backup list vault -o json");
    let listed: Value = serde_json::from_str(&cluster.typed(&list)?)?;
    Ok(listed["backups"]
        .as_array()
        .with_context(|| format!("no backups in {listed}"))?
        .len())
}

fn in_shop(cluster: &Cluster, script: &str) -> Result<String> {
    cluster.typed("rollout status -n shop deployment/shop --timeout=30s")?;
    cluster.typed_words(&["exec", "-n", "shop", "deployment/shop", "--", "sh", "-c", script])
}

fn holds(cluster: &Cluster, saved: &str) -> Result<()> {
    let found: String = in_shop(cluster, DIGESTS)?;
    ensure!(
        found == saved,
        "the backup had\n{saved}\nand the restored volumes have\n{found}"
    );
    Ok(())
}

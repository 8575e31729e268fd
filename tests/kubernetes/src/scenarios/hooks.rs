//! A pod's hooks run around scheduled snapshots and backups, also when they fail or the operator is killed between them.
//!
//! It leaves the pods and PVCs `tables` and `log`, and a backup and snapshots of `tables` that hold the word "quiet".

use anyhow::Result;

use super::backups::{holds, shell};
use super::installation::NAMESPACE;
use super::manifests::claims;
use super::typing::eventually;
use crate::cluster::Cluster;

const SCHEDULES: &str = "apiVersion: cairn.storage/v1alpha1
kind: SnapshotSchedule
metadata: {name: often}
spec: {schedule: '* * * * *', claims: {matchLabels: {app: db}}}
---
apiVersion: cairn.storage/v1alpha1
kind: BackupSchedule
metadata: {name: yearly}
spec: {schedule: '@yearly', target: vault, claims: {matchLabels: {app: db}}}
";
const HOOKS: [&str; 3] = [
    "cairn.storage/pre-snapshot=echo quiet >/data/word; seq 99999; while [ -f /tmp/hang ]; do sleep 1; done; [ ! -f /tmp/fail ]",
    r#"cairn.storage/post-snapshot=["sh", "-c", "echo busy >/data/word; rm -f /tmp/hang"]"#,
    "cairn.storage/hook-timeout=5m",
];

pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    cluster.apply("database", &claims(["tables", "log"]))?;
    shell(cluster, "log", "echo log >/data/word")?;
    shell(cluster, "tables", "echo new >/data/word; touch /tmp/fail")?;
    cluster.typed("label pvc tables app=db")?;
    cluster.typed_words(&[&["annotate", "pod", "tables"], &HOOKS[..]].concat())?;
    cluster.apply("schedules", SCHEDULES)?;
    cluster.shows(
        "kubectl describe backupschedule yearly | grep -m1 hook",
        "exit code 1",
        1,
    )?;
    eventually("the second hook has run", || holds(cluster, "tables", "busy"))?;
    cluster.await_fields("volumesnapshots,backups.cairn.storage", "{.items}", "[]")?;
    shell(cluster, "tables", "rm /tmp/fail")?;
    cluster.await_fields("backups.cairn.storage", "{.items[*].spec.claim}", "tables")?;
    cluster.await_fields("volumesnapshots", "{.items[0].status.readyToUse}", "true")?;
    eventually("the first hook hangs", || {
        shell(
            cluster,
            "tables",
            "touch /tmp/hang; sleep 3; [ -f /tmp/hang ] && grep quiet /data/word",
        )
    })?;
    cluster.typed("delete snapshotschedule often")?;
    cluster.typed(&format!(
        "delete pods -n {NAMESPACE} -l app.kubernetes.io/component=operator --grace-period=1"
    ))?;
    eventually("the next operator runs the second hook", || {
        holds(cluster, "tables", "busy")
    })?;
    cluster.await_fields("pod/tables", r"{.metadata.labels.cairn\.storage/hook-pending}", "")
}

//! A pod's hooks run around scheduled snapshots and backups, also when they fail or the operator is killed between them.
//!
//! It leaves the pods and PVCs `tables` and `log`, and a backup and snapshots of `tables` that hold the word "quiet".

use anyhow::Result;

use super::backups::{holds, shell};
use super::claims::claim;
use super::installation::NAMESPACE;
use super::printed::shows;
use super::typing::{apply, await_fields, kubectl, patiently, typed};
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
    apply(
        cluster,
        "database",
        &["tables", "log"].map(|name| claim(name, "")).join("---\n"),
    )?;
    shell(cluster, "log", "echo log >/data/word")?;
    shell(cluster, "tables", "echo new >/data/word; touch /tmp/fail")?;
    typed(cluster, "label pvc tables app=db")?;
    kubectl(cluster, &[&["annotate", "pod", "tables"], &HOOKS[..]].concat())?;
    apply(cluster, "schedules", SCHEDULES)?;
    shows(
        cluster,
        "kubectl describe backupschedule yearly | grep -m1 hook",
        "exit code 1",
        1,
    )?;
    patiently("the second hook has run", || holds(cluster, "tables", "busy"))?;
    await_fields(cluster, "volumesnapshots,backups.cairn.storage", "{.items}", "[]")?;
    shell(cluster, "tables", "rm /tmp/fail")?;
    await_fields(cluster, "backups.cairn.storage", "{.items[*].spec.claim}", "tables")?;
    await_fields(cluster, "volumesnapshots", "{.items[0].status.readyToUse}", "true")?;
    patiently("the first hook hangs", || {
        shell(
            cluster,
            "tables",
            "touch /tmp/hang; sleep 3; [ -f /tmp/hang ] && grep quiet /data/word",
        )
    })?;
    typed(cluster, "delete snapshotschedule often")?;
    typed(
        cluster,
        &format!("delete pods -n {NAMESPACE} -l app.kubernetes.io/component=operator --grace-period=1"),
    )?;
    patiently("the next operator runs the second hook", || {
        holds(cluster, "tables", "busy")
    })?;
    await_fields(
        cluster,
        "pod/tables",
        r"{.metadata.labels.cairn\.storage/hook-pending}",
        "",
    )
}

//! Schedules, hooks, lost snapshots and grants, under default settings.

use anyhow::{Context as _, Result, ensure};
use cairn_support::progress;
use cairn_tests::s3;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::faults::Fault;
use crate::scenarios::claims::{claim, only_claim};
use crate::scenarios::installation::NAMESPACE;
use crate::scenarios::printed::{run, shows};
use crate::scenarios::typing::{apply, await_fields, get, patiently, typed, wish};
use crate::scenarios::{backups, installation, plugin};

const CLAIMS: [&str; 2] = ["data", "wal"];
const SCHEDULE: &str = "snapshotschedule/once";
const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].reason}"#;
const MANUAL: &str = "apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: manual}
spec: {volumeSnapshotClassName: cairn, source: {persistentVolumeClaimName: data}}
";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    plugin::install_built(cluster)?;
    progress::during("helm install", |_| {
        installation::install(cluster, &["preflight.enabled=false", "branches.enabled=true"])
    })?;
    progress::during("data and WAL are taken at one instant", |_| together(cluster))?;
    progress::during("a granted namespace is created again", |_| grant(cluster))?;
    progress::during("the target's Secret is replaced", |_| replace_secret(cluster))?;
    let intact: String = progress::during("a hook may not run, in a schedule at its quota", |_| hook(cluster))?;
    progress::during("a salvage loses snapshots", |_| salvage(cluster, &intact))
}

fn create(cluster: &Cluster, kind: &str, [namespace, name]: [&str; 2], spec: &Value) -> Result<()> {
    let metadata: Value = json!({"namespace": namespace, "name": name});
    let object: Value =
        json!({"apiVersion": "cairn.storage/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec});
    apply(cluster, name, &object.to_string())
}

fn schedule_backups(cluster: &Cluster, namespace: &str, name: &str) -> Result<()> {
    let spec: Value = json!({"schedule": "@yearly", "target": "vault", "verify": {"restore": "never"}});
    create(cluster, "BackupSchedule", [namespace, name], &spec)
}

/// Makes the schedule due once, at the next minute, and returns the end of its snapshots' names.
fn trigger(cluster: &Cluster) -> Result<String> {
    let next: String = run(cluster, "date -u -d '+1 minute' '+%M %H %d %m *,once-%Y%m%d-%H%M'")?;
    let (cron, name): (&str, &str) = next.trim().split_once(',').context("no date")?;
    wish(cluster, SCHEDULE, &json!({"schedule": cron}).to_string())?;
    Ok(name.to_owned())
}

/// Waits until the schedule has just the snapshots of these times, each ready or not.
fn await_snapshots(cluster: &Cluster, times: &[(&str, bool)]) -> Result<()> {
    let of_claim = |claim: &str| {
        times
            .iter()
            .map(|(time, is_ready)| format!("{claim}-{time}={is_ready}"))
            .collect::<Vec<String>>()
    };
    let expected: Vec<String> = CLAIMS.into_iter().flat_map(of_claim).collect();
    let path: &str = r#"{range .items[?(@.metadata.name!="manual")]}{.metadata.name}={.status.readyToUse} {end}"#;
    await_fields(cluster, "volumesnapshots", path, &expected.join(" "))
}

/// Restores both PVCs into a new namespace, and compares their last numbers.
fn check_instant(cluster: &Cluster, namespace: &str, source: impl Fn(&str) -> Result<String>) -> Result<()> {
    typed(cluster, &format!("create namespace {namespace}"))?;
    create(
        cluster,
        "VolumeGrant",
        ["default", namespace],
        &json!({"to": [namespace], "claims": CLAIMS}),
    )?;
    for claim in CLAIMS {
        run(
            cluster,
            &format!("kubectl cairn branch default --to {namespace} {}", source(claim)?),
        )?;
    }
    let idle: String = include_str!("protection.yaml").replace("- for n in", "- sleep 999999; for n in");
    apply(
        cluster,
        "reader",
        &idle.replace("{name: db}", &format!("{{name: db, namespace: {namespace}}}")),
    )?;
    let last = |claim: &str| -> Result<u64> {
        Ok(typed(cluster, &format!("exec -n {namespace} db -- tail -1 /{claim}/numbers"))?.parse()?)
    };
    let (data, wal): (u64, u64) = (last("data")?, last("wal")?);
    ensure!(
        (data..=data + 1).contains(&wal),
        "the data is at {data}, and the WAL at {wal}"
    );
    typed(cluster, &format!("delete pod db -n {namespace} --wait=false")).map(drop)
}

fn together(cluster: &Cluster) -> Result<()> {
    apply(
        cluster,
        "claims",
        &CLAIMS.map(|name| only_claim(name, "")).join("---\n"),
    )?;
    apply(cluster, "db", include_str!("protection.yaml"))?;
    backups::add_target(cluster, "vault", &backups::serve(cluster)?)?;
    typed(cluster, "exec db -- grep -x 2 /data/numbers")?;
    create(
        cluster,
        "SnapshotSchedule",
        ["default", "once"],
        &json!({"schedule": "@yearly", "keep": {"latest": 1}}),
    )?;
    let time: String = trigger(cluster)?;
    schedule_backups(cluster, "default", "yearly")?;
    shows(cluster, "kubectl get backups.cairn.storage", "yearly", CLAIMS.len())?;
    check_instant(cluster, "backups", |claim| {
        let path: String = format!(r#"{{.items[?(@.spec.claim=="{claim}")].metadata.name}}"#);
        Ok(format!("--backup {}", get(cluster, "backups.cairn.storage", &path)?))
    })?;
    await_snapshots(cluster, &[(&time, true)])?;
    check_instant(cluster, "snapshots", |claim| Ok(format!("--snapshot {claim}-{time}")))
}

/// The new namespace gets neither the grant nor the backups, and its empty PVC does not become their successor.
fn grant(cluster: &Cluster) -> Result<()> {
    let state: &str = "kubectl get backupschedule theirs -n snapshots";
    schedule_backups(cluster, "snapshots", "theirs")?;
    shows(cluster, state, "Scheduled", 1)?;
    typed(cluster, "delete namespace snapshots")?;
    typed(cluster, "create namespace snapshots")?;
    let branch: &str = "kubectl cairn branch default --to snapshots wal";
    run(
        cluster,
        &format!("! {branch} 2>refusal && grep 'created again' refusal"),
    )?;

    apply(
        cluster,
        "empty",
        &claim("data", "").replace("{name: data}", "{name: data, namespace: snapshots}"),
    )?;
    schedule_backups(cluster, "snapshots", "theirs")?;
    shows(cluster, state, "ClaimReplaced", 1)?;
    typed(cluster, "annotate pvc data -n snapshots cairn.storage/new-volume=true")?;
    shows(cluster, state, "Scheduled", 1)?;
    await_fields(
        cluster,
        "backuptarget/vault",
        "{.status.orphaned[*].claim}",
        "snapshots/data snapshots/wal",
    )?;

    wish(cluster, "volumegrant/snapshots", r#"{"allowRecreated": true}"#)?;
    run(cluster, branch)?;
    typed(cluster, "delete namespace snapshots backups --wait=false").map(drop)
}

fn replace_secret(cluster: &Cluster) -> Result<()> {
    let key = || {
        typed(
            cluster,
            &format!("get secret cairn-backup -n {NAMESPACE} -o jsonpath={{.data.recoveryKey}}"),
        )
    };
    let before: String = key()?;
    let secret: String = format!(
        "kubectl create secret generic cairn-backup -n {NAMESPACE} --from-literal=AWS_ACCESS_KEY_ID={} --from-literal=AWS_SECRET_ACCESS_KEY={}",
        s3::KEY_ID,
        s3::SECRET
    );
    run(
        cluster,
        &format!("{secret} --dry-run=client -o yaml | kubectl replace -f -"),
    )?;
    patiently("the recovery key is back", || {
        ensure!(!before.is_empty() && key()? == before, "it is not");
        Ok(())
    })
}

/// Returns the time of the only snapshots that are left.
fn hook(cluster: &Cluster) -> Result<String> {
    create(
        cluster,
        "StorageQuota",
        ["default", "full"],
        &json!({"snapshots": CLAIMS.len()}),
    )?;
    shows(cluster, "kubectl get storagequota full -o yaml", "snapshots: 2 of 2", 1)?;
    typed(cluster, "annotate pod db cairn.storage/pre-snapshot=true")?;
    let time: String = trigger(cluster)?;
    schedule_backups(cluster, "default", "hooked")?;
    for schedule in [SCHEDULE, "backupschedule/hooked"] {
        await_fields(cluster, schedule, READY, "Failed")?;
        shows(
            cluster,
            &format!("kubectl get {schedule} -o wide"),
            "hooks.namespaces",
            1,
        )?;
    }
    let taken: String = typed(cluster, "get volumesnapshots,backups.cairn.storage -o name")?;
    ensure!(!taken.contains(&time) && !taken.contains("hooked"), "{taken}");
    typed(cluster, "delete backupschedules --all")?;
    typed(cluster, "annotate pod db cairn.storage/pre-snapshot-")?;
    await_snapshots(cluster, &[(&time, true)])?;
    typed(cluster, "delete storagequota/full pod/db")?;
    Ok(time)
}

/// Leaves only a node that was off while the newest snapshots were taken.
fn salvage(cluster: &Cluster, intact: &str) -> Result<()> {
    let nodes: Vec<String> = cluster.nodes();
    let (survivor, others): (&String, &[String]) = nodes.split_last().context("no node")?;
    wish(cluster, SCHEDULE, r#"{"keep": {"latest": 2}}"#)?;
    cluster.inflict(Fault::PowerOff, survivor)?;
    apply(cluster, "manual", MANUAL)?;
    let lost: String = trigger(cluster)?;
    await_snapshots(cluster, &[(intact, true), (&lost, true)])?;
    await_fields(cluster, "volumesnapshot/manual", "{.status.readyToUse}", "true")?;

    for node in others {
        cluster.inflict(Fault::PowerOff, node)?;
        typed(cluster, &format!("cordon {node}"))?;
    }
    cluster.inflict(Fault::PowerOn, survivor)?;
    for node in others {
        let stranded: String = format!("-l app.kubernetes.io/component!=engine --field-selector spec.nodeName={node}");
        typed(cluster, &format!("delete pods -n {NAMESPACE} {stranded} --force"))?;
    }
    let cairn = |words: &str| patiently(words, || run(cluster, &format!("kubectl cairn {words}")));
    cairn("cluster salvage --yes")?;
    for claim in CLAIMS {
        cairn(&format!("volume salvage default/{claim} --yes"))?;
    }
    await_snapshots(cluster, &[(intact, true), (&lost, false)])?;
    await_fields(cluster, "volumesnapshot/manual", "{.status.readyToUse}", "false")?;

    let new: String = trigger(cluster)?;
    await_snapshots(cluster, &[(intact, true), (&new, true)])?;
    let left: String = cairn("snapshot list")?;
    let uid: String = get(cluster, "volumesnapshot/manual", "{.metadata.uid}")?;
    ensure!(!left.contains(&uid), "a lost snapshot was taken again: {left}");
    typed(cluster, "delete volumesnapshot manual").map(drop)
}

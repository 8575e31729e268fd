//! Schedules, hooks, lost snapshots and grants, under default settings.

use anyhow::{Context as _, Result, ensure};
use cairn_support::progress;
use cairn_tests::s3;
use serde_json::{Value, json};

use crate::cluster::faults::Fault;
use crate::cluster::{Cluster, READY_REASON};
use crate::scenarios::installation::NAMESPACE;
use crate::scenarios::manifests::{claim, only_claim, snapshot};
use crate::scenarios::typing::eventually;
use crate::scenarios::{backups, installation};

const CLAIMS: [&str; 2] = ["data", "wal"];
const SCHEDULE: &str = "snapshotschedule/once";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    installation::set_up(cluster, &["preflight.enabled=false", "branches.enabled=true"])?;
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
    cluster.apply(name, &object.to_string())
}

fn schedule_backups(cluster: &Cluster, namespace: &str, name: &str) -> Result<()> {
    let spec: Value = json!({"schedule": "@yearly", "target": "vault", "verify": {"restore": "never"}});
    create(cluster, "BackupSchedule", [namespace, name], &spec)
}

/// Makes the schedule due once, at the next minute, and returns the end of its snapshots' names.
fn trigger(cluster: &Cluster) -> Result<String> {
    let next: String = cluster.run("date -u -d '+1 minute' '+%M %H %d %m *,once-%Y%m%d-%H%M'")?;
    let (cron, name): (&str, &str) = next.trim().split_once(',').context("no date")?;
    cluster.patch_spec(SCHEDULE, &json!({"schedule": cron}).to_string())?;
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
    cluster.await_fields("volumesnapshots", path, &expected.join(" "))
}

/// Restores both PVCs into a new namespace, and compares their last numbers.
fn check_instant(cluster: &Cluster, namespace: &str, source: impl Fn(&str) -> Result<String>) -> Result<()> {
    cluster.typed(&format!("create namespace {namespace}"))?;
    create(
        cluster,
        "VolumeGrant",
        ["default", namespace],
        &json!({"to": [namespace], "claims": CLAIMS}),
    )?;
    for claim in CLAIMS {
        cluster.run(&format!(
            "kubectl cairn branch default --to {namespace} {}",
            source(claim)?
        ))?;
    }
    let idle: String = include_str!("protection.yaml").replace("- for n in", "- sleep 999999; for n in");
    cluster.apply(
        "reader",
        &idle.replace("{name: db}", &format!("{{name: db, namespace: {namespace}}}")),
    )?;
    let last = |claim: &str| -> Result<u64> {
        Ok(cluster
            .typed(&format!("exec -n {namespace} db -- tail -1 /{claim}/numbers"))?
            .parse()?)
    };
    let (data, wal): (u64, u64) = (last("data")?, last("wal")?);
    ensure!(
        (data..=data + 1).contains(&wal),
        "the data is at {data}, and the WAL at {wal}"
    );
    cluster
        .typed(&format!("delete pod db -n {namespace} --wait=false"))
        .map(drop)
}

fn together(cluster: &Cluster) -> Result<()> {
    cluster.apply("claims", &CLAIMS.map(|name| only_claim(name, "")).join("---\n"))?;
    cluster.apply("db", include_str!("protection.yaml"))?;
    backups::add_target(cluster, "vault", &backups::serve(cluster)?)?;
    cluster.typed("exec db -- grep -x 2 /data/numbers")?;
    create(
        cluster,
        "SnapshotSchedule",
        ["default", "once"],
        &json!({"schedule": "@yearly", "keep": {"latest": 1}}),
    )?;
    let time: String = trigger(cluster)?;
    schedule_backups(cluster, "default", "yearly")?;
    cluster.shows("kubectl get backups.cairn.storage", "yearly", CLAIMS.len())?;
    check_instant(cluster, "backups", |claim| {
        let path: String = format!(r#"{{.items[?(@.spec.claim=="{claim}")].metadata.name}}"#);
        Ok(format!("--backup {}", cluster.get("backups.cairn.storage", &path)?))
    })?;
    await_snapshots(cluster, &[(&time, true)])?;
    check_instant(cluster, "snapshots", |claim| Ok(format!("--snapshot {claim}-{time}")))
}

/// The new namespace gets neither the grant nor the backups, and its empty PVC does not become their successor.
fn grant(cluster: &Cluster) -> Result<()> {
    let state: &str = "kubectl get backupschedule theirs -n snapshots";
    schedule_backups(cluster, "snapshots", "theirs")?;
    cluster.shows(state, "Scheduled", 1)?;
    cluster.typed("delete namespace snapshots")?;
    cluster.typed("create namespace snapshots")?;
    let branch: &str = "kubectl cairn branch default --to snapshots wal";
    cluster.run(&format!("! {branch} 2>refusal && grep 'created again' refusal"))?;

    cluster.apply(
        "empty",
        &claim("data", "").replace("{name: data}", "{name: data, namespace: snapshots}"),
    )?;
    schedule_backups(cluster, "snapshots", "theirs")?;
    cluster.shows(state, "ClaimReplaced", 1)?;
    cluster.typed("annotate pvc data -n snapshots cairn.storage/new-volume=true")?;
    cluster.shows(state, "Scheduled", 1)?;
    cluster.await_fields(
        "backuptarget/vault",
        "{.status.orphaned[*].claim}",
        "snapshots/data snapshots/wal",
    )?;

    cluster.patch_spec("volumegrant/snapshots", r#"{"allowRecreated": true}"#)?;
    cluster.run(branch)?;
    cluster
        .typed("delete namespace snapshots backups --wait=false")
        .map(drop)
}

fn replace_secret(cluster: &Cluster) -> Result<()> {
    let key = || backups::recovery_key(cluster);
    let before: String = key()?;
    let secret: String = format!(
        "kubectl create secret generic cairn-backup -n {NAMESPACE} --from-literal=AWS_ACCESS_KEY_ID={} --from-literal=AWS_SECRET_ACCESS_KEY={}",
        s3::KEY_ID,
        s3::SECRET
    );
    cluster.run(&format!("{secret} --dry-run=client -o yaml | kubectl replace -f -"))?;
    eventually("the recovery key is back", || {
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
    cluster.shows("kubectl get storagequota full -o yaml", "snapshots: 2 of 2", 1)?;
    cluster.typed("annotate pod db cairn.storage/pre-snapshot=true")?;
    let time: String = trigger(cluster)?;
    schedule_backups(cluster, "default", "hooked")?;
    for schedule in [SCHEDULE, "backupschedule/hooked"] {
        cluster.await_fields(schedule, READY_REASON, "Failed")?;
        cluster.shows(&format!("kubectl get {schedule} -o wide"), "hooks.namespaces", 1)?;
    }
    let taken: String = cluster.typed("get volumesnapshots,backups.cairn.storage -o name")?;
    ensure!(!taken.contains(&time) && !taken.contains("hooked"), "{taken}");
    cluster.typed("delete backupschedules --all")?;
    cluster.typed("annotate pod db cairn.storage/pre-snapshot-")?;
    await_snapshots(cluster, &[(&time, true)])?;
    cluster.typed("delete storagequota/full pod/db")?;
    Ok(time)
}

/// Leaves only a node that was off while the newest snapshots were taken.
fn salvage(cluster: &Cluster, intact: &str) -> Result<()> {
    let nodes: Vec<String> = cluster.nodes();
    let (survivor, others): (&String, &[String]) = nodes.split_last().context("no node")?;
    cluster.patch_spec(SCHEDULE, r#"{"keep": {"latest": 2}}"#)?;
    cluster.inflict(Fault::PowerOff, survivor)?;
    cluster.apply("manual", &snapshot("manual", "data"))?;
    let lost: String = trigger(cluster)?;
    await_snapshots(cluster, &[(intact, true), (&lost, true)])?;
    cluster.await_fields("volumesnapshot/manual", "{.status.readyToUse}", "true")?;

    for node in others {
        cluster.inflict(Fault::PowerOff, node)?;
        cluster.typed(&format!("cordon {node}"))?;
    }
    cluster.inflict(Fault::PowerOn, survivor)?;
    for node in others {
        let stranded: String = format!("-l app.kubernetes.io/component!=engine --field-selector spec.nodeName={node}");
        cluster.typed(&format!("delete pods -n {NAMESPACE} {stranded} --force"))?;
    }
    let cairn = |words: &str| eventually(words, || cluster.run(&format!("kubectl cairn {words}")));
    cairn("cluster salvage --yes")?;
    for claim in CLAIMS {
        cairn(&format!("volume salvage default/{claim} --yes"))?;
    }
    await_snapshots(cluster, &[(intact, true), (&lost, false)])?;
    cluster.await_fields("volumesnapshot/manual", "{.status.readyToUse}", "false")?;

    let new: String = trigger(cluster)?;
    await_snapshots(cluster, &[(intact, true), (&new, true)])?;
    let left: String = cairn("snapshot list")?;
    let uid: String = cluster.get("volumesnapshot/manual", "{.metadata.uid}")?;
    ensure!(!left.contains(&uid), "a lost snapshot was taken again: {left}");
    cluster.typed("delete volumesnapshot manual").map(drop)
}

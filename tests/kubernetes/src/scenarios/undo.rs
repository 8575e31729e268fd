//! Mistakes are undone: a rollout with its data, a PVC's content, and the deletion of a namespace. Each pod appends its version to a file.

use anyhow::{Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use super::typing::eventually;
use super::{accidents, backups, branch, hooks, installation, standby, tenancy};
use crate::cluster::Cluster;

const SHOP: &str = include_str!("undo.yaml");
const PODS: [&str; 3] = ["db-0", "db-1", "deployment/web"];

fn await_starts(cluster: &Cluster, expected: [&str; 3]) -> Result<()> {
    for (pod, expected) in PODS.into_iter().zip(expected) {
        let line: String = format!("exec -n shop {pod} -- cat /data/starts");
        cluster.await_output(&format!("{pod} has '{expected}'"), &line, expected)?;
    }
    for claim in ["data-db-0", "data-db-1", "web"] {
        eventually("the revision is noted", || {
            cluster.run(&format!("kubectl cairn volume points shop/{claim} | grep revision"))
        })?;
    }
    Ok(())
}

fn roll_back(cluster: &Cluster) -> Result<()> {
    cluster.apply("shop", SHOP)?;
    await_starts(cluster, ["a"; 3])?;
    cluster.typed("set env -n shop statefulset/db deployment/web VERSION=b")?;
    await_starts(cluster, ["ab"; 3])?;
    cluster.typed("delete pod -n shop db-0")?;
    await_starts(cluster, ["abb", "ab", "ab"])?;
    ensure!(
        cluster.run("kubectl cairn undo statefulset/db -n shop").is_err(),
        "it is not confirmed"
    );
    for workload in ["statefulset/db", "deployment/web"] {
        println!(
            "{}",
            cluster.run(&format!("kubectl cairn undo {workload} -n shop --yes"))?
        );
    }
    await_starts(cluster, ["aa"; 3])?;
    cluster
        .run("kubectl cairn undo statefulset/db -n shop --yes 2>&1 | grep 'already rolled back'")
        .map(drop)
}

fn revert(cluster: &Cluster) -> Result<()> {
    let create = |kind: &str, name: &str, spec: Value| {
        let version: &str = if kind == "VolumeRevert" {
            "cairn.storage/v1alpha1"
        } else {
            "snapshot.storage.k8s.io/v1"
        };
        cluster.apply(name, &json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, "spec": spec}).to_string())
    };
    let says =
        |name: &str, words: &str| cluster.shows(&format!("kubectl get volumerevert -n shop {name} -o wide"), words, 1);
    create(
        "VolumeSnapshot",
        "noon",
        json!({"volumeSnapshotClassName": "cairn", "source": {"persistentVolumeClaimName": "web"}}),
    )?;
    cluster.shows("kubectl get volumesnapshot -n shop noon", " true ", 1)?;
    cluster.run("kubectl exec -n shop deployment/web -- sh -c 'printf x >>/data/starts'")?;
    for (name, spec, words) in [
        (
            "foreign",
            json!({"claim": "data-db-0", "volumeSnapshot": "noon"}),
            "RevertFailed",
        ),
        (
            "early",
            json!({"claim": "web", "time": "2001-01-01T00:00:00+02:00"}),
            "as old as",
        ),
        (
            "dated",
            json!({"claim": "web", "snapshot": "2099-01-01"}),
            "RevertFailed",
        ),
        ("back", json!({"claim": "web", "volumeSnapshot": "noon"}), "uses a PVC"),
        (
            "rival",
            json!({"claim": "web", "volumeSnapshot": "noon"}),
            "back is about to revert",
        ),
    ] {
        create("VolumeRevert", name, spec)?;
        says(name, words)?;
    }
    cluster.shows(
        "kubectl get volumerevert -n shop back -o jsonpath={.status.plan}",
        "to write back",
        1,
    )?;
    cluster.typed("scale -n shop deployment/web --replicas=0")?;
    says("back", "Reverted")?;
    // Without keepDays, the undo snapshot outlives its object.
    let undo: String = cluster.typed("get volumerevert -n shop back -o jsonpath={.status.undoSnapshot}")?;
    cluster.typed("delete volumerevert -n shop back")?;
    let volume: String = cluster.typed("get pvc -n shop web -o jsonpath={.spec.volumeName}")?;
    cluster.run(&format!("kubectl cairn volume attach {volume} --client gone"))?;
    create("VolumeRevert", "forth", json!({"claim": "web", "snapshot": undo}))?;
    says("forth", "pods can use the PVCs again")?;
    create(
        "VolumeRevert",
        "again",
        json!({"claim": "web", "volumeSnapshot": "noon"}),
    )?;
    says("again", "Reverted")?;
    lagging_statuses(cluster, &volume, &undo)?;
    cluster.typed("scale -n shop deployment/web --replicas=1")?;
    await_starts(cluster, ["aa", "aa", "aaa"])
}

/// Gives finished reverts old statuses without a reservation, such as an upgrade of the operator can leave.
fn lagging_statuses(cluster: &Cluster, volume: &str, snapshot: &str) -> Result<()> {
    for (name, phase, claim, words) in [
        ("again", "Planning", "web", "Succeeded pods can use"),
        ("early", "Starting", "web", "Failed cannot follow"),
        ("dated", "Starting", "none", "Failed a PVC of the revert is gone"),
    ] {
        let own = json!({"claim": claim, "volume": volume, "snapshot": snapshot, "time": "", "writeBytes": 0, "trimBytes": 0});
        let patch = json!({"status": {"progress": {"phase": phase, "since": 1, "failure": null}, "reverts": [own]}});
        let object: String = format!("volumerevert -n shop {name}");
        cluster.typed(&format!("patch {object} --subresource=status --type=merge -p {patch}"))?;
        let fields: &str = "{.status.progress.phase} {.status.conditions[0].message}";
        cluster.shows(&format!("kubectl get {object} -o 'jsonpath={fields}'"), words, 1)?;
    }
    Ok(())
}

fn undelete(cluster: &Cluster) -> Result<()> {
    cluster.typed("delete namespace shop --wait=false")?;
    println!("{}", cluster.run("kubectl cairn undelete -n shop")?);
    cluster.shows("kubectl get pvc -n shop -l app=db", "Bound", 2)?;
    cluster.apply("shop", SHOP)?;
    await_starts(cluster, ["aaa", "aaa", "aaaa"])
}

/// A retained volume stays until its PersistentVolume is deleted.
fn abandon(cluster: &Cluster) -> Result<()> {
    let volume: String = cluster.typed("get pvc -n shop web -o jsonpath={.spec.volumeName}")?;
    cluster.typed(&format!(
        r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#
    ))?;
    cluster.typed("delete -n shop deployment/web pvc/web")?;
    cluster.shows("kubectl cairn volume list --orphaned", &volume, 1)?;
    cluster.typed(&format!("delete pv {volume}"))?;
    cluster.shows("kubectl cairn bin list", &format!("{volume} "), 1)
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    installation::set_up(
        cluster,
        &[
            "operator.orphansToBinAfter=1s",
            "preflight.enabled=false",
            "hooks.namespaces={default}",
            "branches.enabled=true",
            "copies.enabled=true",
            "undo.enabled=true",
            "quotas.enforceClasses=true",
            "quotas.protect=true",
        ],
    )?;
    progress::during("undo and undelete among other objects", |_| {
        accidents::surroundings::prove(cluster)
    })?;
    accidents::prove(cluster)?;
    let url: String = backups::serve(cluster)?;
    backups::add_target(cluster, "vault", &url)?;
    progress::during("hooks around snapshots and backups", |_| hooks::prove(cluster))?;
    progress::during("a tenant names another's volumes", |_| tenancy::prove(cluster))?;
    progress::during("a namespace is branched", |_| branch::prove(cluster))?;
    progress::during("failover from another cluster, and failback", |_| {
        standby::prove(cluster, &url)
    })?;
    progress::during("a backup keeps its volume mode", |_| branch::prove_volume_mode(cluster))?;
    progress::during("rollouts are undone with their data", |_| roll_back(cluster))?;
    progress::during("a VolumeRevert", |_| revert(cluster))?;
    progress::during("a namespace is deleted, and its PVCs come back", |_| undelete(cluster))?;
    progress::during("an orphan goes to the bin", |_| abandon(cluster))
}

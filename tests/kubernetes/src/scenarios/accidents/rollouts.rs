//! A bad version destroys the data, and is undone.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::database::Database;
use crate::scenarios::manifests::pod;

const UNDO: &str = "undo statefulset/db --yes";
const DRY_RUN: &str = "undo statefulset/db --dry-run";
/// Holds a rollback after its reverts.
const FREEZE: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: freeze}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets]}]
  validations: [{expression: 'request.dryRun || object.spec.template.spec.containers[0].env[0].value.startsWith(\"bad\")', message: frozen}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: freeze}
spec: {policyName: freeze, validationActions: [Deny]}
";

fn has_snapshots(db: &Database<'_>, count: usize) -> Result<()> {
    db.cluster.shows(
        &format!("kubectl cairn snapshot list {}/wal", db.namespace),
        " ready ",
        count,
    )
}

/// Refusals change nothing. Afterwards the tenant frees its quota, and Helm goes on.
pub(super) fn refused_first(db: &mut Database<'_>) -> Result<()> {
    db.deploy_bad("bad1")?;
    let pod_uid = || db.kubectl("get pod db-0 -o jsonpath={.metadata.uid}");
    let before: String = pod_uid()?;
    db.with_quota("--snapshots 3", || {
        [DRY_RUN, UNDO]
            .iter()
            .try_for_each(|line| db.cairn(line, 1, &["4 more snapshots", "quota"]).map(drop))
    })?;
    let other: String = pod("wal").replace("\nspec:", "\nspec:\n  nodeSelector: {none: such}");
    std::fs::write(db.cluster.commands().join("other.yaml"), other)?;
    db.kubectl("apply -f other.yaml")?;
    db.cairn(DRY_RUN, 4, &["other pods", ": wal"])?;
    db.kubectl("delete pod wal")?;
    db.cairn("undo statefulset/db", 6, &["nothing was changed", "Helm applies"])?;
    has_snapshots(db, 0)?;
    ensure!(pod_uid()? == before, "a refused rollback has stopped the pod");
    db.with_quota("--snapshots 4", || db.cairn(UNDO, 0, &[]).map(drop))?;
    db.is_intact()?;
    has_snapshots(db, 2)?;
    db.kubectl("delete workloadrollbacks --all")?;
    db.upgrade("second")?;
    has_snapshots(db, 0)
}

pub(super) fn after_rollout_undo(db: &mut Database<'_>) -> Result<()> {
    db.deploy_bad("bad2")?;
    db.kubectl("rollout undo statefulset/db")?;
    db.is_empty()?;
    db.cairn(UNDO, 0, &["rolled back already"])?;
    db.is_intact()?;
    db.cairn(UNDO, 6, &["already rolled back"])?;
    // A rollout that never starts must not lead back to the point of the one before it.
    db.kubectl(r#"patch statefulset db -p '{"spec": {"template": {"spec": {"nodeSelector": {"none": "such"}}}}}'"#)?;
    db.until("get pod db-0 | grep Pending")?;
    db.cairn(UNDO, 1, &["is enough"])?;
    db.kubectl("rollout undo statefulset/db")?;
    db.kubectl("delete pod db-0")?;
    db.is_intact()
}

/// A restart and a second bad version come first. One rollback is aborted after its reverts, at the limit of the quota.
pub(super) fn after_more_attempts(db: &mut Database<'_>) -> Result<()> {
    db.kubectl("delete workloadrollbacks --all")?;
    let good: String = db.kubectl("get statefulset db -o jsonpath={.status.updateRevision}")?;
    db.deploy_bad("bad3")?;
    db.kubectl("rollout restart statefulset/db")?;
    db.is_broken_by("bad3")?;
    db.cairn(DRY_RUN, 0, &[&format!("back to revision {good}")])?;
    db.deploy_bad("bad4")?;
    db.cluster.apply("freeze", FREEZE)?;
    db.cairn(DRY_RUN, 0, &["--to-revision chooses", &good])?;
    db.create(
        "WorkloadRollback",
        &json!({"kind": "StatefulSet", "name": "db", "revision": good, "confirmed": true}),
    )?;
    db.until("get workloadrollback it -o wide | grep 'RestoringTemplate.*frozen'")?;
    // As a deployment tool would.
    db.kubectl("scale statefulset/db --replicas=1")?;
    db.until("describe pod db-0 | grep 'being reverted together'")?;
    db.with_quota("--snapshots 0", || db.kubectl("delete workloadrollback it").map(drop))?;
    db.cluster.delete("freeze")?;
    db.is_broken_by("bad4")?;
    db.kubectl("exec db-0 -- grep -x 0 /tmp/found")?;
    db.cairn(&format!("{UNDO} --to-revision {good}"), 0, &[])?;
    db.is_intact()
}

/// One `VolumeRevert` takes both PVCs back to a group snapshot.
pub(super) fn both_claims(db: &mut Database<'_>) -> Result<()> {
    db.cluster.run(&format!(
        "kubectl cairn snapshot create {0}/data-db-0 {0}/wal --name noon",
        db.namespace
    ))?;
    db.kubectl("exec db-0 -- psql -c 'delete from orders' -c checkpoint")?;
    for claim in ["data-db-0", "wal"] {
        db.cluster.run(&format!(
            "kubectl cairn snapshot create {}/{claim} --name apart",
            db.namespace
        ))?;
    }
    db.cairn(&format!("{UNDO} --to apart"), 1, &["not taken at one instant"])?;
    for claim in ["data-db-0", "wal"] {
        db.cluster.run(&format!(
            "kubectl cairn snapshot delete {}/{claim}@apart --now",
            db.namespace
        ))?;
    }
    db.create("VolumeRevert", &json!({"claim": "data-db-0", "snapshot": "noon"}))?;
    db.until("get volumerevert it -o wide | grep 'RevertFailed.*also writes PVC wal'")?;
    db.kubectl("delete volumerevert it")?;
    let spec: Value = json!({"claim": "data-db-0", "otherClaims": ["wal"], "snapshot": "noon"});
    db.create("VolumeRevert", &spec)?;
    db.until("get volumerevert it -o wide | grep 'uses a PVC'")?;
    db.kubectl("scale statefulset/db --replicas=0")?;
    db.until("get volumerevert it | grep Reverted")?;
    db.kubectl("scale statefulset/db --replicas=1")?;
    db.is_intact()
}

//! PVCs or their namespace are deleted by mistake, and come back.

use anyhow::{Result, ensure};

use super::database::{Database, User};
use crate::scenarios::typing::eventually;

fn has_policy(db: &Database<'_>, policy: &str) -> Result<()> {
    let volumes: String = db.kubectl("get pvc -o 'jsonpath={.items[*].spec.volumeName}'")?;
    db.until(&format!(
        "get pv {volumes} -o 'jsonpath={{.items[*].spec.persistentVolumeReclaimPolicy}}' | grep -x '{policy} {policy}'"
    ))
    .map(drop)
}

/// A line that succeeds if the bin has exactly this many volumes of the database's namespace.
fn bin_has(db: &Database<'_>, count: usize) -> String {
    let namespace: &str = &db.namespace;
    format!("kubectl cairn bin list | grep -v @ | grep -c ' {namespace}/' | grep -x {count}")
}

/// The pod keeps the deleted PVCs, and a deleted PersistentVolume. A database operator's annotation survives.
pub(super) fn terminating(db: &mut Database<'_>) -> Result<()> {
    db.kubectl("annotate pvc --all cnpg.io/nodeSerial=1")?;
    db.kubectl("delete pvc --all --wait=false")?;
    eventually("the annotation is noted", || {
        let plan: String = db.cairn("undelete --dry-run -o json", 0, &["wal is Terminating", "pods db-0"])?;
        ensure!(plan.matches("nodeSerial").count() == 2, "{plan}");
        Ok(())
    })?;
    has_policy(db, "Delete")?;
    let volume: String = db.kubectl("get pvc wal -o jsonpath={.spec.volumeName}")?;
    db.kubectl(&format!("delete pv {volume} --wait=false"))?;
    db.cairn("undelete data-db-0 --yes", 4, &["PVC wal is Terminating, too"])?;
    db.cairn("undelete", 6, &["are retained"])?;
    has_policy(db, "Retain")?;
    db.cairn("undelete --yes", 0, &[])?;
    db.is_intact()?;
    db.kubectl("get pvc -o yaml | grep -c cnpg.io/nodeSerial | grep -x 2")?;
    has_policy(db, "Delete")
}

/// A deployment tool creates the namespace again, with empty PVCs. It may be another team's, so only an administrator can adopt.
pub(super) fn recreated(db: &mut Database<'_>) -> Result<()> {
    db.kubectl(&format!("delete namespace {}", db.namespace))?;
    db.install()?;
    db.is_empty()?;
    if db.user == User::Tenant {
        db.cairn("undelete --replace --yes", 3, &["the bin has no PVC"])?;
        db.cairn("undelete --replace --yes --adopt", 6, &["Cairn's namespace"])?;
    }
    db.cairn_as(
        User::Administrator,
        "undelete",
        4,
        &["(data-db-0, wal)", "--replace", "--adopt", "USED", "CREATED"],
    )?;
    db.with_quota("--volumes 2", || {
        db.cairn_as(User::Administrator, "undelete --replace --adopt --yes", 0, &[])
            .map(drop)
    })?;
    db.is_intact()?;
    has_policy(db, "Delete")?;
    db.cluster.run(&bin_has(db, 2))?;
    db.upgrade("third")
}

/// The empty successors are deleted by hand, and two kinds of quota allow only one of the two PVCs.
pub(super) fn twice(db: &mut Database<'_>) -> Result<()> {
    let remove = |entries: usize| {
        db.kubectl("delete statefulset/db pvc/data-db-0 pvc/wal rolebinding/tenant")?;
        eventually("they are in the bin", || db.cluster.run(&bin_has(db, entries)))
    };
    db.cluster.run("kubectl cairn bin empty --yes")?;
    remove(2)?;
    db.install()?;
    db.is_empty()?;
    let undelete: String = format!("undelete --before {}", db.cluster.run("date -u +%FT%TZ")?.trim());
    remove(4)?;
    db.kubectl("create rolebinding meanwhile --clusterrole=admin --user=tenant")?;
    db.cairn("undelete", 4, &["more than once", "--before"])?;
    db.with_quota("--volumes 1", || {
        [" --dry-run", ""].iter().try_for_each(|flag| {
            db.cairn(&format!("{undelete}{flag}"), 1, &["quota for volumes"])
                .map(drop)
        })
    })?;
    db.kubectl("create quota one --hard=persistentvolumeclaims=1")?;
    db.until("get quota one | grep 0/1")?;
    db.cairn(&undelete, 1, &["ResourceQuota one"])?;
    db.kubectl("delete quota one")?;
    ensure!(db.kubectl("get pvc -o name")?.is_empty(), "a refusal has left a PVC");
    db.cairn(&undelete, 0, &[])?;
    db.install()?;
    db.is_intact()?;
    db.cluster.run("kubectl cairn bin empty --yes").map(drop)
}

/// The namespace is still being deleted, and comes back with its labels.
pub(super) fn namespace(db: &mut Database<'_>) -> Result<()> {
    let label: &str = "pod-security.kubernetes.io/enforce=baseline";
    db.kubectl(&format!("label namespace {} {label}", db.namespace))?;
    // The operator notes labels in the same pass as revisions.
    db.upgrade("fourth")?;
    db.kubectl(&format!("delete namespace {} --wait=false", db.namespace))?;
    db.cairn_as(User::Administrator, "undelete", 0, &["apply its quotas"])?;
    db.kubectl(&format!("get namespace -l {label} | grep {}", db.namespace))?;
    db.install()?;
    db.is_intact()
}

//! From the previous release to today's under load: a canary that Helm rolls back, and then the whole upgrade.

use anyhow::{Result, ensure};
use cairn_support::progress;

use crate::cluster::{Cluster, READY_STATUS};
use crate::scenarios::manifests::{claim, restored};
use crate::scenarios::recorders::Recorders;
use crate::scenarios::typing::eventually;
use crate::scenarios::{faults, installation, keys};

const UP_TO_DATE: &str = r#"{.status.conditions[?(@.type=="UpToDate")].reason}"#;
/// What the old operator and driver reconcile first, and the new ones take over.
const RESOURCES: &str = "apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: old}
spec: {volumeSnapshotClassName: cairn, source: {persistentVolumeClaimName: old}}
---
apiVersion: cairn.storage/v1alpha1
kind: SnapshotSchedule
metadata: {name: old}
spec: {schedule: '* * * * *', claims: {matchLabels: {release: old}}}
---
apiVersion: cairn.storage/v1alpha1
kind: StorageQuota
metadata: {name: old}
spec: {volumes: 6}
";

/// `old` and `new` are the tags of the two images.
pub(super) fn prove(cluster: &Cluster, recorders: &Recorders, old: &str, new: &str) -> Result<()> {
    let settled = || -> Result<()> {
        installation::await_ready(cluster)?;
        faults::settle(cluster, recorders)
    };
    progress::during("a snapshot, a schedule and a quota of the old release", |_| {
        create_resources(cluster)
    })?;
    progress::during("helm upgrade, paused after two engines", |_| {
        installation::upgrade(
            cluster,
            &[&format!("image.tag={new}"), "cluster.spec.pauseUpgradeAfter=2"],
        )?;
        cluster.await_fields("storagecluster/cairn", UP_TO_DATE, "UpgradePaused")?;
        installation::await_tag(cluster, new, 2)?;
        recorders.read_again(cluster)
    })?;
    progress::during("helm rollback", |_| {
        installation::roll_back(cluster)?;
        installation::await_tag(cluster, old, cluster.running_nodes().len())?;
        settled()
    })?;
    progress::during("helm upgrade, all engines replaced", |_| {
        installation::upgrade_engines(cluster, new)?;
        settled()?;
        keys::prove_private(cluster)
    })?;
    progress::during("the old resources still work", |_| verify_resources(cluster))
}

fn create_resources(cluster: &Cluster) -> Result<()> {
    cluster.apply("old", &claim("old", ""))?;
    cluster.typed("label pvc/old release=old")?;
    cluster.exec("old", "echo before > /data/word && sync")?;
    cluster.apply("resources", RESOURCES)?;
    cluster.await_fields("volumesnapshot/old", "{.status.readyToUse}", "true")?;
    cluster.await_fields("storagequota/old", READY_STATUS, "True")?;
    cluster.exec("old", "echo after > /data/word && sync").map(drop)
}

fn verify_resources(cluster: &Cluster) -> Result<()> {
    let before: String = cluster.get("volumesnapshots", "{.items[*].metadata.name}")?;
    cluster.apply("restored", &restored("restored", "old"))?;
    for (pod, expected) in [("restored", "before"), ("old", "after")] {
        let found: String = cluster.exec(pod, "cat /data/word")?;
        ensure!(found == expected, "PVC {pod} holds '{found}'");
    }
    cluster.apply("seventh", &claim("seventh", ""))?;
    eventually("the quota refuses a seventh volume", || {
        let events: String = cluster.typed("events --for pvc/seventh")?;
        ensure!(events.contains("quota"), "{events}");
        Ok(())
    })?;
    eventually("the schedule takes another snapshot", || {
        let ready: String = cluster.get(
            "volumesnapshots",
            "{.items[?(@.status.readyToUse==true)].metadata.name}",
        )?;
        ensure!(ready.split(' ').any(|name| !before.contains(name)), "there are {ready}");
        Ok(())
    })?;
    ["seventh", "restored", "resources", "old"]
        .into_iter()
        .try_for_each(|name| cluster.delete(name))
}

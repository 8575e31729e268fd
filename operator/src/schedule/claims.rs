//! Lists a schedule's PVCs, and lists, creates and deletes their `VolumeSnapshot`s.

use cairn_api::claims::MIGRATION_PREFIX;
use cairn_api::labels::{DRIVER, SLEEPING};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::core::Selector;
use serde_json::{Value, json};

use super::snapshot::ScheduledSnapshot;
use crate::binding;
use crate::context::{Context, Error};
use crate::crds::SnapshotSchedule;
use crate::error::ignoring;
use crate::lost_snapshots::Existing;

/// The label of a VolumeSnapshot that names the schedule that created it.
pub(super) const LABEL: &str = "cairn.storage/schedule";
/// The label whose value the members of one group snapshot share.
pub(super) const INSTANT: &str = "cairn.storage/instant";
pub(super) const HOOKS: &str = "cairn.storage/hooks";
/// The PVC annotation that names the driver that has provisioned its volume.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The longest name of an object, in bytes.
const NAME_BYTES_MAX: usize = 253;

/// A PVC that is bound to a Cairn volume.
pub(super) struct Claim {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) since: Timestamp,
}

/// The PVCs with a Cairn volume that a selector matches, except sleeping, migrating and terminating ones.
pub(super) async fn find(context: &Context, namespace: &str, selector: &LabelSelector) -> Result<Vec<Claim>, Error> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), namespace);
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    let selector = Selector::try_from(selector.clone()).map_err(|error| Error::Selector(error.to_string()))?;
    let mut found = Vec::new();
    for claim in claims.list(&ListParams::default().labels_from(&selector)).await? {
        let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.clone());
        let Some(volume) = volume.filter(|name| !name.is_empty()) else {
            continue;
        };
        let is_ours = match claim.annotations().get(PROVISIONER) {
            Some(provisioner) => provisioner == DRIVER,
            // Without the annotation, the PersistentVolume was provisioned statically.
            None => binding::get(&volumes, &volume).await?.is_some_and(|volume| {
                let source = volume.spec.and_then(|spec| spec.csi);
                source.is_some_and(|source| source.driver == DRIVER)
            }),
        };
        if is_ours
            && !claim.annotations().contains_key(SLEEPING)
            && !claim.name_any().starts_with(MIGRATION_PREFIX)
            && claim.metadata.deletion_timestamp.is_none()
        {
            found.push(Claim {
                name: claim.name_any(),
                uid: claim.uid().unwrap_or_default(),
                since: claim.creation_timestamp().map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            });
        }
    }
    Ok(found)
}

fn snapshots(context: &Context, namespace: &str) -> Api<DynamicObject> {
    binding::snapshots(&context.client, namespace)
}

/// The VolumeSnapshots that a schedule has created. `None` if the VolumeSnapshot API is not installed.
pub(super) async fn taken(
    context: &Context,
    namespace: &str,
    schedule: &str,
) -> Result<Option<Vec<ScheduledSnapshot>>, Error> {
    match list(context, namespace, schedule).await {
        Ok(list) => Ok(Some(list.iter().filter_map(read).collect())),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn list(context: &Context, namespace: &str, schedule: &str) -> kube::Result<Vec<DynamicObject>> {
    let of_schedule: ListParams = ListParams::default().labels(&format!("{LABEL}={schedule}"));
    Ok(snapshots(context, namespace).list(&of_schedule).await?.items)
}

/// Like [`taken`], but checks each snapshot against the catalogue, since Kubernetes may not know yet that one was lost.
pub(super) async fn verified(
    context: &Context,
    namespace: &str,
    schedule: &str,
) -> anyhow::Result<Vec<ScheduledSnapshot>> {
    let existing: Existing = Existing::read(context).await?;
    let mut all: Vec<ScheduledSnapshot> = Vec::new();
    for object in list(context, namespace, schedule).await? {
        let Some(mut snapshot) = read(&object) else { continue };
        let content = json!(binding::content_of(&context.client, &object).await?);
        snapshot.is_good = existing.has(&content).await?.unwrap_or(snapshot.is_good);
        all.push(snapshot);
    }
    Ok(all)
}

fn source(snapshot: &DynamicObject) -> Option<&str> {
    let noted: Option<&str> = snapshot.annotations().get(binding::SOURCE_CLAIM).map(String::as_str);
    snapshot.data["spec"]["source"]["persistentVolumeClaimName"]
        .as_str()
        .or(noted)
}

/// Converts a VolumeSnapshot. `None` if it is being deleted.
fn read(snapshot: &DynamicObject) -> Option<ScheduledSnapshot> {
    if snapshot.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let text = |pointer: &str| snapshot.data.pointer(pointer).and_then(Value::as_str);
    Some(ScheduledSnapshot {
        name: snapshot.name_any(),
        claim: source(snapshot)?.to_owned(),
        instant: snapshot.labels().get(INSTANT).cloned(),
        at: snapshot.creation_timestamp()?.0,
        is_good: snapshot.data.pointer("/status/readyToUse") == Some(&json!(true)),
        is_cut: text("/status/creationTime").is_some(),
        problem: text("/status/error/message").map(str::to_owned),
    })
}

/// Creates a PVC's snapshot for the time `due`. An existing one counts only if it is of this schedule and PVC, because
/// names can collide: PVC `data` with schedule `db-nightly` gets the same as PVC `data-db` with `nightly`.
pub(super) async fn make(
    context: &Context,
    schedule: &SnapshotSchedule,
    claim: &Claim,
    due: Timestamp,
) -> Result<(), Error> {
    let (namespace, class) = (schedule.namespace().unwrap_or_default(), &schedule.spec.snapshot_class);
    let schedule = schedule.name_any();
    let api = snapshots(context, &namespace);
    for name in names(claim, &schedule, due) {
        let object = json!({
            "apiVersion": "snapshot.storage.k8s.io/v1",
            "kind": "VolumeSnapshot",
            "metadata": {"name": name, "labels": {LABEL: schedule}},
            "spec": {"volumeSnapshotClassName": class, "source": {"persistentVolumeClaimName": claim.name}},
        });
        let object: DynamicObject = serde_json::from_value(object)?;
        match api.create(&PostParams::default(), &object).await {
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {}
            made => return Ok(made.map(|_| ())?),
        }
        // A snapshot that has vanished since the conflict counts as another's, so the second name is tried.
        if api
            .get_opt(&name)
            .await?
            .is_some_and(|there| is_of(&there, &schedule, claim))
        {
            return Ok(());
        }
    }
    tracing::warn!(
        claim = claim.name,
        schedule,
        "both names for a snapshot are taken by others"
    );
    Ok(())
}

/// Deletes the snapshot for the time `due`, and says whether there still was one.
pub(super) async fn discard(
    context: &Context,
    schedule: &SnapshotSchedule,
    claim: &Claim,
    due: Timestamp,
) -> Result<bool, Error> {
    match own(context, schedule, claim, due).await? {
        Some(there) => delete(context, &schedule.namespace().unwrap_or_default(), &there.name_any())
            .await
            .map(|()| true),
        None => Ok(false),
    }
}

async fn own(
    context: &Context,
    schedule: &SnapshotSchedule,
    claim: &Claim,
    due: Timestamp,
) -> Result<Option<DynamicObject>, Error> {
    let (namespace, schedule): (String, String) = (schedule.namespace().unwrap_or_default(), schedule.name_any());
    for name in names(claim, &schedule, due) {
        if let Some(there) = snapshots(context, &namespace)
            .get_opt(&name)
            .await?
            .filter(|there| is_of(there, &schedule, claim))
        {
            return Ok(Some(there));
        }
    }
    Ok(None)
}

/// Annotates these snapshots as taken between their hooks, so that a restarted operator keeps them.
pub(super) async fn confirm(
    context: &Context,
    schedule: &SnapshotSchedule,
    group: &[&Claim],
    due: Timestamp,
) -> Result<(), Error> {
    for claim in group {
        if let Some(there) = own(context, schedule, claim, due).await? {
            snapshots(context, &schedule.namespace().unwrap_or_default())
                .patch(
                    &there.name_any(),
                    &PatchParams::default(),
                    &Patch::Merge(json!({"metadata": {"annotations": {HOOKS: "succeeded"}}})),
                )
                .await?;
        }
    }
    Ok(())
}

pub(super) async fn are_confirmed(
    context: &Context,
    schedule: &SnapshotSchedule,
    group: &[&Claim],
    due: Timestamp,
) -> Result<bool, Error> {
    for claim in group {
        if own(context, schedule, claim, due)
            .await?
            .is_none_or(|there| !there.annotations().contains_key(HOOKS))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_of(snapshot: &DynamicObject, schedule: &str, claim: &Claim) -> bool {
    let label = snapshot.labels().get(LABEL);
    label.is_some_and(|label| label == schedule) && source(snapshot) == Some(&claim.name)
}

/// The candidate names for a snapshot. The first has the PVC's name, and the fallback has its uid, which cannot
/// collide.
pub(super) fn names(claim: &Claim, schedule: &str, due: Timestamp) -> Vec<String> {
    let time = due.strftime("%Y%m%d-%H%M");
    let names = [&claim.name, &claim.uid].map(|of| format!("{of}-{schedule}-{time}"));
    names.into_iter().filter(|name| name.len() <= NAME_BYTES_MAX).collect()
}

pub(super) async fn delete(context: &Context, namespace: &str, name: &str) -> Result<(), Error> {
    let api: Api<DynamicObject> = snapshots(context, namespace);
    ignoring(&[404], api.delete(name, &DeleteParams::default()).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_named_after_its_claim_and_its_time() {
        let due: Timestamp = "2026-12-20T02:30:00Z".parse().unwrap();
        let claim = |name: String| Claim {
            name,
            uid: "0d7dd2a0-3f0e-4a3e-9a44-6d3e6d1b2c11".to_owned(),
            since: due,
        };
        let uid = "0d7dd2a0-3f0e-4a3e-9a44-6d3e6d1b2c11-nightly-20261220-0230";
        assert_eq!(
            names(&claim("data-db-0".to_owned()), "nightly", due),
            ["data-db-0-nightly-20261220-0230", uid]
        );
        assert_eq!(names(&claim("x".repeat(250)), "nightly", due), [uid]);
    }

    #[test]
    fn who_else_has_the_name_of_a_snapshot_does_not_count_as_made() {
        let due: Timestamp = "2026-12-20T02:30:00Z".parse().unwrap();
        let claim = |name: &str, uid: &str| Claim {
            name: name.to_owned(),
            uid: uid.to_owned(),
            since: due,
        };
        let (one, other) = (claim("data", "0d7dd2a0"), claim("data-db", "5f0c1d7e"));
        let of_one = names(&one, "db-nightly", due);
        let of_other = names(&other, "nightly", due);
        assert_eq!(of_one[0], of_other[0]);
        assert_ne!(of_one[1], of_other[1]);
        let there = json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
            "metadata": {"name": of_one[0], "labels": {LABEL: "db-nightly"}},
            "spec": {"source": {"persistentVolumeClaimName": "data"}},
        });
        let there: DynamicObject = serde_json::from_value(there).unwrap();
        assert!(is_of(&there, "db-nightly", &one));
        assert!(!is_of(&there, "nightly", &other) && !is_of(&there, "db-nightly", &other));
    }

    #[test]
    fn a_snapshot_is_read_as_the_snapshotter_writes_it() {
        let object = |status: Value| {
            let object = json!({
                "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
                "metadata": {"name": "a", "creationTimestamp": "2026-12-20T02:30:00Z"},
                "spec": {"source": {"persistentVolumeClaimName": "data"}}, "status": status,
            });
            read(&serde_json::from_value(object).unwrap()).unwrap()
        };
        let good = object(json!({"readyToUse": true}));
        assert_eq!((good.claim.as_str(), good.is_good, good.problem), ("data", true, None));
        let bad = object(json!({"readyToUse": false, "error": {"message": "no room"}}));
        assert_eq!((bad.is_good, bad.problem.as_deref()), (false, Some("no room")));
    }
}

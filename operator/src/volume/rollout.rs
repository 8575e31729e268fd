//! Records which recovery point lies between two revisions of the workload that uses a volume.
//!
//! The node plugin has no access to the Kubernetes API. It tags the point before each pod with the pod's uid, and the operator looks the
//! revision up. A pod that is gone by then counts as a revision of its own, across which nothing is rolled back.

use cairn_api::control::{GetVolumeRequest, ProtectVolumeRequest, RevisionChange, UpdateVolumeRequest, Volume};
use cairn_api::history::Point;
use cairn_api::notes::{ROLLOUT, Rollout};
use cairn_client::Engines;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use crate::context::{Context, Error};
use crate::groups;
use crate::health::HealthReport;

/// The labels that name a pod's revision, for StatefulSets and for Deployments.
pub(crate) const REVISION_LABELS: [&str; 2] = ["controller-revision-hash", "pod-template-hash"];

/// A Job that starts within this time before a revision may be its data migration, as with Helm's hooks.
const HOOK_S: u64 = 3600;

fn revision_of(pod: &Pod) -> Option<String> {
    REVISION_LABELS
        .iter()
        .find_map(|label| pod.labels().get(*label))
        .cloned()
}

pub(crate) fn known(volume: &Volume) -> Rollout {
    ROLLOUT.read(&volume.labels).unwrap_or_default()
}

/// Whether the revision of every pod that has started on the volume is recorded.
pub(crate) fn is_noted(volume: &Volume) -> bool {
    let seen = known(volume).seen.get();
    let mut statuses = volume.replicas.iter().filter_map(|replica| replica.status.as_ref());
    (!volume.recovery_points || ROLLOUT.is_set(&volume.labels))
        && statuses.all(|status| status.latest_start_point <= seen)
}

fn last_change(rollout: &Rollout) -> RevisionChange {
    RevisionChange {
        point: rollout.point.get(),
        from: rollout.previous.clone(),
        to: rollout.revision.clone(),
        after_job: false,
    }
}

/// The last change of revision, if only the volume's label has it. This is for stored data: builds before 0.1.0 kept no
/// list of changes.
pub(crate) fn unrecorded(volume: &Volume, known: &Rollout) -> Option<RevisionChange> {
    (known.point.get() > volume.revision_changes.last().map_or(0, |own| own.point)).then(|| last_change(known))
}

/// Updates the rollout state for the next recovery point that was taken before a pod's start.
fn advance(mut rollout: Rollout, point: Point, pods: &[Pod], changes: &mut Vec<RevisionChange>) -> Rollout {
    let pod: Option<&Pod> = pods
        .iter()
        .find(|pod| pod.uid().is_some_and(|uid| Point::tag_of(&uid) == point.tag));
    match pod.map_or_else(|| Some(String::new()), revision_of) {
        None => rollout.job_unix_s = point.unix_s,
        // An unknown first pod is a change, too. Otherwise the next pod would pass for the volume's first.
        Some(revision) if revision == rollout.revision && (pod.is_some() || rollout.point.get() > 0) => {}
        Some(revision) => {
            (rollout.point, rollout.previous) = (point.id(), std::mem::replace(&mut rollout.revision, revision));
            let after_job: bool = std::mem::take(&mut rollout.job_unix_s) + HOOK_S > point.unix_s;
            changes.push(RevisionChange {
                after_job,
                ..last_change(&rollout)
            });
            if after_job {
                rollout.previous.clear();
            }
        }
    }
    Rollout {
        seen: rollout.seen.max(point.id()),
        ..rollout
    }
}

pub(super) async fn note(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    claim: &PersistentVolumeClaim,
) -> Result<(), Error> {
    if is_noted(volume) {
        return Ok(());
    }
    let known: Rollout = known(volume);
    let engines: Engines = health_report.engines(context);
    let request = GetVolumeRequest {
        name: volume.name.clone(),
    };
    let listed = engines
        .call_once("its recovery points were not listed", async |client| {
            client.list_points(request.clone()).await
        })
        .await?;
    let mut pods: Vec<Pod> = groups::pods(&context.client, &claim.namespace().unwrap_or_default()).await?;
    pods.retain(|pod| groups::names(pod, &claim.name_any()));
    let new = listed
        .get_ref()
        .points
        .iter()
        .filter_map(|own| Point::named(&own.name))
        .filter(|point| point.tag != 0 && point.id() > known.seen);
    let mut changes: Vec<RevisionChange> = unrecorded(volume, &known).into_iter().collect();
    let mut rollout: Rollout = new.fold(known.clone(), |rollout, point| {
        advance(rollout, point, &pods, &mut changes)
    });
    // The changes are recorded before the label, which marks these recovery points as seen.
    record(&engines.renewed(), volume, changes).await?;
    if rollout == Rollout::default() {
        // Recovery points were enabled while a pod was already running.
        let is_running = |pod: &&Pod| {
            pod.status
                .as_ref()
                .is_some_and(|status| status.phase.as_deref() == Some("Running"))
        };
        rollout.revision = pods.iter().filter(is_running).find_map(revision_of).unwrap_or_default();
    }
    let request: UpdateVolumeRequest = UpdateVolumeRequest::labelling(&volume.name, [ROLLOUT.set(&rollout)]);
    engines
        .renewed()
        .call_once("its revision was not noted", async |client| {
            client.update_volume(request.clone()).await
        })
        .await?;
    Ok(())
}

async fn record(engines: &Engines, volume: &Volume, revision_changes: Vec<RevisionChange>) -> Result<(), Error> {
    if !revision_changes.is_empty() {
        let request = ProtectVolumeRequest {
            name: volume.name.clone(),
            revision_changes,
            ..Default::default()
        };
        engines
            .call_once("its revisions were not noted", async |client| {
                client.protect_volume(request.clone()).await
            })
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_pod_of_a_revision_counts_and_an_unknown_one_breaks_the_chain() {
        let pod = |(uid, labels)| serde_json::from_value(json!({"metadata": {"uid": uid, "labels": labels}})).unwrap();
        let of = |revision: &str| json!({"pod-template-hash": revision});
        let pods: [Pod; 4] = [("a", of("1")), ("b", of("2")), ("c", of("2")), ("job", json!({}))].map(pod);
        let after = |uids: &[&str]| -> (String, u64) {
            let points = (9000..).zip(uids).map(|(unix_s, uid)| Point {
                unix_s,
                tag: Point::tag_of(uid),
            });
            let rollout: Rollout = points.fold(Rollout::default(), |rollout, point| {
                advance(rollout, point, &pods, &mut Vec::new())
            });
            (rollout.previous, Point::of(rollout.point).unwrap().unix_s)
        };
        assert_eq!(after(&["a", "b", "job", "c"]), ("1".to_owned(), 9001));
        assert_eq!(after(&["a", "job", "c"]), (String::new(), 9002));
        assert_eq!(after(&["gone", "lost"]), (String::new(), 9000));
        assert_eq!(after(&["a", "gone", "c"]), (String::new(), 9002));
    }
}

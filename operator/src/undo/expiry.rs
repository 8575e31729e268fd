//! Deletes the snapshots that reverts leave, which count against a quota and which no tenant can delete otherwise.
//!
//! Each volume's own records name them, so a forged status deletes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::control::{RevertRecord, RevertStage, Volume};
use cairn_client::Failure;
use kube::ResourceExt;

use super::request::{Request, all};
use super::reverts::{end_record, has_snapshot, snapshot_names};
use crate::context::{Context, Error};
use crate::crds::{VolumeRevert, WorkloadRollback};
use crate::health::{self, HealthReport};

const PAUSE: Duration = Duration::from_secs(20);

pub(super) async fn run(context: &Context) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if let Err(error) = reconcile(context).await {
            tracing::debug!(%error, "cannot expire the snapshots of reverts; retrying");
        }
    }
}

/// The snapshots to delete when a revert's record ends; `None` while the record stays.
fn due(own: &RevertRecord, is_requested: bool, now: u64) -> Option<Vec<String>> {
    let has_expired: bool = (1..=now).contains(&own.expires_unix_s);
    match own.stage() {
        // A reservation without its request means that somebody has removed the finalizer.
        RevertStage::Reserved => (!is_requested).then(Vec::new),
        // The kept recovery point is needed for another attempt.
        RevertStage::Prepared if !has_expired => None,
        _ if is_requested && !has_expired => None,
        _ => Some(
            snapshot_names(&own.uid)
                .into_iter()
                .chain([own.kept.clone()])
                .filter(|name| !name.is_empty())
                .collect(),
        ),
    }
}

async fn uids<K: Request>(context: &Context) -> kube::Result<BTreeSet<String>> {
    let requests: Vec<K> = all(&context.client).await?;
    Ok(requests.iter().filter_map(ResourceExt::uid).collect())
}

async fn reconcile(context: &Context) -> Result<(), Error> {
    let report: HealthReport = health::current(context).await?;
    let mut volumes: Vec<Volume> = report.watched_volumes(context).await?;
    volumes.retain(|volume| !volume.reverts.is_empty());
    if volumes.is_empty() {
        return Ok(());
    }
    // Requests are listed after the volumes, because a request exists before its records do.
    let mut requests: BTreeSet<String> = uids::<WorkloadRollback>(context).await?;
    requests.extend(uids::<VolumeRevert>(context).await?);
    // Once a revert has begun, only an administrator can tell whether its volumes fit together.
    for volume in &volumes {
        if let Some(own) = volume.reservation().filter(|own| !requests.contains(&own.uid))
            && has_snapshot(&report.engines(context), &volume.name, &snapshot_names(&own.uid)[0]).await?
        {
            tracing::warn!(
                volume = volume.name,
                own.request,
                "a volume stays reserved for a request that is gone"
            );
            requests.insert(own.uid.clone());
        }
    }
    let mut result: Result<(), Failure> = Ok(());
    for volume in &volumes {
        // While a volume is reserved, the other records stay, because the running revert may need their snapshots.
        for own in volume.reservation().map_or(&volume.reverts[..], std::slice::from_ref) {
            let Some(names) = due(own, requests.contains(&own.uid), cairn_backup::now_unix_s()) else {
                continue;
            };
            result = result.and(end_record(&report.engines(context), &volume.name, own, names).await);
        }
    }
    Ok(result?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_an_aborted_revert_outlives_its_request() {
        use RevertStage::{Prepared, Reserved, Reverted};
        for (stage, is_requested, now, deleted) in [
            (Reverted, true, 9, None),
            (Reverted, true, 10, Some(3)),
            (Reverted, false, 9, Some(3)),
            (Prepared, false, 9, None),
            (Prepared, true, 10, Some(3)),
            (Reserved, true, 10, None),
            (Reserved, false, 10, Some(0)),
        ] {
            let own = RevertRecord {
                stage: stage.into(),
                kept: "point-1".to_owned(),
                expires_unix_s: 10,
                ..RevertRecord::default()
            };
            assert_eq!(
                due(&own, is_requested, now).map(|names| names.len()),
                deleted,
                "{stage:?} {is_requested} {now}"
            );
        }
    }
}

//! The steps of a revert, for the command line and the operator. Each may be repeated.

use cairn_api::control::{
    CreateSnapshotRequest, GetSnapshotRequest, PlanRevertRequest, RevertPlan, RevertProgress, RevertVolumeRequest,
};
use tonic::Response;

use crate::engines::Engines;
use crate::failure::{Failure, Kind};

fn doing(volume: &str) -> String {
    format!("cannot revert volume '{volume}'")
}

/// Plans a revert to the snapshot or recovery point `to`, or else to the last one at or before `unix_s`.
pub async fn plan(engines: &Engines, volume: &str, to: &str, unix_s: Option<u64>) -> Result<RevertPlan, Failure> {
    let mut sum = RevertPlan {
        to: to.to_owned(),
        ..RevertPlan::default()
    };
    loop {
        let request = PlanRevertRequest {
            volume: volume.to_owned(),
            to: sum.to,
            unix_s: unix_s.filter(|_| sum.next_byte == 0),
            first_byte: sum.next_byte,
            write_bytes: sum.write_bytes,
        };
        let page: RevertPlan = engines
            .renewed()
            .call(&doing(volume), async move |client| {
                client.plan_revert(request.clone()).await
            })
            .await?
            .into_inner();
        sum = RevertPlan {
            write_bytes: sum.write_bytes + page.write_bytes,
            trim_bytes: sum.trim_bytes + page.trim_bytes,
            ..page
        };
        if sum.next_byte == 0 {
            return Ok(sum);
        }
    }
}

/// Fails with the plan's obstacle if the revert could not begin even once the volume is detached.
pub fn check(volume: &str, plan: &RevertPlan) -> Result<(), Failure> {
    match plan.obstacle.as_str() {
        "" => Ok(()),
        why => Err(Failure::new(
            Kind::Precondition,
            format!("{}: {why}", doing(volume)),
            "",
        )),
    }
}

/// Keeps the plan's target as a snapshot if it is a recovery point. Fails if the point is gone.
pub async fn keep(engines: &Engines, volume: &str, plan: &RevertPlan) -> Result<(), Failure> {
    if plan.is_point {
        let request = CreateSnapshotRequest {
            volume: volume.to_owned(),
            name: plan.to.clone(),
            ..CreateSnapshotRequest::default()
        };
        engines
            .renewed()
            .call("cannot keep the recovery point", async move |client| {
                client.keep_point(request.clone()).await
            })
            .await?;
    }
    Ok(())
}

/// Begins the revert, unless one has begun with the snapshot `undo`.
pub async fn begin(engines: &Engines, volume: &str, plan: &RevertPlan, undo: &str) -> Result<RevertProgress, Failure> {
    // Keeping a recovery point cannot be undone, so the revert is checked first.
    if plan.is_point {
        let check = RevertPlan {
            to: String::new(),
            ..plan.clone()
        };
        request(engines, volume, &check, undo, "").await?;
    }
    keep(engines, volume, plan).await?;
    request(engines, volume, plan, undo, "").await
}

/// Begins a revert whose target is kept. `reserved_by` is the uid of the volume's reservation, or empty.
pub async fn request(
    engines: &Engines,
    volume: &str,
    plan: &RevertPlan,
    undo: &str,
    reserved_by: &str,
) -> Result<RevertProgress, Failure> {
    let request = RevertVolumeRequest {
        reserved_by: reserved_by.to_owned(),
        volume: volume.to_owned(),
        to: plan.to.clone(),
        undo_snapshot: undo.to_owned(),
        write_bytes: plan.write_bytes,
        volume_id: plan.volume_id,
    };
    engines
        .renewed()
        .call(&doing(volume), async move |client| {
            client.revert_volume(request.clone()).await
        })
        .await
        .map(Response::into_inner)
}

/// The progress of the revert whose undo snapshot is `undo`.
///
/// # Errors
/// [`crate::Kind::Conflict`] if it has not begun, or was cancelled.
pub async fn progress(engines: &Engines, volume: &str, undo: &str) -> Result<RevertProgress, Failure> {
    let request = GetSnapshotRequest {
        volume: volume.to_owned(),
        name: undo.to_owned(),
    };
    engines
        .renewed()
        .call(
            &format!("cannot follow the revert of volume '{volume}'"),
            async move |client| client.get_revert(request.clone()).await,
        )
        .await
        .map(Response::into_inner)
}

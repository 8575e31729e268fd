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

/// What a revert to the snapshot or point `to` would change, or else to the last one by `unix_s`.
///
/// # Errors
/// The engine's refusal.
pub async fn plan(engines: &Engines, volume: &str, to: &str, unix_s: Option<u64>) -> Result<RevertPlan, Failure> {
    let mut sum: RevertPlan = RevertPlan {
        to: to.to_owned(),
        ..RevertPlan::default()
    };
    loop {
        let request: PlanRevertRequest = PlanRevertRequest {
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

/// Whether the revert could begin once the volume is detached.
///
/// # Errors
/// The plan's obstacle.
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

/// Makes sure that the plan's target is a snapshot.
///
/// # Errors
/// If the point is gone.
pub async fn keep(engines: &Engines, volume: &str, plan: &RevertPlan) -> Result<(), Failure> {
    if plan.is_point {
        let request: CreateSnapshotRequest = CreateSnapshotRequest {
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
///
/// # Errors
/// The engine's refusal.
pub async fn begin(engines: &Engines, volume: &str, plan: &RevertPlan, undo: &str) -> Result<RevertProgress, Failure> {
    // A point that is kept no longer gives way, so a refusal has to come first.
    if plan.is_point {
        let check: RevertPlan = RevertPlan {
            to: String::new(),
            ..plan.clone()
        };
        request(engines, volume, &check, undo, "").await?;
    }
    keep(engines, volume, plan).await?;
    request(engines, volume, plan, undo, "").await
}

/// Begins a revert whose target is kept. `reserved_by` is the uid of the volume's reservation, or empty.
///
/// # Errors
/// The engine's refusal.
pub async fn request(
    engines: &Engines,
    volume: &str,
    plan: &RevertPlan,
    undo: &str,
    reserved_by: &str,
) -> Result<RevertProgress, Failure> {
    let request: RevertVolumeRequest = RevertVolumeRequest {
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

/// How far that revert is.
///
/// # Errors
/// [`crate::Kind::Conflict`] if it has not begun, or was cancelled.
pub async fn progress(engines: &Engines, volume: &str, undo: &str) -> Result<RevertProgress, Failure> {
    let request: GetSnapshotRequest = GetSnapshotRequest {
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

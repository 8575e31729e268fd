//! The `VolumeRevert` controller.
//!
//! A revert with `otherClaims` or `keepDays` is a [`request`] with phases, in [`multi_pvc`]: it reserves its volumes, its deletion
//! aborts it, and its snapshots expire. Any other is carried out here, as one revert by the engines. It has no finalizer, leaves no record
//! on its volume, and keeps its snapshots. [`target`] has what both need.
//!
//! The undo snapshot is named after the object's uid, and the engines begin only one revert for each name. So an
//! operator that is killed before it writes the status does not revert twice. A request expires, so that a forgotten
//! one does not run at a later restart of a pod.

mod multi_pvc;
mod target;

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{RevertPlan, RevertProgress};
use cairn_api::units::ByteSize;
use cairn_client::{Engines, Failure, Kind, revert};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::controller::Action;

use crate::conditions::{Finding, conditions, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{VolumeRevert, VolumeRevertStatus};
use crate::undo::pending::{FAILED, REVERTED, REVERTING, has_phases, has_reason};
use crate::undo::request::{self, CONFIRMATION_S, RESTORED};
use crate::undo::reverts;
use crate::{decoding, health};

const MANAGER: &str = "cairn-operator-revert";

pub(crate) async fn run(context: Arc<Context>) {
    decoding::control(context.watching.clone(), context, reconcile).await;
}

fn waiting(why: String) -> Finding {
    Finding::underway("Ready", "Waiting", why)
}

async fn reconcile(cached: Arc<VolumeRevert>, context: Arc<Context>) -> Result<Action, Error> {
    if has_phases(&cached) {
        return request::reconcile(cached, context).await;
    }
    let reverts: Api<VolumeRevert> = Api::namespaced(context.client.clone(), &cached.namespace().unwrap_or_default());
    // The object is read from the API server, because the cache may lack its latest status.
    let Some(object) = decoding::get(&reverts, &cached.name_any())
        .await?
        .filter(|own| !has_reason(own, &[REVERTED, FAILED]) && own.metadata.deletion_timestamp.is_none())
    else {
        return Ok(Action::await_change());
    };
    let old: VolumeRevertStatus = object.status.clone().unwrap_or_default();
    let mut status: VolumeRevertStatus = old.clone();
    let finding: [Finding; 1] = [match step(&context, &object, &mut status).await {
        Err(Error::Engine(failure)) if matches!(failure.kind, Kind::NotFound | Kind::Usage | Kind::Conflict) => {
            Finding::bad("Ready", FAILED, failure.what)
        }
        Err(Error::Engine(failure)) if !has_reason(&object, &[REVERTING]) => waiting(failure.what),
        other => other?,
    }];
    let generation: i64 = object.metadata.generation.unwrap_or_default();
    status.conditions = conditions(&old.conditions, &finding, generation);
    write_status(&context.client, MANAGER, &object, &status).await?;
    context
        .emit_events(&object, &transitions(&old.conditions, &finding))
        .await;
    Ok(Action::requeue(Duration::from_secs(2)))
}

async fn step(context: &Context, object: &VolumeRevert, status: &mut VolumeRevertStatus) -> Result<Finding, Error> {
    let engines: Engines = health::engines(context).await?;
    let [undo, _]: [String; 2] = reverts::snapshot_names(&object.uid().unwrap_or_default());
    let volume: String = target::volume(&context.client, object).await?;
    if !status.snapshot.is_empty() {
        match revert::progress(&engines, &volume, &undo).await {
            Err(failure) if failure.kind == Kind::Conflict && !has_reason(object, &[REVERTING]) => {}
            progress => return Ok(begun(&progress?, undo, status)),
        }
    }
    check_current(object)?;
    // Otherwise this revert would begin as soon as another request's reservation ends, and leave one of that request's
    // PVCs at a different time than the rest.
    reverts::require_unreserved(&reverts::read(&engines, &volume).await?, &object.spec.claim, "")?;
    if status.snapshot.is_empty() {
        let plan: RevertPlan = choose(context, &engines, object, &volume).await?;
        (status.plan, status.volume, status.snapshot) = (describe(&plan), volume, plan.to);
        return Ok(waiting("the snapshot is chosen".to_owned()));
    }
    if let Some(pod) = target::running_pod(&context.client, object).await? {
        return Ok(waiting(format!("pod {pod} uses the PVC: scale its workload to zero")));
    }
    let plan: RevertPlan = revert::plan(&engines, &volume, &status.snapshot, None).await?;
    let progress: RevertProgress = revert::begin(&engines, &volume, &plan, &undo).await?;
    status.plan = describe(&plan);
    Ok(begun(&progress, undo, status))
}

fn check_current(object: &VolumeRevert) -> Result<(), Failure> {
    let age_s: i64 = object
        .creation_timestamp()
        .map_or(0, |created| Timestamp::now().as_second() - created.0.as_second());
    let why: &str = if object.labels().contains_key(RESTORED) {
        "it was restored from a backup"
    } else if age_s > CONFIRMATION_S.cast_signed() {
        "it could not begin within an hour"
    } else {
        return Ok(());
    };
    Err(Failure::new(
        Kind::Conflict,
        format!("nothing was reverted, because {why}"),
        "",
    ))
}

/// Chooses the snapshot to revert to. A recovery point is made permanent at once, so that it does not expire while the
/// revert waits.
async fn choose(
    context: &Context,
    engines: &Engines,
    object: &VolumeRevert,
    volume: &str,
) -> Result<RevertPlan, Error> {
    target::require_complete(&context.client, object).await?;
    let time: Option<&Time> = object.spec.time.as_ref();
    let unix_s: Option<u64> = time.and_then(|time| time.0.as_second().try_into().ok());
    let to: String = target::moment(&context.client, object, volume).await?;
    let plan: RevertPlan = revert::plan(engines, volume, &to, unix_s).await?;
    revert::check(volume, &plan)?;
    revert::keep(engines, volume, &plan).await?;
    Ok(plan)
}

fn describe(plan: &RevertPlan) -> String {
    format!(
        "to {}: {} to write back, {} to discard",
        cairn_backup::time_text(plan.unix_s),
        ByteSize(plan.write_bytes),
        ByteSize(plan.trim_bytes)
    )
}

fn begun(progress: &RevertProgress, undo: String, status: &mut VolumeRevertStatus) -> Finding {
    status.undo_snapshot = undo;
    match progress.obstacle.as_str() {
        _ if progress.done => Finding::good("Ready", REVERTED, "pods can use the PVC again"),
        "" => Finding::underway("Ready", REVERTING, format!("at {}%", reverts::percent(progress))),
        obstacle => Finding::underway("Ready", REVERTING, format!("it waits: {obstacle}")),
    }
}

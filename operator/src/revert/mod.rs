//! The `VolumeRevert` controller: a [`request`] that reverts one PVC or several, all or none.
//!
//! The undo snapshot is named after the object's uid, and the engines begin only one revert for each name. So an
//! operator that is killed before it writes the status does not revert twice.

mod target;

use std::sync::Arc;

use cairn_api::control::RevertStage;
use cairn_api::units::ByteSize;
use cairn_client::{Failure, Kind};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::context::{Context, Error};
use crate::crds::{ClaimRevert, Phase, Progress, VolumeRevert, VolumeRevertStatus};
use crate::decoding;
use crate::undo::consistency;
use crate::undo::request::{self, Pass, Request, Step, misplaced};
use crate::undo::reverts::{Group, KEEP_DAYS, Member, snapshot_names};

pub(crate) async fn run(context: Arc<Context>) {
    decoding::control(context.watching.clone(), context, request::reconcile::<VolumeRevert>).await;
}

impl Request for VolumeRevert {
    const PLANNING_S_MAX: u64 = request::CONFIRMATION_S;

    fn parts(status: &mut Self::Status) -> (&mut Option<Progress>, &mut Vec<Condition>) {
        (&mut status.progress, &mut status.conditions)
    }

    fn reason(phase: Phase) -> &'static str {
        match phase {
            Phase::Planning | Phase::Planned | Phase::Stopping => "Waiting",
            Phase::Succeeded => "Reverted",
            Phase::Failed => "RevertFailed",
            _ => "Reverting",
        }
    }

    fn message(phase: Phase) -> &'static str {
        match phase {
            Phase::Planning | Phase::Planned | Phase::Stopping => "the snapshot is chosen",
            Phase::Succeeded => "pods can use the PVCs again",
            _ => "the PVCs are being reverted",
        }
    }

    /// See [`with_progress`] for a revert that has begun while its status says that it waits.
    async fn reached(&self, pass: &Pass<'_>, status: &Self::Status) -> Result<Option<Phase>, Error> {
        if pass.phase != Phase::Planning {
            return Ok(None);
        }
        let group: Group<'_> = Group::of(pass, &status.reverts, true).await?;
        Ok(group.has_begun().await?.then_some(Phase::Starting))
    }

    fn status_or_default(&self) -> Self::Status {
        with_progress(&self.spec.claim, self.status.clone().unwrap_or_default())
    }

    async fn step(&self, pass: &Pass<'_>, status: &mut Self::Status) -> Result<Step, Error> {
        if pass.phase == Phase::Planning {
            return plan(self, pass, status).await;
        }
        let needs_all: bool = matches!(pass.phase, Phase::Planned | Phase::Stopping | Phase::Reverting);
        let group: Group<'_> = Group::of(pass, &status.reverts, needs_all).await?;
        let (waiting, next): (Option<String>, Phase) = match pass.phase {
            Phase::Planned => {
                let pod: Option<String> = target::user(pass.client, self, group.attached().is_some()).await?;
                (
                    pod.map(|pod| format!("pod {pod} uses a PVC: stop its workload")),
                    Phase::Stopping,
                )
            }
            Phase::Stopping => {
                group.reserve().await?;
                (group.detach().await?, Phase::Reverting)
            }
            Phase::Reverting => (group.revert().await?, Phase::Starting),
            Phase::Starting if group.is_unreserved() && group.members.len() < status.reverts.len() => {
                return Ok(Step::Fail(Failure::new(
                    Kind::NotFound,
                    "a PVC of the revert is gone",
                    "",
                )));
            }
            Phase::Starting if group.is_unreserved() => match group.follow().await {
                Err(failure) if failure.kind == Kind::Conflict => return Ok(Step::Fail(failure)),
                waiting => (waiting?, Phase::Succeeded),
            },
            Phase::Starting => (
                release(self, &group, RevertStage::Reverted).await.map(|()| None)?,
                Phase::Succeeded,
            ),
            Phase::TakingBack => (group.take_back().await, Phase::Restarting),
            Phase::Restarting => (
                release(self, &group, RevertStage::Prepared).await.map(|()| None)?,
                Phase::Failed,
            ),
            other => return Err(misplaced(other)),
        };
        match pass.phase {
            Phase::Reverting | Phase::Starting => [status.undo_snapshot, _] = snapshot_names(&pass.uid),
            Phase::Restarting => status.undo_snapshot.clear(),
            _ => {}
        }
        Ok(waiting.map_or(Step::Next(next), Step::Wait))
    }
}

async fn plan(object: &VolumeRevert, pass: &Pass<'_>, status: &mut VolumeRevertStatus) -> Result<Step, Error> {
    status.volume = target::volume(pass.client, object).await?;
    let to: String = target::moment(pass.client, object, &status.volume).await?;
    let mut members: Vec<Member> = Vec::new();
    for claim in target::claims(object) {
        members.push(Member::find(pass, claim, "", &to).await?);
    }
    if object.spec.time.is_some() {
        members.iter_mut().for_each(Member::allow_time);
    }
    target::require_complete(pass.client, object).await?;
    let group: Group<'_> = Group { pass, members };
    let reverts: Vec<ClaimRevert> = group.plan(false).await?;
    if !object.spec.allow_different_instants {
        consistency::require_one(&group, &reverts, |_, _| true, "set allowDifferentInstants: true").await?;
    }
    if let Some(own) = reverts.iter().find(|own| own.claim == object.spec.claim) {
        let (write, trim): (ByteSize, ByteSize) = (ByteSize(own.write_bytes), ByteSize(own.trim_bytes));
        status.plan = format!("to {}: {write} to write back, {trim} to discard", own.time);
        status.snapshot.clone_from(&own.snapshot);
    }
    status.reverts = reverts;
    group.keep(keep_days(object)).await?;
    Ok(Step::Next(Phase::Planned))
}

async fn release(object: &VolumeRevert, group: &Group<'_>, stage: RevertStage) -> Result<(), Error> {
    match keep_days(object) {
        Some(_) => group.release(stage).await,
        None => group.release_without_record(stage).await,
    }
}

/// The days after which the revert's snapshots are deleted; `None` if they stay.
fn keep_days(object: &VolumeRevert) -> Option<u16> {
    let default: Option<u16> = (!object.spec.other_claims.is_empty()).then_some(KEEP_DAYS);
    object.spec.keep_days.or(default)
}

/// Stored data: the progress of a revert whose status has only a condition, as release 0.1.0 wrote it for a single PVC.
/// Without this, a finished revert would run again. One that was waiting is planned again, unless it has begun unnoticed.
///
/// One that has begun goes to `Starting`, which has no way back, and is only followed there. It has no reservation, so
/// clients may write as soon as it ends, and beginning it again or taking it back would discard their data.
fn with_progress(claim: &str, mut status: VolumeRevertStatus) -> VolumeRevertStatus {
    if status.progress.is_some() {
        return status;
    }
    let is_reported = |phase: &Phase| {
        status
            .conditions
            .iter()
            .any(|own| own.reason == VolumeRevert::reason(*phase))
    };
    let phase: Option<Phase> = [Phase::Succeeded, Phase::Failed, Phase::Starting]
        .into_iter()
        .find(is_reported);
    status.progress = phase.map(|phase| Progress {
        phase,
        ..Progress::default()
    });
    status.reverts = Vec::from_iter((!status.snapshot.is_empty()).then(|| ClaimRevert {
        claim: claim.to_owned(),
        volume: status.volume.clone(),
        snapshot: status.snapshot.clone(),
        ..ClaimRevert::default()
    }));
    status
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::undo::reverts::is_pending;

    fn object(spec: &Value, status: Value) -> VolumeRevert {
        let mut object = crate::fakes::resource("VolumeRevert", "shop", "it", spec);
        object["status"] = status;
        serde_json::from_value(object).unwrap()
    }

    fn condition(reason: &str) -> Value {
        let ready = json!({"type": "Ready", "status": "False", "reason": reason, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        json!({"conditions": [ready], "volume": "v", "snapshot": "noon"})
    }

    #[test]
    fn a_revert_is_pending_for_its_pvcs_until_it_has_ended() {
        let phase = |phase: &str| json!({"progress": {"phase": phase, "since": 0}});
        let (one, two) = (
            json!({"claim": "wal"}),
            json!({"claim": "data", "otherClaims": ["wal"]}),
        );
        for (spec, status, expected) in [
            (&one, Value::Null, false),
            (&one, phase("Planned"), true),
            (&one, condition("Reverting"), true),
            (&one, condition("RevertFailed"), false),
            (&one, condition("Reverted"), false),
            (&two, Value::Null, false),
            (&two, phase("Planned"), true),
            (&two, phase("Failed"), false),
        ] {
            let object = object(spec, status);
            assert_eq!(
                ["wal", "log"].map(|claim| is_pending(&object, claim)),
                [expected, false],
                "{object:?}"
            );
        }
    }

    #[test]
    fn a_status_without_progress_goes_on_from_its_condition() {
        let stored = |reason: &str| object(&json!({"claim": "wal"}), condition(reason));
        assert_eq!(
            ["Waiting", "Reverting", "Reverted", "RevertFailed"].map(|reason| stored(reason).phase()),
            [Phase::Planning, Phase::Starting, Phase::Succeeded, Phase::Failed]
        );
        let reverts = stored("Waiting").status_or_default().reverts;
        assert_eq!(
            [&reverts[0].claim, &reverts[0].volume, &reverts[0].snapshot],
            ["wal", "v", "noon"]
        );
    }

    #[test]
    fn only_a_single_pvc_keeps_its_snapshots_by_default() {
        let days = |spec: Value| keep_days(&object(&spec, Value::Null));
        assert_eq!(days(json!({"claim": "a"})), None);
        assert_eq!(days(json!({"claim": "a", "keepDays": 2})), Some(2));
        assert_eq!(days(json!({"claim": "a", "otherClaims": ["b"]})), Some(KEEP_DAYS));
    }
}

//! A `VolumeRevert` with several PVCs, or whose snapshots expire.

use cairn_api::control::RevertStage;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::target;
use crate::context::Error;
use crate::crds::{ClaimRevert, Phase, Progress, VolumeRevert, VolumeRevertStatus};
use crate::undo::consistency;
use crate::undo::pending::{FAILED, REVERTED, REVERTING};
use crate::undo::request::{Pass, Request, Step, misplaced};
use crate::undo::reverts::{Group, KEEP_DAYS, Member, snapshot_names};

impl Request for VolumeRevert {
    fn parts(status: &mut Self::Status) -> (&mut Option<Progress>, &mut Vec<Condition>) {
        (&mut status.progress, &mut status.conditions)
    }

    fn reason(phase: Phase) -> &'static str {
        match phase {
            Phase::Planning | Phase::Planned | Phase::Stopping => "Waiting",
            Phase::Succeeded => REVERTED,
            Phase::Failed => FAILED,
            _ => REVERTING,
        }
    }

    async fn step(&self, pass: &Pass<'_>, status: &mut Self::Status) -> Result<Step, Error> {
        if pass.phase == Phase::Planning {
            return plan(self, pass, status).await;
        }
        let needs_all: bool = matches!(pass.phase, Phase::Planned | Phase::Stopping | Phase::Reverting);
        let group: Group<'_> = Group::of(pass, &status.reverts, needs_all).await?;
        let (waiting, next): (Option<String>, Phase) = match pass.phase {
            Phase::Planned => {
                let pod: Option<String> = target::running_pod(pass.client, self).await?;
                (
                    pod.map(|pod| format!("pod {pod} uses a PVC: stop its workload")),
                    Phase::Stopping,
                )
            }
            Phase::Stopping => (group.reserve().await.map(|()| group.attached())?, Phase::Reverting),
            Phase::Reverting => (group.revert().await?, Phase::Starting),
            Phase::Starting => (
                group.release(RevertStage::Reverted).await.map(|()| None)?,
                Phase::Succeeded,
            ),
            Phase::TakingBack => (group.take_back().await, Phase::Restarting),
            Phase::Restarting => (
                group.release(RevertStage::Prepared).await.map(|()| None)?,
                Phase::Failed,
            ),
            other => return Err(misplaced(other)),
        };
        if next == Phase::Succeeded {
            [status.undo_snapshot, _] = snapshot_names(&pass.uid);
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
    target::require_complete(pass.client, object).await?;
    let group: Group<'_> = Group { pass, members };
    let reverts: Vec<ClaimRevert> = group.plan(false).await?;
    if !object.spec.allow_different_instants {
        consistency::require_one(&group, &reverts, |_, _| true, "set allowDifferentInstants: true").await?;
    }
    status.reverts = reverts;
    group.keep(object.spec.keep_days.unwrap_or(KEEP_DAYS)).await?;
    Ok(Step::Next(Phase::Planned))
}

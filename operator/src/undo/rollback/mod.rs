//! `WorkloadRollback`: stops a workload, reverts its PVCs, restores a pod template, and starts it again.

mod history;
mod plan;
mod revisions;
mod workload;

use cairn_api::control::RevertStage;
use cairn_client::Kind;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use kube::api::Api;
use serde_json::{Value, json};

use self::workload::Workload;
use super::request::{Pass, Request, Step, misplaced, refusal};
use super::reverts::{Group, KEEP_DAYS};
use crate::context::Error;
use crate::crds::{Phase, Progress, RollbackPlan, WorkloadRollback, WorkloadRollbackSpec, WorkloadRollbackStatus};
use crate::decoding;
use crate::objects::{Objects, is_terminating};

impl Request for WorkloadRollback {
    fn parts(status: &mut Self::Status) -> (&mut Option<Progress>, &mut Vec<Condition>) {
        (&mut status.progress, &mut status.conditions)
    }

    fn reason(phase: Phase) -> &'static str {
        match phase {
            Phase::Planning | Phase::Planned => "Waiting",
            Phase::Succeeded => "RolledBack",
            Phase::Failed => "RollbackFailed",
            _ => "RollingBack",
        }
    }

    async fn step(&self, pass: &Pass<'_>, status: &mut Self::Status) -> Result<Step, Error> {
        let plan: RollbackPlan = status.plan.clone().unwrap_or_default();
        let (waiting, next): (Option<String>, Phase) = match pass.phase {
            Phase::Planned if !self.spec.confirmed => {
                return Ok(Step::Wait("set spec.confirmed to carry the plan out".to_owned()));
            }
            Phase::Planning | Phase::Planned => return prepare(self, pass, status).await,
            Phase::Stopping => (stop(self, pass, &plan).await?, Phase::Reverting),
            Phase::Reverting => (
                Group::of(pass, &plan.reverts, true).await?.revert().await?,
                Phase::RestoringTemplate,
            ),
            Phase::RestoringTemplate => (restore(self, pass, &plan).await?, Phase::Starting),
            Phase::Starting => {
                status.left_stopped = start(self, pass, &plan, RevertStage::Reverted).await?;
                (None, Phase::Succeeded)
            }
            Phase::TakingBack => (
                Group::of(pass, &plan.reverts, false).await?.take_back().await,
                Phase::Restarting,
            ),
            Phase::Restarting => {
                status.left_stopped = start(self, pass, &plan, RevertStage::Prepared).await?;
                (None, Phase::Failed)
            }
            other => return Err(misplaced(other)),
        };
        Ok(waiting.map_or(Step::Next(next), Step::Wait))
    }
}

fn changed(workload: &Workload) -> Error {
    refusal(
        Kind::Conflict,
        format!("{} has changed since the plan was made", workload.title),
        "repeat the command",
    )
}

/// Refuses a second rollback of the same workload, which would take the first one's zero replicas for the real count.
async fn require_alone(object: &WorkloadRollback, pass: &Pass<'_>) -> Result<(), Error> {
    let all: Vec<WorkloadRollback> = decoding::list(&Api::namespaced(pass.client.clone(), &pass.namespace)).await?;
    let is_running = |other: &&WorkloadRollback| {
        (other.spec.kind, &other.spec.name) == (object.spec.kind, &object.spec.name)
            && !matches!(
                other.phase(),
                Phase::Planning | Phase::Planned | Phase::Succeeded | Phase::Failed
            )
    };
    all.iter().find(is_running).map_or(Ok(()), |other| {
        Err(refusal(
            Kind::Conflict,
            format!("WorkloadRollback {} is under way", other.name_any()),
            "wait for it, or delete it to take it back",
        ))
    })
}

/// Plans the rollback. After the confirmation it is planned again, and the two plans must match.
async fn prepare(
    object: &WorkloadRollback,
    pass: &Pass<'_>,
    status: &mut WorkloadRollbackStatus,
) -> Result<Step, Error> {
    require_alone(object, pass).await?;
    let workload: Workload = Workload::find(pass, &object.spec).await?;
    let plan: RollbackPlan = plan::make(pass, &workload, &object.spec, &mut status.revisions).await?;
    let next: Phase = match status.plan.as_ref().filter(|_| pass.phase == Phase::Planned) {
        None => Phase::Planned,
        Some(shown) if plan::is_same(shown, &plan) => {
            Group::of(pass, &plan.reverts, true)
                .await?
                .keep(Some(KEEP_DAYS))
                .await?;
            Phase::Stopping
        }
        Some(_) => return Err(changed(&workload)),
    };
    status.plan = Some(plan);
    Ok(Step::Next(next))
}

/// Reads the workload with the PVCs of the planned revision. The default choice would change once that is restored.
async fn planned(object: &WorkloadRollback, pass: &Pass<'_>, plan: &RollbackPlan) -> Result<Workload, Error> {
    let mut spec: WorkloadRollbackSpec = object.spec.clone();
    spec.revision.clone_from(&plan.revision);
    Workload::find(pass, &spec).await
}

async fn stop(object: &WorkloadRollback, pass: &Pass<'_>, plan: &RollbackPlan) -> Result<Option<String>, Error> {
    let workload: Workload = planned(object, pass, plan).await?;
    workload.check()?;
    if workload.revisions.last().is_none_or(|own| own.name != plan.current) {
        return Err(changed(&workload));
    }
    let group: Group<'_> = Group::of(pass, &plan.reverts, true).await?;
    group.reserve().await?;
    let waiting: Option<String> = match workload.stop(pass).await? {
        None => group.detach().await?,
        stopping => stopping,
    };
    // The rollout may have reached another PVC meanwhile.
    if waiting.is_none() && !plan::still_covers(pass, &workload, plan, object.spec.to.is_empty()).await? {
        return Err(changed(&workload));
    }
    Ok(waiting)
}

/// Restores the pod template, and returns what that waits for. A deployment tool may have scaled the workload up
/// meanwhile. Those pods could not attach their volumes, and are stopped before the reservation ends.
async fn restore(object: &WorkloadRollback, pass: &Pass<'_>, plan: &RollbackPlan) -> Result<Option<String>, Error> {
    let workload: Workload = planned(object, pass, plan).await?;
    let is_aborted: bool = pass.is_deleted;
    if !plan.revision.is_empty() {
        let found = workload.revisions.iter().find(|own| own.name == plan.revision);
        let template: &Value = &found.ok_or_else(|| changed(&workload))?.template;
        // The API server may add defaults, so the template is compared with what it would store.
        match workload.set_template(template, true).await {
            Ok(false) => {}
            Err(Error::Kube(kube::Error::Api(status))) if status.code == 409 => {
                return Ok(Some(status.message.clone()));
            }
            Err(_) if *template == workload.object["spec"]["template"] => {}
            _ if is_aborted => return Err(refusal(Kind::Conflict, "the request was deleted", "")),
            Err(error) => return Err(error),
            Ok(true) if workload.unobserved().is_some() => return Ok(workload.unobserved()),
            // Somebody has deployed a fix meanwhile.
            Ok(true) if workload.revisions.last().is_none_or(|own| own.name != plan.current) => {
                return Err(changed(&workload));
            }
            Ok(true) => {
                workload.set_template(template, false).await?;
                pass.changed("restored", "the template");
                return Ok(Some("the pod template is restored".to_owned()));
            }
        }
    }
    Ok(workload.stop(pass).await?.filter(|_| !is_aborted))
}

/// Why the workload must not be scaled up.
fn obstacle(workload: &Workload, plan: &RollbackPlan, stage: RevertStage) -> Option<String> {
    let is_unchanged: bool = workload.revisions.last().is_some_and(|own| own.name == plan.current);
    let why: String = match workload.missing(plan.reverts.iter().map(|own| own.claim.as_str())) {
        Some(claim) => format!("PVC {claim} is gone, and a pod would get an empty one beside its others"),
        None if stage == RevertStage::Prepared && plan.is_mid_rollout && is_unchanged => {
            "all its pods would start with the new revision".to_owned()
        }
        None => return None,
    };
    (workload.object["spec"]["replicas"] == 0 && plan.replicas > 0).then(|| {
        format!(
            "{} stays at zero replicas instead of {}, because {why}",
            workload.title, plan.replicas
        )
    })
}

/// Ends the reservations and scales the workload up. Returns why it stays at zero replicas, if it does.
async fn start(
    object: &WorkloadRollback,
    pass: &Pass<'_>,
    plan: &RollbackPlan,
    stage: RevertStage,
) -> Result<Option<String>, Error> {
    Group::of(pass, &plan.reverts, false).await?.release(stage).await?;
    // The request's finalizer must not block the namespace's deletion, even if the permission to edit workloads has
    // ended.
    if is_terminating(
        &Objects::new(pass.client, "", "Namespace", None)
            .get(&pass.namespace)
            .await?,
    ) {
        return Ok(None);
    }
    let annotations: Value = if stage == RevertStage::Reverted {
        plan::annotations(plan)
    } else {
        json!({})
    };
    let workload: Workload = match planned(object, pass, plan).await {
        Err(Error::Engine(failure)) if failure.kind == Kind::NotFound => return Ok(None),
        found => found?,
    };
    let why: Option<String> = obstacle(&workload, plan, stage);
    let replicas: u32 = if why.is_none() { plan.replicas } else { 0 };
    workload.start(pass, replicas, &annotations).await.map(|()| why)
}

//! `kubectl cairn undo`: rolls a workload's pod template and its volumes back together.
//!
//! One patch stores the plan in the workload and scales it to zero, and one removes the plan and scales it up. Every step between them
//! can be repeated: a revert is identified by the name of its undo snapshot.

mod plan;
mod workload;

use serde_json::{Value, json};

use self::plan::{Plan, UNDONE};
use self::workload::Workload;
use super::kubectl::{Kubectl, name, text};
use super::plugin::pod::Pod;
use super::wait;
use crate::args::{GlobalArgs, UndoArgs};
use crate::error::{CliError, Kind};
use crate::output::{Output, confirms, remark};
use crate::views::{RevertView, View as _};

const RECORD: &str = "cairn.storage/undo";

pub(crate) fn run(global: &GlobalArgs, args: &UndoArgs) -> Result<(), CliError> {
    let kubectl: Kubectl = Kubectl::new(global).pinned();
    let pod: Pod = Pod::find(&kubectl, "engine", true)?;
    let workload: Workload = Workload::find(
        args.namespace
            .iter()
            .fold(kubectl, |kubectl, namespace| kubectl.in_namespace(namespace)),
        &args.workload,
    )?;
    let mut plan: Plan = match recorded(&workload, args)? {
        Some(plan) => plan,
        None => plan::make(&workload, &pod, args)?,
    };
    if !args.dry_run {
        remark(&plan.shown.table());
        if !args.yes && !confirms("Its pods will be stopped.") {
            return Err(CliError::new(
                Kind::Refused,
                "nothing was changed",
                "to roll it back, add --yes",
            ));
        }
        let remedy: String = format!(
            "repeat the command to continue. To give up, run `kubectl annotate {} {RECORD}-`, and scale it to {}",
            workload.title(),
            plan.replicas
        );
        stop(&workload, &pod, &plan)
            .and_then(|()| complete(&workload, &pod, &mut plan))
            .map_err(|error| error.with_remedy(remedy))?;
    }
    Output(global.output).show(&plan.shown)
}

/// The plan of an interrupted run. Whoever may edit the workload can write one, so it counts only for the workload's own volumes.
fn recorded(workload: &Workload, args: &UndoArgs) -> Result<Option<Plan>, CliError> {
    let Some(record) = workload.object["metadata"]["annotations"][RECORD].as_str() else {
        return Ok(None);
    };
    let own: Vec<Option<String>> = workload
        .claims()?
        .iter()
        .map(|claim| workload.volume_of(claim))
        .collect::<Result<_, _>>()?;
    // Two patches of its own may have raised the generation.
    let is_valid = |plan: &Plan| {
        workload.object["spec"]["replicas"] == 0
            && plan.to == args.to
            && workload.generation().wrapping_sub(plan.generation) <= 2
            && reverts(plan).all(|revert| own.contains(&Some(revert.volume.clone())))
    };
    let stale = || {
        CliError::new(
            Kind::Conflict,
            format!(
                "{} has the record of a rollback with other flags, or has changed since",
                workload.title()
            ),
            format!(
                "check its data, and run `kubectl annotate {} {RECORD}-`",
                workload.title()
            ),
        )
    };
    let plan: Plan = serde_json::from_str(record).ok().filter(is_valid).ok_or_else(stale)?;
    remark("Resuming an interrupted rollback.");
    Ok(Some(plan))
}

fn reverts(plan: &Plan) -> impl Iterator<Item = &RevertView> {
    plan.shown.claims.iter().filter_map(|(_, revert)| revert.as_ref())
}

fn until(workload: &Workload, what: &str, probe: impl FnMut() -> Result<bool, CliError>) -> Result<(), CliError> {
    wait::until(text(&workload.object["metadata"]["namespace"]), what, || Ok(()), probe)
}

fn stop(workload: &Workload, pod: &Pod, plan: &Plan) -> Result<(), CliError> {
    for revert in reverts(plan) {
        pod.json::<RevertView>(&[
            "volume",
            "revert",
            &revert.volume,
            &format!("--to={}", revert.to),
            "--keep",
        ])?;
    }
    // A rollout that has reached another pod meanwhile has changed the status, and needs another plan.
    let now: Value = workload.kubectl.get(&[&workload.title()])?;
    if ["/metadata/generation", "/status/updatedReplicas"]
        .iter()
        .any(|field| now.pointer(field) != workload.object.pointer(field))
    {
        return Err(CliError::new(
            Kind::Conflict,
            format!("{} has changed meanwhile", workload.title()),
            "",
        ));
    }
    let patch: Value = json!({"metadata": {"annotations": {RECORD: json!(plan).to_string()}}, "spec": {"replicas": 0}});
    workload.kubectl.patch(text(&now["kind"]), name(&now), &patch)?;
    let claims: Vec<&str> = plan.shown.claims.iter().map(|(claim, _)| claim.as_str()).collect();
    until(workload, "its pods have ended", || workload.is_stopped(&claims))?;
    reverts(plan).try_for_each(|revert| {
        until(workload, &format!("volume {} is detached", revert.volume), || {
            Ok(pod.json::<Value>(&["volume", "show", &revert.volume])?["attached_to"].is_null())
        })
    })
}

fn complete(workload: &Workload, pod: &Pod, plan: &mut Plan) -> Result<(), CliError> {
    let (kubectl, title): (&Kubectl, String) = (&workload.kubectl, workload.title());
    for revert in plan.shown.claims.iter_mut().filter_map(|(_, revert)| revert.as_mut()) {
        *revert = pod.json(&[
            "volume",
            "revert",
            &revert.volume,
            &format!("--to={}", revert.to),
            &format!("--undo-snapshot={}", plan.undo_snapshot),
        ])?;
    }
    if let Some(template) = &plan.template {
        let patch: Value = json!([{"op": "test", "path": "/spec/replicas", "value": 0}, {"op": "replace", "path": "/spec/template", "value": template}]);
        kubectl.run(&["patch", &title, "--type=json", "--patch", &patch.to_string()])?;
        until(workload, "its controller has seen the revision", || {
            kubectl
                .get(&[&title])
                .map(|now| now["status"]["observedGeneration"] == now["metadata"]["generation"])
        })?;
    }
    let patch: Value =
        json!({"metadata": {"annotations": {RECORD: null, UNDONE: plan.from}}, "spec": {"replicas": plan.replicas}});
    kubectl.patch(text(&workload.object["kind"]), name(&workload.object), &patch)
}

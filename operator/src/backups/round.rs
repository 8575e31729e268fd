//! One run of a backup schedule: back up, verify by test restore, apply retention. A failure for one PVC does not block the others.

use anyhow::{Context as _, Result};
use cairn_backup::{
    AroundCut, BackupId, Cluster, Error, KUBERNETES_LABEL, Listed, Made, Order, Repository, Target, now_unix_s,
};
use kube::ResourceExt as _;
use tokio::runtime::Handle;

use super::plan::Plan;
use super::pod::TIMEOUT;
use crate::claims::Claim;
use crate::hooks::{Budget, Hooks, Quiesced};

pub(super) fn run(plan: &Plan, cluster: &Cluster, target: &Target, hooks: &Hooks, runtime: &Handle) -> Result<()> {
    let repository: Repository = target.open(runtime, TIMEOUT)?;
    if plan.schedule.spec.lock_days > 0 {
        target.location.require_locks(runtime, TIMEOUT)?;
    }
    let mut listed: Vec<Listed> = repository.list(None)?;
    let lacking: Vec<&Claim> = plan.lacking(&listed);
    let groups: Vec<&[Claim]> = match plan.schedule.spec.together && !lacking.is_empty() {
        true => vec![&plan.claims],
        false => lacking.into_iter().map(std::slice::from_ref).collect(),
    };
    let budget: Budget = hooks.budget();
    let mut results: Vec<Result<()>> = groups
        .into_iter()
        .map(|claims| back_up(plan, cluster, &repository, claims, hooks, &budget, runtime))
        .collect();
    let made: usize = results.len();
    if made > 0 {
        listed = repository.list(None)?;
    }
    for id in plan.unproved(&listed) {
        results.push(prove(plan, cluster, &repository, id).with_context(|| format!("backup {id} is not verified")));
    }
    if results.len() > made {
        listed = repository.list(None)?;
    }
    let mut delete = repository.deleter();
    for id in plan.expired(&listed) {
        match delete(id) {
            Ok(()) | Err(Error::Locked(_)) => {}
            failed => results.push(failed.with_context(|| format!("backup {id} is not deleted"))),
        }
    }
    results.into_iter().collect()
}

fn bytes_per_s(plan: &Plan) -> Option<u64> {
    plan.schedule
        .spec
        .mib_per_second
        .map(|mib| mib.min(u32::MAX.into()) << 20)
}

fn back_up(
    plan: &Plan,
    cluster: &Cluster,
    repository: &Repository,
    claims: &[Claim],
    hooks: &Hooks,
    budget: &Budget,
    runtime: &Handle,
) -> Result<()> {
    let spec = &plan.schedule.spec;
    let order = Order {
        volumes: claims
            .iter()
            .map(|claim| {
                (
                    claim.volume.clone(),
                    [(KUBERNETES_LABEL.to_owned(), claim.objects.to_string())].into(),
                )
            })
            .collect(),
        name: plan.name(),
        locked_until_unix_s: (spec.lock_days > 0).then(|| now_unix_s() + u64::from(spec.lock_days) * 86_400),
        bytes_per_s: bytes_per_s(plan),
        // Another pod may have made them.
        keeps_existing: true,
    };
    let names: Vec<&str> = claims.iter().map(|claim| claim.name.as_str()).collect();
    let with_hooks: AroundCut<'_> = &|cut| {
        let failed = |error: anyhow::Error| Error::Failed(format!("{error:#}"));
        let quiesced: Quiesced = runtime
            .block_on(hooks.before(&plan.schedule.namespace().unwrap_or_default(), &names, budget))
            .map_err(failed)?;
        let taken = cut();
        runtime
            .block_on(hooks.after(quiesced, budget))
            .map_err(failed)
            .and(taken)
    };
    for Made { backup, .. } in cluster
        .back_up_with(repository, &order, &|_, _, _| {}, with_hooks)
        .with_context(|| format!("no backup of {}", names.join(", ")))?
    {
        tracing::info!(backup = %backup.id, figures = ?backup.manifest.figures, warnings = ?backup.warnings, "made");
    }
    Ok(())
}

fn prove(plan: &Plan, cluster: &Cluster, repository: &Repository, id: &BackupId) -> Result<(), Error> {
    cluster.test_restore(repository, id, None, bytes_per_s(plan), &|_, _, _| {})?;
    repository.note_verified(id, &repository.manifest(id)?, now_unix_s())
}

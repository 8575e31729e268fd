//! One run of a backup schedule: back up, verify by test restore, apply retention. A failure for one group of PVCs does not block the others.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use cairn_api::notes::OBJECTS;
use cairn_backup::{AroundCut, BackupId, Cluster, Error, Listed, Made, Order, Repository, Target, now_unix_s};
use kube::ResourceExt as _;
use tokio::runtime::Handle;

use super::plan::Plan;
use super::pod::TIMEOUT;
use crate::claims::Claim;
use crate::hooks::{Budget, Hooks, Quiesced};

/// Runs a schedule's backups, verifications and deletions. `due` has the PVCs that lacked a backup in the last listing.
pub(super) fn run(
    plan: &mut Plan,
    due: &[Claim],
    cluster: &Cluster,
    target: &Target,
    hooks: &Hooks,
    runtime: &Handle,
) -> Result<()> {
    let repository: Repository = open(due, cluster, target, runtime)?;
    if plan.schedule.spec.lock_days > 0 {
        target.location.require_locks(runtime, TIMEOUT)?;
    }
    plan.differing = differing(&plan.claims, cluster);
    let plan: &Plan = plan;
    let mut listed: Vec<Listed> = repository.list(None)?;
    let budget: Budget = hooks.budget();
    let mut results: Vec<Result<()>> = Vec::new();
    for group in plan.groups() {
        let lacking: usize = plan.lacking_in(&listed, group).len();
        if lacking == 0 {
            continue;
        }
        let attempt = |unix_s: u64| {
            let order: Order = order(plan, group, unix_s, plan.replaces(&listed, group));
            back_up(plan, cluster, &repository, (group, &order), hooks, &budget, runtime)
        };
        let instant: u64 = plan.instant(&listed, group);
        results.push(match attempt(instant) {
            Err(error) if lacking < group.len() && matches!(error.downcast_ref(), Some(Error::Conflict(_))) => {
                attempt(plan.instant_after(instant))
            }
            ended => ended,
        });
    }
    let made: usize = results.len();
    if made > 0 {
        listed = repository.list(None)?;
    }
    for id in plan.unverified(&listed) {
        results.push(verify(plan, cluster, &repository, id).with_context(|| format!("backup {id} is not verified")));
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

/// The volumes whose replicas may have diverged: those with replicas set aside, and those that cannot be read.
fn differing(claims: &[Claim], cluster: &Cluster) -> BTreeSet<String> {
    let may_differ = |name: &&String| match cluster.volume(name) {
        Ok(volume) => !volume.set_aside_nodes.is_empty(),
        Err(error) => {
            tracing::warn!(%error, "the volume's backups do not expire in this run");
            true
        }
    };
    claims
        .iter()
        .map(|claim| &claim.volume)
        .filter(may_differ)
        .cloned()
        .collect()
}

fn bytes_per_s(plan: &Plan) -> Option<u64> {
    plan.schedule
        .spec
        .mib_per_second
        .map(|mib| mib.min(u32::MAX.into()) << 20)
}

/// Opens a backup target. If that fails, the failure is recorded on the volumes of these PVCs.
pub(super) fn open(claims: &[Claim], cluster: &Cluster, target: &Target, runtime: &Handle) -> Result<Repository> {
    let volumes: Vec<String> = claims.iter().map(|claim| claim.volume.clone()).collect();
    Ok(target
        .open(runtime, TIMEOUT)
        .inspect_err(|_| cluster.report_unopened(target, &volumes))?)
}

fn order(plan: &Plan, claims: &[Claim], unix_s: u64, replaces_one: bool) -> Order {
    let lock_days: u32 = plan.schedule.spec.lock_days;
    let labels = |claim: &Claim| [OBJECTS.set(&claim.objects.to_string())].into();
    Order {
        volumes: claims
            .iter()
            .map(|claim| (claim.volume.clone(), labels(claim)))
            .collect(),
        name: plan.name(unix_s),
        locked_until_unix_s: (lock_days > 0).then(|| now_unix_s() + u64::from(lock_days) * 86_400),
        bytes_per_s: bytes_per_s(plan),
        // Another backup pod may have created these backups already.
        keeps_existing: true,
        replaces_one,
    }
}

fn back_up(
    plan: &Plan,
    cluster: &Cluster,
    repository: &Repository,
    (claims, order): (&[Claim], &Order),
    hooks: &Hooks,
    budget: &Budget,
    runtime: &Handle,
) -> Result<()> {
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
        .back_up_with(repository, order, &|_, _, _| {}, with_hooks)
        .with_context(|| format!("no backup of {}", names.join(", ")))?
    {
        tracing::info!(backup = %backup.id, figures = ?backup.manifest.figures, warnings = ?backup.warnings, "made");
    }
    Ok(())
}

fn verify(plan: &Plan, cluster: &Cluster, repository: &Repository, id: &BackupId) -> Result<(), Error> {
    cluster.test_restore(repository, id, None, bytes_per_s(plan), &|_, _, _| {})?;
    repository.note_verified(id, &repository.manifest(id)?, now_unix_s())
}

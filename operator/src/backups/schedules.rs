//! Reconciles `BackupSchedule`s: offers due jobs to the worker, and reports the age of the backups.

use std::sync::Arc;

use anyhow::Result;
use cairn_api::units::ByteSize;
use cairn_backup::{Cluster, Listed, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::plan::Plan;
use super::pod::{MANAGER, Pod, time};
use super::subjects::NEW_VOLUME;
use super::targets::{Open, Targets};
use super::worker::{Job, Worker};
use super::{mirrors, round};
use crate::backup_owner::BackupOwner;
use crate::claims::{self, Claim};
use crate::conditions::{Finding, State, ready};
use crate::context::write_status;
use crate::crds::{BackupSchedule, BackupScheduleStatus};
use crate::groups;
use crate::hooks::Hooks;
use crate::schedule::Calendar;

/// Reconciles one schedule. `last_pass` is the time of its previous reconciliation.
pub(super) async fn reconcile(
    pod: &Pod,
    schedule: &BackupSchedule,
    last_pass: Option<Instant>,
    targets: &Targets,
    worker: &mut Worker,
) -> Result<()> {
    let (spec, mut status) = (&schedule.spec, schedule.status.clone().unwrap_or_default());
    let findings: Vec<Finding> = match (
        Calendar::new(&spec.schedule, spec.time_zone.as_deref()),
        targets.get(&spec.target),
    ) {
        (Err(problem), _) => vec![Finding::bad("Ready", "ScheduleInvalid", problem)],
        (Ok(calendar), None) => {
            report_missed(pod, schedule, &calendar, worker);
            let message = format!(
                "the BackupTarget {0} is missing or unusable: `kubectl describe backuptarget {0}`",
                spec.target
            );
            vec![Finding::bad("Ready", "NoTarget", message)]
        }
        (Ok(calendar), Some(open)) => follow(pod, schedule, last_pass, calendar, open, worker, &mut status)
            .await
            .unwrap_or_else(|error| vec![Finding::bad("Ready", "Failed", format!("{error:#}"))]),
    };
    status.conditions = pod.judge(schedule, &status.conditions, &findings).await;
    Ok(write_status(&pod.client, MANAGER, schedule, &status).await?)
}

/// Records on the schedule's volumes that a backup is due, and that the target cannot be opened.
fn report_missed(pod: &Pod, schedule: &BackupSchedule, calendar: &Calendar, worker: &mut Worker) {
    let last: Option<&Time> = schedule.status.as_ref().and_then(|status| status.last_success.as_ref());
    let is_due: bool = last.is_none_or(|last| calendar.due(last.0, Timestamp::now()).is_some());
    let known: Option<Target> = pod.files.load(&schedule.spec.target).ok();
    let Some(target) = known.filter(|_| is_due && !schedule.spec.suspend) else {
        return;
    };
    let (pod, selector) = (pod.clone(), schedule.spec.claims.clone());
    let namespace: String = schedule.namespace().unwrap_or_default();
    worker.offer(Job {
        namespace: namespace.clone(),
        owner: format!("{}/missed", schedule.uid().unwrap_or_default()),
        occasion: format!("{last:?}"),
        target: schedule.spec.target.clone(),
        work: Box::new(move |runtime| {
            let selected: Vec<Claim> = runtime.block_on(claims::find(&pod.client, &namespace, &selector))?;
            round::open(&selected, &runtime.block_on(pod.cluster())?, &target, runtime).map(drop)
        }),
    });
}

async fn plan(
    pod: &Pod,
    cluster: &Cluster,
    schedule: &BackupSchedule,
    calendar: Calendar,
    open: &Open,
) -> Result<Plan> {
    let namespace: String = schedule.namespace().unwrap_or_default();
    let selected: Vec<Claim> = claims::find(&pod.client, &namespace, &schedule.spec.claims).await?;
    let owner: BackupOwner = BackupOwner::read(&pod.client, cluster.id(), &namespace).await?;
    let mut plan = Plan::new(
        schedule,
        calendar,
        selected,
        (owner, Arc::clone(&open.subjects)),
        Timestamp::now(),
    );
    if plan.claims.len() > 1 && !schedule.spec.together {
        plan.group(&groups::pods(&pod.client, &namespace).await?, &open.backups);
    }
    Ok(plan)
}

/// The oldest of the PVCs' latest backups, optionally counting only verified ones. `None` if a PVC has none.
fn oldest(plan: &Plan, all: &[Listed], must_be_verified: bool) -> Option<Time> {
    if !plan.suspects.is_empty() {
        return None;
    }
    // A sleeping volume has a verified backup of its current content.
    if plan.is_all_asleep {
        return Some(Time(plan.due));
    }
    let newest = |claim: &Claim| Some(plan.newest(all, &claim.volume, must_be_verified)?.created_unix_s);
    plan.claims.iter().map(newest).min()?.map(time)
}

async fn follow(
    pod: &Pod,
    schedule: &BackupSchedule,
    last_pass: Option<Instant>,
    calendar: Calendar,
    open: &Open,
    worker: &mut Worker,
    status: &mut BackupScheduleStatus,
) -> Result<Vec<Finding>> {
    let (cluster, now): (Cluster, Timestamp) = (pod.cluster().await?, Timestamp::now());
    let mut plan: Plan = plan(pod, &cluster, schedule, calendar, open).await?;
    [status.last_success, status.last_verified] = [false, true].map(|verified| oldest(&plan, &open.backups, verified));
    status.next = plan.calendar.next(now).filter(|_| !schedule.spec.suspend).map(Time);
    if last_pass <= Some(open.listed)
        && let Err(error) = mirrors::show(pod, &plan, &open.backups).await
    {
        tracing::warn!(%error, "backups are not shown");
    }
    let owner: String = schedule.uid().unwrap_or_default();
    let failure: Option<&str> = worker.failure(&owner);
    let mut findings: Vec<Finding> = judge(&plan, &open.backups, status, failure);
    let names: Vec<&str> = plan.claims.iter().map(|claim| claim.name.as_str()).collect();
    let namespace: String = schedule.namespace().unwrap_or_default();
    if findings[0].state != State::Bad {
        let hook: Option<Finding> = pod.hooks.failure(&namespace, &names).await?;
        if let Some(finding) = hook.or(groups::too_large(&pod.client, &namespace, &names).await?) {
            findings[0] = finding;
        }
    }
    let due: Vec<Claim> = plan.lacking(&open.backups).into_iter().cloned().collect();
    let is_due: bool = failure.is_some() || !due.is_empty() || !plan.unverified(&open.backups).is_empty();
    if is_due && !schedule.spec.suspend {
        let (target, occasion): (Target, String) = (
            open.target.clone(),
            format!("{} {} {:?}", plan.due, plan.claims.len(), schedule.metadata.generation),
        );
        let hooks: Hooks = pod.hooks.clone();
        worker.offer(Job {
            namespace,
            owner,
            occasion,
            target: schedule.spec.target.clone(),
            work: Box::new(move |runtime| round::run(&mut plan, &due, &cluster, &target, &hooks, runtime)),
        });
    }
    Ok(findings)
}

/// The schedule's conditions `Ready`, `Recent` and `Verified`.
fn judge(plan: &Plan, all: &[Listed], status: &BackupScheduleStatus, failure: Option<&str>) -> Vec<Finding> {
    let is_verifying: bool = !plan.unverified(all).is_empty();
    let verified: Finding = match &status.last_verified {
        _ if is_verifying => Finding::underway("Verified", "Verifying", "backups are to be restored and compared"),
        Some(last) => Finding::good(
            "Verified",
            "Restored",
            format!("every PVC has a verified backup of {} or later", last.0),
        ),
        None => Finding::underway("Verified", "Unverified", "not every PVC has a verified backup"),
    };
    let parts: [Finding; 2] = [recent(plan, all).about("Recent"), verified];
    let overall: Finding = match (failure, &status.next) {
        _ if plan.schedule.spec.suspend => {
            Finding::underway("Ready", "Suspended", "no backups are made while spec.suspend is true")
        }
        (Some(failure), _) => Finding::bad("Ready", "Failed", failure),
        (None, None) => Finding::bad(
            "Ready",
            "NeverDue",
            "there is no day and time that the schedule matches",
        ),
        (None, Some(next)) => ready(
            &parts[..=usize::from(is_verifying)],
            Finding::good("Ready", "Scheduled", format!("the next backups are made at {}", next.0)),
        ),
    };
    [overall].into_iter().chain(parts).collect()
}

fn recent(plan: &Plan, all: &[Listed]) -> Finding {
    match (plan.flawed(all).first(), plan.lacking(all).len()) {
        _ if !plan.suspects.is_empty() => Finding::bad(
            "Ready",
            "ClaimReplaced",
            format!(
                "these PVCs began empty, and are not backed up, since their names have backups of other volumes: {}. Restore them, or annotate them with {NEW_VOLUME}=true",
                plan.suspects.join(", ")
            ),
        ),
        _ if plan.claims.is_empty() && !plan.is_all_asleep => {
            Finding::bad("Ready", "NoClaims", "no PVC with a Cairn volume matches spec.claims")
        }
        (Some((claim, backup)), _) if !backup.is_damaged => Finding::bad(
            "Ready",
            "BlocksLost",
            format!(
                "the last backup of PVC {} lacks {}, which its volume has lost",
                claim.name,
                ByteSize(backup.lost_bytes)
            ),
        ),
        (Some((claim, _)), _) => Finding::bad(
            "Ready",
            "Damaged",
            format!(
                "the last backup of PVC {} is corrupt; the next one will not reuse the corrupt data",
                claim.name
            ),
        ),
        (None, 0) => Finding::good("", "AsScheduled", format!("every PVC has its backup of {}", plan.due)),
        (None, count) => Finding::underway(
            "",
            "BackingUp",
            format!(
                "the backup of {} is still missing for {count} of {} PVCs",
                plan.due,
                plan.claims.len()
            ),
        ),
    }
}

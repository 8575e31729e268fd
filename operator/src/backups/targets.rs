//! Reconciles `BackupTarget`s: opens each repository, lists it periodically, and runs garbage collection and scrubbing once a day.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use cairn_api::units::ByteSize;
use cairn_backup::{Cluster, Collected, Error, IDLE_MAX, Listed, RecoveryKey, Repository, SCRUB_DAYS, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::pod::{MANAGER, Pod, TIMEOUT, blocking};
use super::secrets::{self, STORE_TIMEOUT, SharedSecret};
use super::subjects::Subjects;
use super::worker::{Job, Worker};
use crate::conditions::{Finding, State};
use crate::context::write_status;
use crate::crds::{BackupTarget, BackupTargetStatus, OrphanedBackups};

/// How long a listing of backups is reused, because object stores charge for each.
const LISTING_AGE_MAX: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(86_400);

/// A backup target that was opened and listed successfully.
pub(super) struct Open {
    pub(super) target: Target,
    pub(super) backups: Vec<Listed>,
    pub(super) subjects: Arc<Subjects>,
    pub(super) listed: Instant,
    /// Whether a job for this target has ended since the listing.
    is_outdated: bool,
    /// The recovery key that was in the target's Secret at the time of the listing.
    recovery: Option<Vec<u8>>,
    is_recoverable: bool,
}

/// The results of a maintenance job's garbage collection.
struct Report {
    collected: Collected,
    woken_backups: u64,
}

/// Maintenance results that are not in a status yet, by the uid of their `BackupTarget`.
type Reports = Arc<Mutex<BTreeMap<String, Report>>>;

#[derive(Default)]
pub(super) struct Targets(BTreeMap<String, Open>, Reports);

impl Targets {
    pub(super) fn get(&self, name: &str) -> Option<&Open> {
        self.0.get(name)
    }

    pub(super) fn outdate(&mut self, name: &str) {
        if let Some(open) = self.0.get_mut(name) {
            open.is_outdated = true;
        }
    }

    pub(super) async fn reconcile(&mut self, pod: &Pod, all: &[BackupTarget], worker: &mut Worker) -> Result<()> {
        let (kept, mut before) = (SharedSecret::read(pod, all).await?, std::mem::take(&mut self.0));
        for desired in all {
            let mut status: BackupTargetStatus = desired.status.clone().unwrap_or_default();
            let begun = Instant::now();
            let finding: Finding = match open(pod, &kept, desired, before.remove(&desired.name_any())).await {
                Ok(open) => {
                    status.backups = open.backups.len().try_into()?;
                    if open.listed >= begun {
                        match orphaned(pod, &open).await {
                            Ok(found) => status.orphaned = found,
                            Err(error) => tracing::warn!(%error, "the list of orphaned backups is out of date"),
                        }
                    }
                    maintain(pod, desired, &open.target, &mut status, worker, &self.1);
                    judge(desired, self.0.entry(desired.name_any()).or_insert(open), worker)
                }
                Err(error) => Finding::bad("Ready", "Unusable", format!("{error:#}")),
            };
            status.conditions = pod
                .judge(desired, &status.conditions, &[finding, accounted(desired, &status)])
                .await;
            write_status(&pod.client, MANAGER, desired, &status).await?;
        }
        Ok(())
    }
}

async fn open(pod: &Pod, kept: &SharedSecret, desired: &BackupTarget, before: Option<Open>) -> Result<Open> {
    let (target, recovery): (Target, Option<Vec<u8>>) = kept.open(pod, desired).await?;
    let known: Arc<Subjects> = before
        .as_ref()
        .map(|before| Arc::clone(&before.subjects))
        .unwrap_or_default();
    if let Some(before) = before.filter(|before| {
        before.target.location == target.location
            && before.recovery == recovery
            && !before.is_outdated
            && before.listed.elapsed() < LISTING_AGE_MAX
    }) {
        return Ok(before);
    }
    let open: Open = blocking(move |runtime| {
        let repository: Repository = target.open(runtime, STORE_TIMEOUT)?;
        let backups: Vec<Listed> = repository.list(None)?;
        let key: Option<RecoveryKey> = recovery.as_deref().and_then(RecoveryKey::parse);
        Ok(Open {
            subjects: known.renewed(&repository, &backups)?.into(),
            backups,
            is_recoverable: key.map_or(Ok(false), |key| repository.is_opened_by(&key))?,
            recovery,
            target,
            listed: Instant::now(),
            is_outdated: false,
        })
    })
    .await?;
    if let Some(key) = open.recovery.as_ref().filter(|_| open.is_recoverable) {
        kept.keep_recovery_key(desired, key).await?;
    }
    Ok(open)
}

async fn orphaned(pod: &Pod, open: &Open) -> Result<Vec<OrphanedBackups>> {
    if open.backups.is_empty() {
        return Ok(Vec::new());
    }
    let cluster: Cluster = pod.cluster().await?;
    open.subjects.orphaned(&pod.client, cluster.id(), &open.backups).await
}

fn judge(desired: &BackupTarget, open: &Open, worker: &Worker) -> Finding {
    let (state, reason, message): (State, &str, String) = match (
        open.backups.iter().find(|backup| backup.is_damaged),
        worker.failure(&desired.uid().unwrap_or_default()),
    ) {
        _ if !open.is_recoverable => (
            State::Bad,
            "RecoveryKeyLost",
            format!(
                "recoveryKey in the Secret {} is missing, or does not open the repository; backups continue: put your copy back, or make a key with `kubectl cairn backup target add-key {} --recovery-key-file -`",
                secrets::name_of(desired),
                desired.name_any()
            ),
        ),
        (Some(backup), _) => (
            State::Bad,
            "Damaged",
            format!(
                "backup {} cannot be restored: `cairn backup list` shows all such backups, and `cairn backup verify` names the object; recover that object, or delete the backups",
                backup.id
            ),
        ),
        (None, Some(failure)) => (State::Bad, "MaintenanceFailed", failure.to_owned()),
        (None, None) => (
            State::Good,
            "Open",
            format!(
                "keep a copy of recoveryKey from the Secret {} outside of this cluster",
                secrets::name_of(desired)
            ),
        ),
    };
    Finding::new("Ready", state, reason, message)
}

/// The condition `Accounted`: whether the last garbage collection found data of missing backups.
fn accounted(desired: &BackupTarget, status: &BackupTargetStatus) -> Finding {
    if (status.missing_backups, status.unaccounted_bytes) == (0, 0) {
        return Finding::good("Accounted", "Accounted", "no backup is known to be missing");
    }
    let message = format!(
        "{} are kept for backups that the store does not show, and that nothing says were deleted: `kubectl cairn backup collect {}` says more",
        ByteSize(status.unaccounted_bytes.cast_unsigned()),
        desired.name_any()
    );
    Finding::bad("Accounted", "BackupsMissing", message)
}

/// Checks the backups of sleeping volumes once, because the last maintenance may have been run by a release that did
/// not record this check. A failure is left to the next maintenance.
fn check_sleepers_once(pod: &Pod, desired: &BackupTarget, target: &Target, worker: &mut Worker) {
    let uid: String = desired.uid().unwrap_or_default();
    let owner = format!("sleepers of {uid}");
    if worker.has_done(&owner, "") || worker.has_ended(&uid) {
        return;
    }
    let (pod, name, target): (Pod, String, Target) = (pod.clone(), desired.name_any(), target.clone());
    worker.offer(Job {
        namespace: String::new(),
        owner,
        occasion: String::new(),
        target: desired.name_any(),
        work: Box::new(move |runtime| {
            let repository: Repository = target.open(runtime, TIMEOUT)?;
            if let Err(error) = runtime.block_on(pod.cluster())?.check_sleepers(&name, &repository) {
                tracing::warn!(%error, "the backups of sleeping volumes are not confirmed");
            }
            Ok(())
        }),
    });
}

/// Catches up on the scrubbing of days without maintenance, and records the result. `damage` has the corruption found
/// in today's part, or is `None` if scrubbing is switched off for the target, which is recorded too.
fn complete_scrub(
    pod: &Pod,
    repository: &Repository,
    damage: Option<&mut Vec<Error>>,
    runtime: &tokio::runtime::Handle,
) {
    let completed: Result<()> = runtime.block_on(pod.cluster()).and_then(|cluster| {
        let Some(damage) = damage else {
            return Ok(cluster.report_scrubbed(repository, &[])?);
        };
        damage.extend(cluster.scrub_missed(repository)?);
        Ok(cluster.report_scrubbed(repository, damage)?)
    });
    if let Err(error) = completed {
        tracing::warn!(%error, "`cairn status` may show an earlier state");
    }
}

fn maintain(
    pod: &Pod,
    desired: &BackupTarget,
    target: &Target,
    status: &mut BackupTargetStatus,
    worker: &mut Worker,
    reports: &Reports,
) {
    let (owner, occasion): (String, String) = (
        desired.uid().unwrap_or_default(),
        format!("{:?}", status.last_maintenance),
    );
    let shares: u8 = desired.spec.scrub_days.unwrap_or(SCRUB_DAYS);
    let share: Option<u8> = status.next_share.checked_rem(shares);
    if let Some(report) = reports.lock().unwrap_or_else(PoisonError::into_inner).remove(&owner) {
        status.woken_backups = report.woken_backups.cast_signed();
        status.missing_backups = (report.collected.missing.len() as u64).cast_signed();
        status.unaccounted_bytes = report.collected.unaccounted_bytes.cast_signed();
    }
    if worker.has_done(&owner, &occasion) {
        (status.last_maintenance, status.next_share) =
            (Some(Time(Timestamp::now())), share.map_or(0, |share| share + 1));
    }
    if status
        .last_maintenance
        .as_ref()
        .is_some_and(|last| Timestamp::now().duration_since(last.0).unsigned_abs() < DAY)
    {
        return check_sleepers_once(pod, desired, target, worker);
    }
    let (target, reports, reporter): (Target, Reports, String) = (target.clone(), Arc::clone(reports), owner.clone());
    let (pod, name): (Pod, String) = (pod.clone(), desired.name_any());
    let keep_woken: Option<Duration> = desired.spec.keep_woken_days.map(|days| DAY * u32::from(days));
    let work = move |runtime: &tokio::runtime::Handle| {
        let repository: Repository = target.open(runtime, TIMEOUT)?;
        let maintained: Result<u64> = runtime
            .block_on(pod.cluster())
            .and_then(|cluster| Ok(cluster.maintain(&name, &repository, keep_woken)?));
        let woken_backups: u64 = match maintained {
            Ok(kept) => kept,
            Err(error) if matches!(error.downcast_ref(), Some(Error::Conflict(_))) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "the space of backups was not measured, or those of woken volumes stay");
                0
            }
        };
        let collected = cairn_backup::collect(&repository, IDLE_MAX, false);
        let mut damage = share.map(|share| repository.scrub(share, shares)).transpose()?;
        complete_scrub(&pod, &repository, damage.as_mut(), runtime);
        tracing::info!(target = %target.location, ?collected, ?damage, "maintained");
        match collected {
            Ok(collected) => {
                let report = Report {
                    collected,
                    woken_backups,
                };
                reports
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(reporter, report);
                Ok(())
            }
            // The store supports only restores, so there is nothing to collect.
            Err(Error::Invalid(_)) => Ok(()),
            Err(error) => bail!("no space is freed: {error}"),
        }
    };
    worker.offer(Job {
        namespace: String::new(),
        owner,
        occasion,
        target: desired.name_any(),
        work: Box::new(work),
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lost_recovery_key_and_missing_backups_are_told() {
        let target = json!({"location": {"dir": "/backups"}, "key": "1".repeat(64)});
        let desired = BackupTarget::new("vault", Default::default());
        let reason = |is_recoverable: bool| {
            let open = Open {
                target: serde_json::from_value(target.clone()).unwrap(),
                backups: Vec::new(),
                subjects: Arc::default(),
                listed: Instant::now(),
                is_outdated: false,
                recovery: None,
                is_recoverable,
            };
            judge(&desired, &open, &Worker::new(1)).reason
        };
        assert_eq!([true, false].map(reason), ["Open", "RecoveryKeyLost"]);
        let status = |unaccounted_bytes: i64| BackupTargetStatus {
            unaccounted_bytes,
            ..Default::default()
        };
        assert_eq!(
            [0, 1].map(|bytes| accounted(&desired, &status(bytes)).reason),
            ["Accounted", "BackupsMissing"]
        );
    }
}

//! The worker's part in archiving idle volumes, or putting them to *sleep* (`docs/internals/sleep.md`). The engines
//! decide which volume may sleep, and which backup may be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::notes::{self, BACKUP_DUE, CUTS, FAILED_BACKUPS, LastBackup, OBJECTS, ORPHANED, short};
use cairn_backup_core::backup::Committed;
use cairn_backup_core::format::{BackupId, Digest, Lost};
use cairn_backup_core::{Error, Pin, Repository, Result};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Progress};
use crate::create::Order;
use crate::last_backup::precedes;
use crate::reports::DEAD_AFTER_S;
use crate::scrub::scrubbed;
use crate::snapshots::{name_for, prefix};
use crate::target::{IDLE_MAX, idle_check};

const NAMES_MAX: usize = 1000;
const UNKNOWN_AGE_S_MAX: u64 = 3600;

/// The volume's PVC and PersistentVolume as JSON for its backup, so that a restore of its namespace includes it.
fn claim_objects(volume: &api::Volume) -> Option<String> {
    let claim: (&str, &str) = notes::claim(&volume.labels).filter(|_| !ORPHANED.is_set(&volume.labels))?;
    let [object, mut own]: [Value; 2] = crate::claims::objects(
        &serde_json::from_str(&volume.claim_manifest).ok()?,
        claim,
        &volume.name,
        volume.size_bytes,
    );
    own["metadata"]["namespace"] = claim.0.into();
    Some(json!([own, object]).to_string())
}

/// Keeps a volume awake if its backup has met lost blocks. The engines only refuse the losses that they already know.
fn refuse_losses(volume: &str, lost: &Lost) -> Result<()> {
    lost.is_empty().then_some(()).ok_or_else(|| {
        Error::Conflict(format!(
            "volume '{volume}' has lost blocks, and stays awake: see `cairn runbook BlocksLost`"
        ))
    })
}

/// Whether a backup to this repository is running, judging by its deadline. A deadline that a wrong clock has put far
/// ahead does not count.
fn is_uploading(volume: &api::Volume, repository: &Repository, now_s: u64) -> bool {
    let due_s: Option<u64> = BACKUP_DUE.of(short(repository.key().id())).read(&volume.labels);
    due_s.is_some_and(|due_s| (now_s..now_s + 2 * DEAD_AFTER_S).contains(&due_s))
}

fn delete_unless_locked(repository: &Repository, id: &BackupId) -> Result<()> {
    match repository.delete_after_sleep(id) {
        Err(Error::Locked(_)) => Ok(()),
        deleted => deleted,
    }
}

impl Cluster {
    /// The volumes that are due to sleep, or the named volume's sleep order, and the backups that volumes sleep in.
    pub fn plan_sleep(&self, volume: Option<&str>) -> Result<api::SleepPlan> {
        let request = api::PlanSleepRequest {
            volume: volume.unwrap_or_default().to_owned(),
            backups: Vec::new(),
        };
        self.call("cannot put a volume to sleep", async |client| {
            client.plan_sleep(request.clone()).await
        })
    }

    /// Backs a volume up, compares both in full, and has the engines drop its data. A repeated call resumes.
    pub fn put_to_sleep(
        &self,
        repository: &Repository,
        order: &api::SleepOrder,
        progress: Progress<'_>,
    ) -> Result<api::Volume> {
        let slept: Result<api::Volume> = self.try_to_sleep(repository, order, progress);
        if matches!(slept, Err(Error::Damaged { .. } | Error::Conflict(_))) {
            self.outdate(order)?;
            self.forget(repository, &order.volume, &order.backup)?;
        }
        slept
    }

    /// Abandons a sleep order, so that the next attempt makes a new backup, and this order's backup becomes obsolete.
    fn outdate(&self, order: &api::SleepOrder) -> Result<()> {
        if !self
            .plan_sleep(Some(&order.volume))
            .is_ok_and(|plan| plan.due.iter().any(|own| own.backup == order.backup))
        {
            return Ok(());
        }
        let request = api::SleepVolumeRequest {
            order: Some(order.clone()),
            abandon: true,
            ..Default::default()
        };
        self.call("cannot abandon a sleep", async |client| {
            client.sleep_volume(request.clone()).await
        })
        .map(drop)
    }

    /// Fails while another backup of the volume runs, which sleep would abort. A backup to this target is detected by
    /// its deadline. One to another target, or whose point in time CSI has promised, is detected by its snapshot, and
    /// counts as running for a day if it was killed.
    fn yield_to_backups(&self, repository: &Repository, name: &str) -> Result<()> {
        let volume: api::Volume = self.volume(name)?;
        let now_s: u64 = crate::now_unix_s();
        let done: Option<LastBackup> = LastBackup::of(volume.volume_id, &volume.labels);
        // Without the label of the last backup, a finished backup looks like a running one.
        let age_s_max: u64 = if done.is_none() {
            UNKNOWN_AGE_S_MAX
        } else {
            IDLE_MAX.as_secs()
        };
        let is_running = |snapshot: &api::Snapshot| {
            let age_s: u64 = snapshot.created_unix_s.abs_diff(now_s);
            if CUTS.of(&snapshot.name).is_set(&volume.labels) {
                return age_s < IDLE_MAX.as_secs();
            }
            !snapshot.name.starts_with(&prefix(repository.key()))
                && done.as_ref().is_none_or(|done| precedes(done, snapshot))
                && !FAILED_BACKUPS
                    .members(&volume.labels)
                    .any(|(_, failed)| failed == snapshot.name)
                && age_s < age_s_max
        };
        let remedy: String = match self.snapshots_of_backups(name)?.into_iter().find(is_running) {
            Some(snapshot) => format!("or delete its snapshot {}", snapshot.name),
            None if is_uploading(&volume, repository, now_s) => "or five minutes if it was killed".to_owned(),
            None => return Ok(()),
        };
        Err(Error::Locked(format!(
            "volume '{name}' is being backed up: wait for that, {remedy}"
        )))
    }

    fn try_to_sleep(
        &self,
        repository: &Repository,
        order: &api::SleepOrder,
        progress: Progress<'_>,
    ) -> Result<api::Volume> {
        self.yield_to_backups(repository, &order.volume)?;
        let labels: BTreeMap<String, String> = claim_objects(&self.volume(&order.volume)?)
            .map(|text| OBJECTS.set(&text))
            .into_iter()
            .collect();
        let backup = Order {
            volumes: [(order.volume.clone(), labels)].into(),
            name: order.backup.clone(),
            keeps_existing: true,
            ..Order::default()
        };
        let Committed { id, manifest, .. } = self.back_up(repository, &backup, progress)?.remove(0).backup;
        if !manifest.lost.is_empty() {
            // No volume sleeps in an incomplete backup, and an attempt after a repair would find it under the same name.
            delete_unless_locked(repository, &id)?;
        }
        refuse_losses(&order.volume, &manifest.lost)?;
        let pin: Pin = Pin::of_sleep(&id);
        repository.pin(&pin, &manifest)?;
        repository.verify(&id, &manifest, &|done| progress("verifying", done, id.size_bytes))?;
        // Retaken if another backup pruned it. The engines refuse the sleep if anybody could write since the order.
        let snapshot: api::Snapshot = self
            .cut(
                std::slice::from_ref(&order.volume),
                &name_for(repository, &order.backup),
                api::Freeze::Never,
            )?
            .remove(0);
        let (digest, lost): (Digest, Lost) = self.digest_of(repository, &snapshot, None)?;
        refuse_losses(&order.volume, &lost)?;
        if snapshot.volume_id != order.volume_id || digest != manifest.digest {
            return Err(Error::Conflict(format!(
                "backup {id} differs from the volume, which stays awake"
            )));
        }
        repository.note_verified(&id, &manifest, crate::now_unix_s())?;
        self.yield_to_backups(repository, &order.volume)?;
        // Pin again: another cluster may have deleted the backup during the verification.
        repository.pin(&pin, &manifest)?;
        // The sleeping volume inherits these labels.
        self.confirm_origin(&order.volume);
        self.report(&order.volume, scrubbed(repository).set(&crate::now_unix_s()));
        let request = api::SleepVolumeRequest {
            order: Some(order.clone()),
            source_backup: pin.to_string(),
            restore_bytes: manifest.data_bytes(),
            abandon: false,
        };
        let asleep: api::Volume = self.call("cannot put a volume to sleep", async |client| {
            client.sleep_volume(request.clone()).await
        })?;
        if let Err(error) = self.measure_space(repository, Some(&order.volume)) {
            tracing::info!(%error, "the backup counts from the next collection on");
        }
        Ok(asleep)
    }

    /// Wakes a sleeping (archived) volume. A worker then has to [`Self::fill`] it.
    pub fn wake(&self, name: &str) -> Result<api::Volume> {
        self.call(&format!("cannot wake volume '{name}'"), async |client| {
            client
                .wake_volume(api::GetVolumeRequest { name: name.to_owned() })
                .await
        })
    }

    /// Filters backups down to those of sleeps that have ended or failed. `with_foreign` adds those of sleeps that this
    /// cluster cannot judge, such as another cluster's.
    pub fn unneeded(&self, mut ids: Vec<BackupId>, with_foreign: bool) -> Result<Vec<BackupId>> {
        ids.retain(BackupId::is_of_sleep);
        let mut names: BTreeSet<String> = BTreeSet::new();
        for some in ids.chunks(NAMES_MAX) {
            let request = api::PlanSleepRequest {
                volume: String::new(),
                backups: some.iter().map(|id| id.name.clone()).collect(),
            };
            let plan: api::SleepPlan = self.call("cannot ask which volumes sleep", async |client| {
                client.plan_sleep(request.clone()).await
            })?;
            names.extend(plan.foreign.into_iter().filter(|_| with_foreign).chain(plan.obsolete));
        }
        ids.retain(|id| names.contains(&id.name));
        Ok(ids)
    }

    /// Deletes the backups of sleeps that this cluster no longer needs, and the snapshots of interrupted sleeps. A
    /// duplicate of the cluster may need any pinned backup, so those are deleted only after `keep`. Returns how many
    /// stay for that reason.
    fn delete_after_sleep(&self, repository: &Repository, keep: Option<Duration>) -> Result<u64> {
        for id in self.unneeded(repository.all_unfinished()?, false)? {
            self.forget(repository, &id.volume, &id.name)?;
        }
        let mut kept: u64 = 0;
        for id in self.unneeded(Vec::from_iter(repository.backups(None)?), false)? {
            self.forget(repository, &id.volume, &id.name)?;
            if repository.has_stayed_unneeded(&id, idle_check(keep.unwrap_or(Duration::MAX))?)? {
                delete_unless_locked(repository, &id)?;
            } else {
                kept += 1;
            }
        }
        Ok(kept)
    }

    /// Marks the backups that volumes sleep in as needed, and checks that they can be restored.
    pub fn check_sleepers(&self, target: &str, repository: &Repository) -> Result<()> {
        let needed: Vec<String> = self.plan_sleep(None)?.needed;
        if needed.is_empty() {
            return Ok(());
        }
        // The repository may have had another name when the volume fell asleep.
        let paths: BTreeMap<&str, &String> = needed
            .iter()
            .filter_map(|path| Some((path.split_once('/')?.1, path)))
            .collect();
        let found = repository.backups(None)?.into_iter();
        let own: Vec<(&String, BackupId)> = found
            .filter_map(|id| Some((*paths.get(id.to_string().as_str())?, id)))
            .collect();
        let named = needed.iter().filter(|path| path.split('/').next() == Some(target));
        let mut checked: BTreeSet<&String> = named.chain(own.iter().map(|(path, _)| *path)).collect();
        let mut faults: BTreeMap<&String, String> =
            checked.iter().map(|path| (*path, "is missing".to_owned())).collect();
        let mut result: Result<()> = Ok(());
        for (path, id) in &own {
            result = result.and(repository.note_needed(id));
            match repository
                .manifest(id)
                .and_then(|manifest| repository.check_restorable(id, &manifest))
            {
                Err(error @ Error::Damaged { .. }) => {
                    faults
                        .entry(path)
                        .and_modify(|fault| *fault = format!("cannot be restored ({error})"));
                }
                Ok(()) => drop(faults.remove(path)),
                // The check itself failed, so the backup's state is unknown.
                Err(error) => {
                    faults.remove(path);
                    checked.remove(path);
                    result = result.and(Err(error));
                }
            }
        }
        self.each_volume(|volume| {
            if let Some(origin) = volume.origin.as_ref().filter(|origin| checked.contains(&origin.name)) {
                self.report_origin(volume, !faults.contains_key(&origin.name));
            }
        })?;
        // A volume may have been restored meanwhile.
        let still: BTreeSet<String> = self.plan_sleep(None)?.needed.into_iter().collect();
        match faults.into_iter().find(|(path, _)| still.contains(*path)) {
            Some((path, fault)) => Err(Error::Conflict(format!(
                "backup {path} {fault}, and a sleeping or waking volume needs it: put it back, or run `cairn volume wake` and wait until the volume is complete. If the data is lost, delete the volume, also from the bin"
            ))),
            None => result,
        }
    }

    /// The cluster's part in a repository's maintenance. After [`Error::Conflict`], its garbage must not be collected.
    ///
    /// Only an administrator may set `keep_woken`: no cluster can know that it has no duplicate. Returns how many
    /// backups of finished sleeps stay.
    pub fn maintain(&self, target: &str, repository: &Repository, keep_woken: Option<Duration>) -> Result<u64> {
        self.check_sleepers(target, repository)?;
        let kept: Result<u64> = self.delete_after_sleep(repository, keep_woken);
        let rest: Result<()> = self
            .release_finished(repository)
            .and(self.stop_expecting_needless_scrubs(repository))
            .and(self.measure_space(repository, None));
        kept.and_then(|kept| rest.map(|()| kept))
            .map_err(|error| Error::Failed(error.to_string()))
    }
}

//! Backs up volumes. Repeating a request with the same name resumes the last attempt, with the same snapshots.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control as api;
use cairn_api::notes::{CUTS, KEY_NAME, Note, POOL, TENANT, ZONES, is_transient};
use cairn_api::reserved::ASLEEP;
use cairn_backup_core::backup::{Committed, Request};
use cairn_backup_core::format::{BackupId, Id, Manifest, Subject, check_name};
use cairn_backup_core::{Error, Repository, Result};
use cairn_backup_store::random;

use crate::cluster::{Cluster, Progress, if_found};
use crate::failures::Stage;
use crate::snapshots::name_for;
use crate::source::Snapshots;
use crate::target::{IDLE_MAX, idle_check};
use crate::times::time_text;

/// Above this much data, a worker may need more memory than the chart gives it, since it keeps the names of all packs.
const LARGE_BYTES: u64 = 12 << 40;

/// A hook that wraps the function which takes the snapshots. It is not called when a backup is resumed.
pub type AroundCut<'a> = &'a dyn Fn(&dyn Fn() -> Result<Vec<api::Snapshot>>) -> Result<Vec<api::Snapshot>>;

/// What is to be backed up.
#[derive(Clone, Default, Debug)]
pub struct Order {
    /// The volumes, each with labels for its backup.
    pub volumes: BTreeMap<String, BTreeMap<String, String>>,
    /// The name of each backup.
    pub name: String,
    /// The end of the object lock that keeps anybody from deleting the backups.
    pub locked_until_unix_s: Option<u64>,
    /// The limit on the rate at which the volumes are read.
    pub bytes_per_s: Option<u64>,
    /// Whether to report success if all of the backups exist already.
    pub keeps_existing: bool,
    /// Whether the caller deletes an older backup of each volume afterwards, which exempts these from the quota.
    pub replaces_one: bool,
}

impl Order {
    fn is_one_instant(&self, snapshots: &[api::Snapshot]) -> bool {
        self.volumes.len() == 1
            || snapshots
                .iter()
                .all(|one| one.together_id != 0 && one.together_id == snapshots[0].together_id)
    }

    /// Whether the backup archives a volume (sleep). Its failure is not reported, since the volume just stays awake.
    fn is_for_sleep(&self) -> bool {
        self.name.starts_with(ASLEEP)
    }
}

/// A volume's backup.
#[derive(Clone, Debug)]
pub struct Made {
    /// The committed backup.
    pub backup: Committed,
    /// False if the backup existed already.
    pub is_new: bool,
}

fn memory_warning(manifest: &Manifest) -> Option<String> {
    let tib: u64 = manifest.data_bytes() >> 40;
    (manifest.data_bytes() > LARGE_BYTES).then(|| {
        format!(
            "{tib} TiB of data take about {} MiB of memory to back up: see that the worker has that",
            256 + 15 * tib
        )
    })
}

/// Warns if the volume's replicas differ. The backup is still taken: the version in use may be the right one, and it
/// has the clients' latest writes.
fn difference_warning(volume: &api::Volume) -> Option<String> {
    (!volume.set_aside_nodes.is_empty()).then(|| {
        format!(
            "the volume's replicas differ on {}, and this is the version that its clients use, which may be the wrong one: see `cairn runbook ReplicasDiffer`",
            volume.set_aside_nodes.join(", ")
        )
    })
}

/// The replica count to record. An even count is transitional and rounded up, except for two with a witness.
pub(crate) fn replicas_of(volume: &api::Volume) -> u32 {
    match volume.replicas_wanted {
        2 => 2,
        _ => u32::try_from(volume.replicas.len() | 1).unwrap_or(5).min(5),
    }
}

/// The volume's original id, which its backups keep although the volume gets a new id each time it falls asleep.
const fn first_id(volume: &api::Volume) -> u64 {
    if volume.first_volume_id == 0 {
        volume.volume_id
    } else {
        volume.first_volume_id
    }
}

/// The labels that a backup records of its volume, for restores and for usage reports.
fn labels_of(volume: &api::Volume) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = volume.labels.clone().into_iter().collect();
    labels.retain(|key, _| !is_transient(key));
    let terms: api::VolumeTerms = volume.terms.clone().unwrap_or_default();
    let key_name: String = volume.encryption.clone().unwrap_or_default().key_name;
    for (note, value) in [
        (TENANT, terms.tenant),
        (ZONES, terms.zones.join(",")),
        (KEY_NAME, key_name),
        (POOL, volume.pool.clone()),
    ] {
        labels.extend((!value.is_empty()).then(|| note.set(&value)));
    }
    labels
}

fn unpruned(error: &Error) -> String {
    format!("earlier snapshots stay until the next backup: {error}")
}

impl Cluster {
    /// Refuses a volume that cannot be backed up, before it gets a snapshot.
    fn source(&self, name: &str) -> Result<api::Volume> {
        check_name("volume", name)?;
        self.volume(name)
    }

    /// Snapshots and backs up the volumes of an order. Repeating an order with the same name resumes it.
    pub fn back_up(&self, repository: &Repository, order: &Order, progress: Progress<'_>) -> Result<Vec<Made>> {
        self.back_up_with(repository, order, progress, &|cut| cut())
    }

    /// Like [`Self::back_up`], with a hook that runs around taking the snapshots.
    pub fn back_up_with(
        &self,
        repository: &Repository,
        order: &Order,
        progress: Progress<'_>,
        around: AroundCut<'_>,
    ) -> Result<Vec<Made>> {
        let (snapshots, is_resumed): (Vec<api::Snapshot>, bool) =
            self.prepare(repository, order, around).inspect_err(|error| {
                if !order.is_for_sleep() {
                    self.report_unprepared(repository, &Vec::from_iter(order.volumes.keys().cloned()), error);
                }
            })?;
        // A sleep takes no leases, because the volume's labels would pass to the sleeping volume that replaces it.
        let leased: &[api::Snapshot] = if order.is_for_sleep() { &[] } else { &snapshots };
        self.with_leases(repository, leased, || {
            self.copy_all(repository, order, (&snapshots, is_resumed), progress)
        })
    }

    fn copy_all(
        &self,
        repository: &Repository,
        order: &Order,
        (snapshots, is_resumed): (&[api::Snapshot], bool),
        progress: Progress<'_>,
    ) -> Result<Vec<Made>> {
        let track = |snapshots: &[api::Snapshot], stage: Stage<'_>| {
            snapshots
                .iter()
                .for_each(|snapshot| self.track(repository, snapshot, stage));
        };
        track(snapshots, Stage::Begun);
        let mut new: BTreeMap<&String, Committed> = BTreeMap::new();
        for (place, snapshot) in snapshots.iter().enumerate() {
            let mut backup: Committed = self
                .copy(repository, order, snapshot, progress)
                .inspect_err(|_| track(&snapshots[place..], Stage::Failed))?;
            backup.warnings.extend(is_resumed.then(|| {
                format!(
                    "it was resumed, and holds the volume as of {}",
                    time_text(snapshot.created_unix_s)
                )
            }));
            new.insert(&snapshot.volume, backup);
        }
        let one = |volume: &String| match new.remove(volume) {
            Some(backup) => Ok(Made { backup, is_new: true }),
            None => self.existing(repository, volume, &order.name),
        };
        order.volumes.keys().map(one).collect()
    }

    /// Returns a backup from an earlier run, after checking that it can be restored.
    fn existing(&self, repository: &Repository, volume: &str, name: &str) -> Result<Made> {
        let id: BackupId = repository.find(volume, Some(name))?;
        let manifest: Manifest = repository.manifest(&id)?;
        repository.check_restorable(&id, &manifest)?;
        // The earlier run may have been killed right after its commit, so repeat its cleanup.
        let snapshots: Vec<api::Snapshot> = self.snapshots(repository, volume)?;
        let own = snapshots
            .iter()
            .find(|snapshot| snapshot.name == name_for(repository, name));
        if let Some(own) = own {
            self.track(repository, own, Stage::Committed(name));
        }
        let warning: Option<String> = own
            .and_then(|own| self.prune(repository, own).err())
            .map(|error| unpruned(&error));
        Ok(Made {
            backup: Committed {
                id,
                manifest,
                warnings: warning.into_iter().collect(),
            },
            is_new: false,
        })
    }

    /// The snapshots that are still to be backed up, and whether they are those of an earlier run.
    fn prepare(
        &self,
        repository: &Repository,
        order: &Order,
        around: AroundCut<'_>,
    ) -> Result<(Vec<api::Snapshot>, bool)> {
        repository.check_writable()?;
        check_name("backup", &order.name)?;
        let name: String = name_for(repository, &order.name);
        let (mut lacking, mut there, mut is_begun): (Vec<String>, Vec<api::Snapshot>, bool) =
            (Vec::new(), Vec::new(), false);
        for volume in order.volumes.keys() {
            if self.is_done(repository, order, &self.source(volume)?)? {
                is_begun = true;
                continue;
            }
            if !order.replaces_one {
                self.admit_backup(repository, volume, &order.name)?;
            }
            lacking.push(volume.clone());
            is_begun |= repository.unfinished(volume)?.iter().any(|id| id.name == order.name);
            there.extend(
                self.snapshots(repository, volume)?
                    .into_iter()
                    .find(|snapshot| snapshot.name == name),
            );
        }
        if lacking.is_empty() && !order.keeps_existing {
            return Err(Error::Conflict(format!(
                "backup '{}' of {} already exists, so nothing was saved: choose another name, leave --name out, or add --keep-existing if that is what you want",
                order.name,
                order.volumes.keys().cloned().collect::<Vec<String>>().join(", ")
            )));
        }
        if is_begun && there.len() == lacking.len() && order.is_one_instant(&there) {
            return Ok((there, true));
        }
        if lacking.len() < order.volumes.len() {
            return Err(Error::Conflict(format!(
                "backup '{}' exists without {}, and that instant has passed: choose another name",
                order.name,
                lacking.join(", ")
            )));
        }
        // Leftover snapshots of this name may be as old as a deleted backup that had it, so they are replaced.
        there
            .iter()
            .try_for_each(|stale| self.delete_snapshot(&stale.volume, &name))?;
        Ok((around(&|| self.cut(&lacking, &name, api::Freeze::Unspecified))?, false))
    }

    /// Whether the order's backup of this volume exists already. Fails if a different backup has its name.
    fn is_done(&self, repository: &Repository, order: &Order, volume: &api::Volume) -> Result<bool> {
        let Some(id) = if_found(repository.find(&volume.name, Some(&order.name)))? else {
            return Ok(false);
        };
        let manifest = repository.manifest(&id)?;
        let difference: &str =
            if !manifest
                .subject
                .snapshot
                .starts_with(&format!("{}/{}/", self.id(), first_id(volume)))
            {
                "of another volume of that name"
            } else if !order
                .volumes
                .keys()
                .all(|name| manifest.subject.together.contains(name))
            {
                "not of the same instant as the others"
            } else if order.locked_until_unix_s.is_some() && manifest.locked_until_unix_s == 0 {
                "without a lock"
            } else {
                return Ok(true);
            };
        Err(Error::Conflict(format!(
            "backup {id} already exists, {difference}: choose another name"
        )))
    }

    /// Finds or takes the snapshots for those of an order's backups that are not `done`. It serves a caller that never
    /// reuses a name, and must respond before the upload. A label outlasts that caller and the snapshots, so that no
    /// retry backs up a later point in time than the one that was reported.
    pub fn cut_for(&self, repository: &Repository, order: &Order, done: &[BackupId]) -> Result<Vec<api::Snapshot>> {
        let mut lacking: Vec<String> = order.volumes.keys().cloned().collect();
        lacking.retain(|volume| done.iter().all(|id| id.volume != *volume));
        let name: String = name_for(repository, &order.name);
        let told: Note<str> = CUTS.of(&name);
        let cut = || {
            let (mut there, mut is_begun): (Vec<api::Snapshot>, bool) = (Vec::new(), !done.is_empty());
            for volume in &lacking {
                is_begun |= told.is_set(&self.source(volume)?.labels);
                let all: Vec<api::Snapshot> = self.snapshots(repository, volume)?;
                there.extend(all.into_iter().find(|snapshot| snapshot.name == name));
            }
            if there.len() == lacking.len() && order.is_one_instant(&there) {
                return Ok(there);
            }
            if !there.is_empty() || is_begun {
                return Err(Error::Invalid(format!(
                    "backup '{}' was begun, and not all of its volumes have a snapshot of that instant: take another one",
                    order.name
                )));
            }
            repository.check_writable()?;
            for volume in &lacking {
                self.admit_backup(repository, volume, &order.name)?;
            }
            self.cut(&lacking, &name, api::Freeze::Unspecified)
        };
        let snapshots: Vec<api::Snapshot> =
            cut().inspect_err(|error| self.report_unprepared(repository, &lacking, error))?;
        lacking.iter().for_each(|volume| self.report(volume, told.set(&name)));
        for snapshot in &snapshots {
            self.try_end_leases(repository, snapshot);
        }
        Ok(snapshots)
    }

    /// Backs up a snapshot that was made for an order.
    pub fn copy(
        &self,
        repository: &Repository,
        order: &Order,
        snapshot: &api::Snapshot,
        progress: Progress<'_>,
    ) -> Result<Committed> {
        let volume: api::Volume = self.volume(&snapshot.volume)?;
        let replicas: u32 = replicas_of(&volume);
        let doubt: Option<String> = difference_warning(&volume);
        let volume_id: u64 = if volume.volume_id == snapshot.volume_id {
            first_id(&volume)
        } else {
            snapshot.volume_id
        };
        let mut labels: BTreeMap<String, String> = labels_of(&volume);
        labels.extend([self.note_settings(&volume)?]);
        labels.extend(order.volumes.get(&volume.name).cloned().unwrap_or_default());
        let mut request = Request {
            name: order.name.clone(),
            size_bytes: snapshot.size_bytes,
            created_unix_s: snapshot.created_unix_s,
            subject: Subject {
                cluster: self.id().to_owned(),
                snapshot: self.identity(volume_id, snapshot),
                replicas,
                encrypted: volume.encryption.is_some(),
                together: order.volumes.keys().cloned().collect(),
                labels,
            },
            base: None,
            trusts_base: false,
            origin: volume
                .origin
                .and_then(|origin| origin.name.split('@').next()?.rsplit('/').next().map(str::to_owned)),
            locked_until_unix_s: order.locked_until_unix_s,
            volume: volume.name,
        };
        // Prune before the upload too: backups that fail for weeks must not fill the volume with snapshots.
        self.prune(repository, snapshot)?;
        let mut upload = || loop {
            let base: Option<(BackupId, api::Snapshot)> = self.base(repository, snapshot)?;
            request.base = base
                .as_ref()
                .map(|(id, base)| (id.clone(), self.identity(volume_id, base)));
            let source = Snapshots::new(
                self,
                snapshot,
                base.as_ref().map(|(_, base)| base),
                progress,
                order.bytes_per_s,
            );
            match repository.back_up(&request, &source, &mut || random().map(Id)) {
                // Another backup of the volume has ended meanwhile, and deleted the base.
                Err(_) if base.as_ref().is_some_and(|(_, base)| self.is_gone(base)) => {}
                ended => return ended,
            }
        };
        let mut made: Committed = match order.is_for_sleep() {
            true => upload()?,
            false => self.with_deadline(repository, &snapshot.volume, upload)?,
        };
        self.track(repository, snapshot, Stage::Committed(&order.name));
        made.warnings.extend(doubt);
        self.tidy_after(repository, snapshot, &mut made);
        Ok(made)
    }

    /// Records the backup's space and prunes snapshots. Failures are only warnings, since the backup is committed.
    fn tidy_after(&self, repository: &Repository, snapshot: &api::Snapshot, made: &mut Committed) {
        made.warnings.extend(
            self.note_space(repository, &snapshot.volume)
                .err()
                .map(|error| format!("it does not count for quotas and usage reports yet: {error}")),
        );
        made.warnings.extend(memory_warning(&made.manifest));
        let ended = idle_check(IDLE_MAX).and_then(|idle_check| repository.abandon_idle(&snapshot.volume, idle_check));
        made.warnings.extend(
            ended
                .and_then(|()| self.prune(repository, snapshot))
                .err()
                .map(|error| unpruned(&error)),
        );
    }

    /// Whether a snapshot is known to have been deleted.
    pub fn is_gone(&self, snapshot: &api::Snapshot) -> bool {
        matches!(self.persist(|| self.confirm(snapshot)), Err(Error::Conflict(_)))
    }

    /// The newest earlier snapshot that has a backup.
    fn base(&self, repository: &Repository, snapshot: &api::Snapshot) -> Result<Option<(BackupId, api::Snapshot)>> {
        let backups: BTreeSet<BackupId> = repository.backups(Some(&snapshot.volume))?;
        let mut by_snapshot: BTreeMap<String, BackupId> = backups
            .into_iter()
            .map(|id| (name_for(repository, &id.name), id))
            .collect();
        let mut earlier = self
            .snapshots(repository, &snapshot.volume)?
            .into_iter()
            .filter(|other| other.index < snapshot.index);
        Ok(earlier.find_map(|other| Some((by_snapshot.remove(&other.name)?, other))))
    }
}

//! CSI snapshots that are backups: those whose snapshot class has the parameter `target`.
//!
//! Their id is `TARGET/VOLUME@NAME`, which is valid in every cluster that has the target. A backup is ready once it is committed, and a
//! volume restored from it is usable immediately.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::reason::Reason;
use cairn_api::spec::VolumeSpec;
use cairn_backup::settings::of_backup;
use cairn_backup::{BackupId, BackupPath, Cluster, Error, Filter, Manifest, Order, Pin, Repository, Targets, restore};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tonic::{Code, Status};

use super::jobs::Jobs;
use super::pending_snapshots::PendingSnapshots;
use super::size::signed;
use crate::engine::Engines;
use crate::protocol::csi;
use crate::sector::SectorSize;

/// The parameter of a snapshot class.
pub(super) const TARGET: &str = "target";
/// The parameter that sets a backup's read rate, which otherwise gives way to clients.
pub(super) const RATE: &str = "mibPerSecond";
/// How long engines and store may be away: within the sidecars' time-out.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Half of what the provisioner allows a call.
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);

/// The backup that a snapshot's id names, if it is one's.
pub(super) fn path(id: &str) -> Option<BackupPath> {
    id.parse().ok().filter(|path: &BackupPath| path.name.is_some())
}

/// Nothing is final to a sidecar that may have left something behind.
fn status(error: &Error) -> Status {
    let code: Code = match error {
        Error::NotFound(_) => Code::NotFound,
        Error::Invalid(_) => Code::InvalidArgument,
        Error::Locked(_) | Error::Refused(Reason::QuotaExceeded, _) => Code::FailedPrecondition,
        Error::Damaged { .. } => Code::DataLoss,
        Error::Conflict(_) | Error::Unavailable(_) | Error::Refused(..) | Error::Failed(_) => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}

fn told(path: &BackupPath, size_bytes: u64, created_unix_s: u64, ready_to_use: bool) -> csi::Snapshot {
    csi::Snapshot {
        size_bytes: signed(size_bytes),
        snapshot_id: path.to_string(),
        source_volume_id: path.volume.clone().unwrap_or_default(),
        creation_time: Some(prost_types::Timestamp {
            seconds: signed(created_unix_s),
            nanos: 0,
        }),
        ready_to_use,
        ..csi::Snapshot::default()
    }
}

/// The backup that an earlier call has made, if it is this cluster's and can be restored.
fn made_before(cluster: &Cluster, repository: &Repository, path: &BackupPath) -> Result<BackupId, Error> {
    let id: BackupId = path.find(repository)?;
    let manifest: Manifest = repository.manifest(&id)?;
    if manifest.subject.cluster != cluster.id() {
        return Err(Error::Invalid(format!(
            "backup {path} already exists, from cluster {}: give the snapshot another name",
            manifest.subject.cluster
        )));
    }
    repository.check_restorable(&id, &manifest).map(|()| id)
}

/// What is done with a backup.
trait Work<T>: FnOnce(&Cluster, &Repository, &BackupPath) -> Result<T, Error> + Send + 'static {}

impl<T, F: FnOnce(&Cluster, &Repository, &BackupPath) -> Result<T, Error> + Send + 'static> Work<T> for F {}

#[derive(Debug, Clone)]
pub(super) struct Backups {
    targets: Targets,
    engines: cairn_client::Engines,
    jobs: Arc<Jobs>,
    pending_snapshots: Arc<Mutex<PendingSnapshots>>,
    restorer: SyncSender<()>,
}

impl Backups {
    pub(super) fn new(engines: &Engines, targets: PathBuf) -> Self {
        Self {
            restorer: restore::attend(
                engines.for_worker(TIMEOUT),
                Targets(targets.clone()),
                Handle::current(),
                |text| tracing::warn!("{text}"),
            ),
            targets: Targets(targets),
            engines: engines.for_worker(TIMEOUT),
            jobs: Arc::default(),
            pending_snapshots: Arc::default(),
        }
    }

    fn job<T, W: Work<T>>(&self, path: &BackupPath, work: W) -> impl FnOnce() -> Result<T, Status> + Send + use<T, W> {
        let (own, path, runtime): (Self, BackupPath, Handle) = (self.clone(), path.clone(), Handle::current());
        move || {
            // It does not say that the backup is gone.
            let target = own.targets.load(&path.target).map_err(|error| {
                Status::failed_precondition(format!(
                    "{error} (a new BackupTarget takes a minute or two to get here)"
                ))
            })?;
            let run = || {
                work(
                    &Cluster::connect(&own.engines, &runtime)?,
                    &target.open(&runtime, TIMEOUT)?,
                    &path,
                )
            };
            run().map_err(|error| status(&error))
        }
    }

    async fn ask<T: Send + 'static>(&self, path: &BackupPath, work: impl Work<T>) -> Result<T, Status> {
        tokio::task::spawn_blocking(self.job(path, work))
            .await
            .map_err(|error| Status::internal(error.to_string()))?
    }

    /// A backup that is not known to be damaged, whether its volume was encrypted, and its sector size. The check of a very large one may
    /// take longer than the provisioner waits. Then the restore begins without its result, and reports damage when it reads.
    pub(super) async fn find(&self, path: &BackupPath) -> Result<(BackupId, bool, SectorSize), Status> {
        let (tell, told) = oneshot::channel::<(BackupId, bool, SectorSize)>();
        let check = tokio::task::spawn_blocking(self.job(path, move |_, repository, path| {
            let id: BackupId = path.find(repository)?;
            let manifest: Manifest = repository.manifest(&id)?;
            let sector_size: SectorSize = SectorSize::of_spec(&of_backup(&manifest.subject));
            // The caller may have given up.
            let _ = tell.send((id.clone(), manifest.subject.encrypted, sector_size));
            match repository.check_restorable(&id, &manifest) {
                Err(error @ Error::Damaged { .. }) => Err(Error::Invalid(format!(
                    "backup {path} is corrupt: {error}; recover a copy of that object, or take another backup"
                ))),
                checked => checked,
            }
        }));
        // Nothing is told only if the job has failed.
        let found: Option<(BackupId, bool, SectorSize)> = told.await.ok();
        match tokio::time::timeout(CHECK_TIME_MAX, check).await {
            Ok(checked) => checked.map_err(|error| Status::internal(error.to_string()))??,
            Err(_) => tracing::warn!(%path, "restoring before all of the backup's objects were found"),
        }
        found.ok_or_else(|| Status::internal(format!("the search for backup {path} ended without a result")))
    }

    pub(super) async fn describe(&self, path: &BackupPath) -> Result<csi::Snapshot, Status> {
        let id: BackupId = self.ask(path, |_, repository, path| path.find(repository)).await?;
        Ok(told(path, id.size_bytes, id.created_unix_s, true))
    }

    pub(super) async fn make(
        &self,
        target: &str,
        volume: &str,
        name: &str,
        bytes_per_s: Option<u64>,
    ) -> Result<csi::Snapshot, Status> {
        let path: BackupPath = format!("{target}/{volume}@{name}")
            .parse()
            .map_err(|error| status(&error))?;
        // Also while the store is unreachable.
        self.pending_snapshots
            .lock()
            .await
            .renew(&path.to_string(), Instant::now());
        match self.ask(&path, made_before).await {
            Err(missing) if missing.code() == Code::NotFound => {}
            known => {
                let id: BackupId = known?;
                self.forget_cut(&path).await;
                return Ok(told(&path, id.size_bytes, id.created_unix_s, true));
            }
        }
        let (volume, name): (String, String) = (volume.to_owned(), name.to_owned());
        let order = Order {
            volumes: [(volume.clone(), BTreeMap::new())].into(),
            name: name.clone(),
            bytes_per_s,
            ..Order::default()
        };
        let snapshot: api::Snapshot = self.cut(&path, volume, name).await?;
        let (size_bytes, created_unix_s): (u64, u64) = (snapshot.size_bytes, snapshot.created_unix_s);
        let copy = self.job(&path, move |cluster, repository, path| {
            let found: Result<BackupId, Error> = path.find(repository);
            if let Err(Error::NotFound(_)) = found {
                let made = match cluster.copy(repository, &order, &snapshot, &|_, _, _| {}) {
                    // Only after a final error does the sidecar let the VolumeSnapshot be deleted.
                    Err(_) if cluster.is_gone(&snapshot) => Err(Error::Invalid(format!(
                        "the snapshot for backup {path} was deleted before it was copied: take another one"
                    ))),
                    copied => copied.inspect_err(|error| {
                        cluster.report_unprepared(repository, std::slice::from_ref(&snapshot.volume), error);
                    }),
                }?;
                tracing::info!(backup = %path, figures = ?made.manifest.figures, warnings = ?made.warnings, "made");
                if let lost_bytes @ 1.. = made.manifest.lost.bytes() {
                    tracing::error!(backup = %path, lost_bytes, "a backup lacks blocks that its volume has lost");
                }
                return Ok(());
            }
            found.map(drop)
        });
        let is_ready: bool = self.jobs.pursue(&path.to_string(), copy).await?;
        if is_ready {
            self.forget_cut(&path).await;
        }
        Ok(told(&path, size_bytes, created_unix_s, is_ready))
    }

    /// The snapshot of a backup's first call. If that is deleted meanwhile, the backup must fail rather than hold a later instant.
    async fn cut(&self, path: &BackupPath, volume: String, name: String) -> Result<api::Snapshot, Status> {
        if let Some(first) = self
            .pending_snapshots
            .lock()
            .await
            .renew(&path.to_string(), Instant::now())
        {
            return Ok(first);
        }
        let snapshot: api::Snapshot = self
            .ask(path, move |cluster, repository, _| {
                cluster.cut_for(repository, &volume, &name)
            })
            .await?;
        Ok(self
            .pending_snapshots
            .lock()
            .await
            .insert(path.to_string(), snapshot, Instant::now()))
    }

    async fn forget_cut(&self, path: &BackupPath) {
        self.pending_snapshots.lock().await.remove(&path.to_string());
    }

    /// Its space comes back with the next collection.
    pub(super) async fn delete(&self, path: &BackupPath) -> Result<(), Status> {
        if self.jobs.is_running(&path.to_string()).await {
            return Err(Status::aborted(format!(
                "backup {path} is in progress, and will be deleted when it finishes"
            )));
        }
        self.forget_cut(path).await;
        self.ask(path, |cluster, repository, path| {
            let [volume, name] = [&path.volume, &path.name].map(|part| part.as_deref().unwrap_or_default());
            let is_meant = |id: &&BackupId| id.name == name;
            repository
                .unfinished(volume)?
                .iter()
                .filter(is_meant)
                .try_for_each(|id| repository.give_up(id))?;
            match repository.to_delete(volume, &path.narrow(&Filter::default()), false) {
                Err(Error::NotFound(_)) => {}
                meant => meant?.iter().try_for_each(|id| repository.delete(id))?,
            }
            cluster.forget(repository, volume, name)
        })
        .await
    }

    /// Holds a backup, has a volume made of it, and sees to it that this is filled.
    pub(super) async fn restore<F: Future<Output = Result<api::Volume, Status>>>(
        &self,
        (path, id): (BackupPath, BackupId),
        mut like: api::CreateVolumeRequest,
        make: impl FnOnce(api::CreateVolumeRequest) -> F,
    ) -> Result<api::Volume, Status> {
        let (manifest, (pin, warning)): (Manifest, (Pin, Option<String>)) = self
            .ask(&path, move |_, repository, _| {
                let (pin, warning) = restore::pin(repository, &id)?;
                Ok((repository.pinned(&pin)?, (pin, warning)))
            })
            .await?;
        warning.inspect(|warning| tracing::warn!(volume = like.name, warning));
        // No class can name these, so they come from the source, as for a clone.
        let stored: VolumeSpec = of_backup(&manifest.subject);
        let inherited: VolumeSpec = VolumeSpec {
            burst_ms: stored.burst_ms,
            labels: stored.labels,
            ..VolumeSpec::default()
        };
        like.settings.get_or_insert_default().named.extend(inherited.texts());
        let made = make(api::CreateVolumeRequest {
            source_snapshot: path.to_string(),
            source_backup: pin.to_string(),
            restore_bytes: manifest.data_bytes(),
            ..like
        })
        .await;
        // If it has been called already, it looks anyway.
        let _ = self.restorer.try_send(());
        let is_unused: bool = match &made {
            Ok(volume) => restore::origin_of(volume).as_ref() != Some(&pin),
            Err(status) => restore::is_refusal(status),
        };
        if is_unused {
            // It expires otherwise.
            let _ = self.ask(&path, move |_, repository, _| repository.release(&pin)).await;
        }
        made
    }
}

/// The read rate that a snapshot class asks for, in bytes per second.
pub(super) fn rate(parameters: &HashMap<String, String>) -> Result<Option<u64>, Status> {
    let Some(text) = parameters.get(RATE) else {
        return Ok(None);
    };
    match text.parse::<NonZeroU32>() {
        Ok(mib) if parameters.contains_key(TARGET) => Ok(Some(u64::from(mib.get()) << 20)),
        _ => Err(Status::invalid_argument(format!(
            "the snapshot class has {RATE} '{text}': it must be a positive integer, in a class with a '{TARGET}'"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_positive_number_beside_a_target() {
        let of =
            |pairs: &[(&str, &str)]| rate(&pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect()).ok();
        assert_eq!(of(&[(TARGET, "vault")]), Some(None));
        assert_eq!(of(&[(TARGET, "vault"), (RATE, "50")]), Some(Some(50 << 20)));
        assert_eq!(of(&[(RATE, "50")]), None);
        for wrong in ["0", "-1", "50Mi", ""] {
            assert_eq!(of(&[(TARGET, "vault"), (RATE, wrong)]), None, "{wrong}");
        }
    }
}

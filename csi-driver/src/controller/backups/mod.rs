//! CSI snapshots that are backups: those whose snapshot class has the parameter `target`.
//!
//! Their id is `TARGET/VOLUME@NAME`, which is valid in every cluster that has the target. A backup is ready once it is committed, and a
//! volume restored from it is usable immediately.

mod make;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::notes::NEEDS_ALL_BLOCKS;
use cairn_api::reason::Reason;
use cairn_api::spec::VolumeSpec;
use cairn_backup::claims::SAME_VOLUME_MODE;
use cairn_backup::settings::of_backup;
use cairn_backup::{BackupId, BackupPath, Cluster, Error, Filter, Manifest, Pin, Repository, Targets, restore};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tonic::{Code, Status};

use super::jobs::Jobs;
use super::pending_snapshots::PendingSnapshots;
use super::size::signed;
use super::snapshots::timestamp;
use crate::engine::Engines;
use crate::protocol::csi;

/// How long the engines or the backup store may be unreachable. It is within the sidecars' timeout.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a restore waits for the check of its backup: half of the provisioner's timeout for a call.
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);
/// A suffix of an imported backup's snapshot id, which accepts the backup although its group failed for lost blocks.
const ALLOW_LOST_BLOCKS: &str = "?allow-lost-blocks";

/// Parses a CSI snapshot id as a backup's path. `None` if the id is not that of a backup.
pub(super) fn path(id: &str) -> Option<BackupPath> {
    let id: &str = id.strip_suffix(ALLOW_LOST_BLOCKS).unwrap_or(id);
    let handle: &str = id.split_once(SAME_VOLUME_MODE).map_or(id, |(handle, _)| handle);
    handle.parse().ok().filter(|path: &BackupPath| path.name.is_some())
}

/// Whether a snapshot id is known to be that of an imported backup. Only those have a suffix.
pub(super) fn is_import(id: &str) -> bool {
    id.ends_with(ALLOW_LOST_BLOCKS) || id.contains(SAME_VOLUME_MODE)
}

/// Whether a backup lacks lost blocks although its class forbids that, which fails its whole group.
fn fails_group(manifest: &Manifest) -> bool {
    NEEDS_ALL_BLOCKS.is_set(&manifest.subject.labels) && manifest.lost.bytes() > 0
}

/// Maps a backup error to a gRPC status. Failures that may have left something behind get a code that sidecars retry.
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

fn to_csi(path: &BackupPath, size_bytes: u64, created_unix_s: u64, ready_to_use: bool) -> csi::Snapshot {
    csi::Snapshot {
        size_bytes: signed(size_bytes),
        snapshot_id: path.to_string(),
        source_volume_id: path.volume.clone().unwrap_or_default(),
        creation_time: Some(timestamp(created_unix_s)),
        ready_to_use,
        ..csi::Snapshot::default()
    }
}

/// The backup that a path names, once it is committed.
fn committed(repository: &Repository, path: &BackupPath) -> Result<Option<BackupId>, Error> {
    match path.find(repository) {
        Err(Error::NotFound(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Refuses a backup that was not taken at the same instant as the rest of `group`, and only shares their name.
fn check_together(id: &BackupId, manifest: &Manifest, group: &[BackupPath]) -> Result<(), Error> {
    let mut volumes = group.iter().flat_map(|path| &path.volume);
    match volumes.find(|volume| **volume != id.volume && !manifest.subject.together.contains(volume)) {
        Some(other) => Err(Error::Invalid(format!(
            "backup {id} exists, and was not taken together with volume '{other}'"
        ))),
        None => Ok(()),
    }
}

/// The progress of one volume's backup: not known, its snapshot taken (`Cut`), or committed to the repository.
enum Member {
    /// Not begun, or begun before this controller has started.
    Unknown,
    Cut(Box<api::Snapshot>),
    Committed(BackupId),
}

impl Member {
    fn backup(&self) -> Option<BackupId> {
        match self {
            Self::Committed(id) => Some(id.clone()),
            Self::Unknown | Self::Cut(_) => None,
        }
    }

    fn snapshot(&self) -> Option<api::Snapshot> {
        match self {
            Self::Cut(cut) => Some((**cut).clone()),
            Self::Unknown | Self::Committed(_) => None,
        }
    }

    fn describe(&self, path: &BackupPath) -> Option<csi::Snapshot> {
        match self {
            Self::Unknown => None,
            Self::Cut(cut) => Some(to_csi(path, cut.size_bytes, cut.created_unix_s, false)),
            Self::Committed(id) => Some(to_csi(path, id.size_bytes, id.created_unix_s, true)),
        }
    }
}

/// A blocking operation on one backup, given the connected cluster and the open repository.
trait Work<T>: FnOnce(&Cluster, &Repository, &BackupPath) -> Result<T, Error> + Send + 'static {}

impl<T, F: FnOnce(&Cluster, &Repository, &BackupPath) -> Result<T, Error> + Send + 'static> Work<T> for F {}

#[derive(Debug, Clone)]
pub(super) struct Backups {
    targets: Targets,
    engines: cairn_client::Engines,
    jobs: Arc<Jobs>,
    pending_snapshots: Arc<Mutex<PendingSnapshots>>,
    restorer: SyncSender<()>,
    /// The volumes that this call backs up. A failure to open the backup target is reported on them.
    sources: Vec<String>,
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
            sources: Vec::new(),
            pending_snapshots: Arc::default(),
        }
    }

    fn job<T, W: Work<T>>(&self, path: &BackupPath, work: W) -> impl FnOnce() -> Result<T, Status> + Send + use<T, W> {
        let (own, path, runtime): (Self, BackupPath, Handle) = (self.clone(), path.clone(), Handle::current());
        move || {
            // Not `NOT_FOUND`: an unknown target does not mean that the backup is gone.
            let target = own.targets.load(&path.target).map_err(|error| {
                Status::failed_precondition(format!(
                    "{error} (a new BackupTarget takes a minute or two to get here)"
                ))
            })?;
            let run = || {
                let cluster: Cluster = Cluster::connect(&own.engines, &runtime)?;
                let opened: Result<Repository, Error> = target.open(&runtime, TIMEOUT);
                work(
                    &cluster,
                    &opened.inspect_err(|_| cluster.report_unopened(&target, &own.sources))?,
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

    /// Finds a backup and its manifest, and checks that it can be restored. The check of a very large one may take
    /// longer than the provisioner waits. The restore then begins without its result, and reports corruption when it
    /// reads.
    pub(super) async fn find(&self, path: &BackupPath) -> Result<(BackupId, Manifest), Status> {
        let (sender, receiver) = oneshot::channel::<(BackupId, Manifest)>();
        let check = tokio::task::spawn_blocking(self.job(path, move |_, repository, path| {
            let id: BackupId = path.find(repository)?;
            let manifest: Manifest = repository.manifest(&id)?;
            // The caller may have been cancelled.
            let _ = sender.send((id.clone(), manifest.clone()));
            match repository.check_restorable(&id, &manifest) {
                Err(error @ Error::Damaged { .. }) => Err(Error::Invalid(format!(
                    "backup {path} is corrupt: {error}; recover a copy of that object, or take another backup"
                ))),
                checked => checked,
            }
        }));
        // The channel closes without a value only if the job has failed.
        let found: Option<(BackupId, Manifest)> = receiver.await.ok();
        match tokio::time::timeout(CHECK_TIME_MAX, check).await {
            Ok(checked) => checked.map_err(|error| Status::internal(error.to_string()))??,
            Err(_) => tracing::warn!(%path, "restoring before all of the backup's objects were found"),
        }
        found.ok_or_else(|| Status::internal(format!("the search for backup {path} ended without a result")))
    }

    /// Describes a backup as a CSI snapshot. That names no group, since Kubernetes imports no snapshot of a group that
    /// it does not know.
    pub(super) async fn describe(&self, path: &BackupPath, is_import: bool) -> Result<csi::Snapshot, Status> {
        // The sidecar polls the members of a group while they are copied, and takes a missing one for an error.
        let pending: Option<api::Snapshot> = self.pending(path).await;
        match (
            self.ask(path, |_, repository, path| path.find(repository)).await,
            pending,
        ) {
            (Err(status), Some(cut)) if status.code() == Code::NotFound => {
                Ok(to_csi(path, cut.size_bytes, cut.created_unix_s, false))
            }
            (found, _) => {
                let id: BackupId = found?;
                let is_ready: bool = is_import || !self.is_held_back(path, id.clone()).await?;
                Ok(to_csi(path, id.size_bytes, id.created_unix_s, is_ready))
            }
        }
    }

    /// Whether a committed backup's group has failed for lost blocks, or still may. The sidecar never polls a ready snapshot again.
    async fn is_held_back(&self, path: &BackupPath, id: BackupId) -> Result<bool, Status> {
        let manifest: Manifest = self.ask(path, move |_, repository, _| repository.manifest(&id)).await?;
        if !NEEDS_ALL_BLOCKS.is_set(&manifest.subject.labels) {
            return Ok(false);
        }
        let others: Vec<BackupPath> = manifest
            .subject
            .together
            .iter()
            .filter(|volume| path.volume.as_ref() != Some(*volume))
            .map(|volume| BackupPath {
                volume: Some(volume.clone()),
                ..path.clone()
            })
            .collect();
        if fails_group(&manifest) || others.is_empty() {
            return Ok(fails_group(&manifest));
        }
        let members: Vec<Member> = self.members(&others).await?;
        if members.iter().any(|member| matches!(member, Member::Cut(_))) {
            return Ok(true);
        }
        self.ask(path, move |_, repository, _| {
            for id in members.iter().filter_map(Member::backup) {
                if fails_group(&repository.manifest(&id)?) {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .await
    }

    /// Describes the backups of a group that are committed or being copied.
    pub(super) async fn describe_group(
        &self,
        paths: &[BackupPath],
        is_import: bool,
    ) -> Result<Vec<csi::Snapshot>, Status> {
        let members: Vec<Member> = self.members(paths).await?;
        let ids: Vec<BackupId> = members.iter().filter_map(Member::backup).collect();
        let group: Vec<BackupPath> = paths.to_vec();
        let has_failed: bool = self
            .ask(&paths[0], move |_, repository, _| {
                let mut has_failed: bool = false;
                for id in &ids {
                    let manifest: Manifest = repository.manifest(id)?;
                    check_together(id, &manifest, &group)?;
                    has_failed |= fails_group(&manifest);
                }
                Ok(has_failed)
            })
            .await?;
        Ok(paths
            .iter()
            .zip(&members)
            .filter_map(|(path, member)| member.describe(path))
            .map(|snapshot| csi::Snapshot {
                ready_to_use: snapshot.ready_to_use && (is_import || !has_failed),
                ..snapshot
            })
            .collect())
    }

    /// The progress of each backup in `paths`. There must be at least one, and all must have the same target.
    async fn members(&self, paths: &[BackupPath]) -> Result<Vec<Member>, Status> {
        // Pending snapshots are looked up first, so that their entries are renewed even while the store is unreachable.
        let mut known: Vec<(BackupPath, Member)> = Vec::new();
        for path in paths {
            known.push((
                path.clone(),
                self.pending(path)
                    .await
                    .map_or(Member::Unknown, |cut| Member::Cut(cut.into())),
            ));
        }
        self.ask(&paths[0], move |_, repository, _| {
            let look_up = |(path, member)| Ok(committed(repository, &path)?.map_or(member, Member::Committed));
            known.into_iter().map(look_up).collect()
        })
        .await
    }

    async fn pending(&self, path: &BackupPath) -> Option<api::Snapshot> {
        self.pending_snapshots
            .lock()
            .await
            .renew(&path.to_string(), Instant::now())
    }

    async fn forget_cut(&self, path: &BackupPath) {
        self.pending_snapshots.lock().await.remove(&path.to_string());
    }

    /// Deletes a backup. The repository's next garbage collection frees its space.
    pub(super) async fn delete(&self, path: &BackupPath) -> Result<(), Status> {
        if !self.jobs.forget(&path.to_string()).await {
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
                .try_for_each(|id| repository.abandon_session(id))?;
            match repository.to_delete(volume, &path.narrow(&Filter::default()), false) {
                Err(Error::NotFound(_)) => {}
                meant => meant?.iter().try_for_each(|id| repository.delete(id))?,
            }
            cluster.forget(repository, volume, name)
        })
        .await
    }

    /// Pins a backup against deletion, creates a volume from it with `make`, and wakes the worker that restores its
    /// data.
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
        // No StorageClass can set the burst or the labels, so they come from the backup's source, as for a clone.
        let stored: VolumeSpec = of_backup(&manifest.subject);
        let inherited = VolumeSpec {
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
        // A full channel means that the restore worker is about to poll anyway.
        let _ = self.restorer.try_send(());
        let is_unused: bool = match &made {
            Ok(volume) => restore::origin_of(volume).as_ref() != Some(&pin),
            Err(status) => restore::is_refusal(status),
        };
        if is_unused {
            // A pin that cannot be released now expires later.
            let _ = self.ask(&path, move |_, repository, _| repository.release(&pin)).await;
        }
        made
    }
}

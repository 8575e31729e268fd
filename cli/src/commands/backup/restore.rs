//! `cairn backup restore`.

use std::fs;
use std::path::PathBuf;

use cairn_api::control::CreateVolumeRequest;
use cairn_backup::{BackupId, BackupPath, Cluster, Error, Manifest, Repository, check_name};

use super::job::{Job, told};
use crate::args::RestoreArgs;
use crate::error::{CliError, Kind};
use crate::progress::ByteBar;
use crate::views::RestoredView;

pub(super) fn restore(job: &Job<'_>, path: &BackupPath, new: &str, args: &RestoreArgs) -> Result<(), CliError> {
    let (repository, cluster): (Repository, Cluster) = (job.open(&path.target)?, job.cluster()?);
    let mut id: BackupId = path.find(&repository).map_err(told)?;
    if let (None, Ok(volume)) = (&path.name, cluster.volume(new)) {
        // The newest one may have been another when this was begun.
        let mut all = repository.backups(Some(&id.volume)).map_err(told)?.into_iter();
        id = all.find(|id| Cluster::checkpoint(&volume, id).is_some()).unwrap_or(id);
    }
    let data_bytes: u64 = one(job, &cluster, &repository, (&id, new), args)?;
    job.output.show(&RestoredView {
        backup: format!("{}/{id}", path.target),
        volume: new.to_owned(),
        size_bytes: id.size_bytes,
        data_bytes,
    })
}

/// Returns the bytes of data.
pub(super) fn one(
    job: &Job<'_>,
    cluster: &Cluster,
    repository: &Repository,
    (id, new): (&BackupId, &str),
    args: &RestoreArgs,
) -> Result<u64, CliError> {
    check_name("volume", new).map_err(told)?;
    let manifest: Manifest = repository.manifest(id).map_err(told)?;
    // Says that the volume is this restore's, from before it is made until it has its label.
    let folder: &PathBuf = &job.targets.own.0;
    let intent: PathBuf = folder.join(format!(".restore-{}-{new}", id.session));
    match cluster.volume(new) {
        Ok(there) if Cluster::is_restored(&there, id) => {
            return Err(CliError::new(
                Kind::Conflict,
                format!("volume '{new}' exists: {id} was restored into it before"),
                "use it, or choose another name",
            ));
        }
        Ok(there) if Cluster::checkpoint(&there, id).is_some() || intent.exists() => {}
        Ok(_) => {
            return Err(CliError::new(
                Kind::Conflict,
                format!("volume '{new}' exists, and a backup is restored into a new one"),
                "choose another name",
            ));
        }
        Err(Error::NotFound(_)) => {
            let like: CreateVolumeRequest = Cluster::volume_for(id, &manifest, new);
            let (replicas, encrypted) = (
                args.replicas.unwrap_or(like.replicas),
                args.encrypted.unwrap_or(like.encrypted),
            );
            // Without it, an empty volume may have to be deleted by hand after a crash.
            let _ = fs::create_dir_all(folder).and_then(|()| fs::write(&intent, ""));
            let made = cluster.create(&CreateVolumeRequest {
                replicas,
                encrypted,
                pool: args.pool.clone(),
                ..like
            });
            made.map_err(|error| {
                told(error)
                    .with_remedy("--replicas, --pool and --encrypted make another kind of volume than was backed up")
            })?;
        }
        Err(error) => return Err(told(error)),
    }
    let bar = ByteBar::start(manifest.data_bytes(), format!("restoring {new}"));
    cluster
        .restore(repository, id, new, &|what, done, all| bar.say(what, done, all))
        .map_err(told)
        .map_err(|error| match error.kind {
            Kind::Conflict => error,
            _ => CliError {
                what: format!("{error} (volume '{new}' is not whole: ask again to go on, or delete it)"),
                ..error
            },
        })?;
    // It was not there if the restore was begun elsewhere.
    let _ = fs::remove_file(intent);
    Ok(manifest.data_bytes())
}

//! `cairn backup list`, `show` and `verify`.

use std::collections::BTreeMap;

use cairn_backup::{
    BackupId, BackupPath, Candidate, Error, Filter, Listed, Manifest, Matches, Origin, Repository, now_unix_s,
};

use super::job::{Job, to_cli_error};
use super::lost;
use crate::error::CliError;
use crate::output::remark;
use crate::progress::ByteBar;
use crate::views::{BackupListView, BackupView, ListedBackupView};

pub(super) fn list(job: &Job<'_>, path: Option<&BackupPath>, filter: &Filter) -> Result<(), CliError> {
    let all = || {
        job.targets
            .names()
            .into_iter()
            .map(|target| BackupPath {
                target,
                volume: None,
                name: None,
            })
            .collect()
    };
    let mut backups: Vec<ListedBackupView> = Vec::new();
    for path in path.map_or_else(all, |path| vec![path.clone()]) {
        backups.append(&mut rows(&job.open(&path.target)?, &path, &path.narrow(filter)).map_err(to_cli_error)?);
    }
    job.output.show(&BackupListView { backups })
}

fn rows(repository: &Repository, path: &BackupPath, filter: &Filter) -> Result<Vec<ListedBackupView>, Error> {
    let volume: Option<&str> = path.volume.as_deref();
    let Matches { candidates, missing } = repository.matches(volume, filter)?;
    for id in missing.keys() {
        remark(&format!(
            "warning: {}/{id} is missing: bring its manifest back, or delete it",
            path.target
        ));
    }
    let listed: Vec<Listed> = repository.list(volume)?;
    let health: BTreeMap<&BackupId, &Listed> = listed.iter().map(|listed| (&listed.id, listed)).collect();
    let row = |Candidate { id, origin }| Some(ListedBackupView::new(&path.target, health.get(&id)?, origin));
    Ok(candidates.into_iter().filter_map(row).collect())
}

/// Resolves `path` to one backup. If backups of several volumes match, this chooses the volume that currently has the
/// name in this cluster, and warns.
pub(super) fn find(
    job: &Job<'_>,
    repository: &Repository,
    path: &BackupPath,
    filter: &Filter,
) -> Result<(BackupId, Manifest), Error> {
    let of_own_volume = || {
        let cluster = job.cluster().ok().filter(|_| filter.cluster.is_none())?;
        let own = Filter {
            cluster: Some(cluster.id().to_owned()),
            volume_id: Some(cluster.volume(path.volume.as_deref()?).ok()?.volume_id),
            ..filter.clone()
        };
        let id: BackupId = path.choose(repository, &own).ok()?;
        remark(&format!(
            "warning: {path} matches backups of several volumes; this is {id}, of the one that has this name in cluster {}",
            cluster.id()
        ));
        Some(id)
    };
    let id: BackupId = match path.choose(repository, filter) {
        Err(ambiguous @ Error::Conflict(_)) => of_own_volume().ok_or(ambiguous)?,
        chosen => chosen?,
    };
    repository.manifest(&id).map(|manifest| (id, manifest))
}

pub(super) fn show(job: &Job<'_>, path: &BackupPath, filter: &Filter) -> Result<(), CliError> {
    let repository: Repository = job.open(&path.target)?;
    let (id, manifest) = find(job, &repository, path, filter).map_err(to_cli_error)?;
    let mut view = BackupView::made(&path.target, &id, &manifest);
    if let Some(listed) = repository
        .list(Some(&id.volume))
        .map_err(to_cli_error)?
        .iter()
        .find(|listed| listed.id == id)
    {
        view.listed = ListedBackupView::new(&path.target, listed, Some(Origin::of(&manifest.subject)));
    }
    job.output.show(&view)
}

pub(super) fn verify(
    job: &Job<'_>,
    path: &BackupPath,
    filter: &Filter,
    restores: bool,
    encrypted: Option<bool>,
) -> Result<(), CliError> {
    let repository: Repository = job.open(&path.target)?;
    let (id, manifest) = find(job, &repository, path, filter).map_err(to_cli_error)?;
    let bar = ByteBar::start(manifest.data_bytes(), format!("verifying {id}"));
    let verified: Result<(), Error> = if restores {
        job.cluster()?
            .test_restore(&repository, &id, encrypted, None, &|what, done, all| {
                bar.say(what, done, all);
            })
    } else {
        repository.verify(&id, &manifest, &|bytes| bar.advance(bytes))
    };
    drop(bar);
    if let Err(Error::Damaged { key: first, .. }) = &verified {
        let noted: Vec<String> = repository.noted(&manifest).unwrap_or_default();
        for key in noted.iter().filter(|key| *key != first) {
            remark(&format!("warning: object {key} is missing or corrupt, too"));
        }
    }
    if let (Ok(()) | Err(Error::Damaged { .. }), Ok(cluster)) = (&verified, job.cluster()) {
        cluster.report_verified(&repository, &id, verified.is_ok());
    }
    verified.map_err(to_cli_error)?;
    if let Err(error) = repository.note_verified(&id, &manifest, now_unix_s()) {
        remark(&format!(
            "warning: the backup is intact, but the result cannot be recorded: {error}"
        ));
    }
    let mut view = BackupView::made(&path.target, &id, &manifest);
    view.listed.verified_unix_s = Some(now_unix_s());
    job.output.show(&view)?;
    lost::refuse(manifest.lack(&id), lost::SAVED)
}

//! `cairn backup list`, `show` and `verify`.

use cairn_backup::{BackupId, BackupPath, Error, Listed, Manifest, Repository, now_unix_s};

use super::job::{Job, told};
use crate::error::CliError;
use crate::output::remark;
use crate::progress::ByteBar;
use crate::views::{BackupListView, BackupView, ListedBackupView};

pub(super) fn list(job: &Job<'_>, path: Option<&BackupPath>) -> Result<(), CliError> {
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
        let found: Vec<Listed> = job.open(&path.target)?.list(path.volume.as_deref()).map_err(told)?;
        let named = found
            .iter()
            .filter(|listed| path.name.as_ref().is_none_or(|name| listed.id.name == *name));
        backups.extend(named.map(|listed| ListedBackupView::new(&path.target, listed)));
    }
    job.output.show(&BackupListView { backups })
}

fn find(repository: &Repository, path: &BackupPath) -> Result<(BackupId, Manifest), Error> {
    let id: BackupId = path.find(repository)?;
    repository.manifest(&id).map(|manifest| (id, manifest))
}

pub(super) fn show(job: &Job<'_>, path: &BackupPath) -> Result<(), CliError> {
    let repository: Repository = job.open(&path.target)?;
    let (id, manifest) = find(&repository, path).map_err(told)?;
    let mut view = BackupView::made(&path.target, &id, &manifest);
    if let Some(listed) = repository
        .list(Some(&id.volume))
        .map_err(told)?
        .iter()
        .find(|listed| listed.id == id)
    {
        view.listed = ListedBackupView::new(&path.target, listed);
    }
    job.output.show(&view)
}

pub(super) fn verify(job: &Job<'_>, path: &BackupPath, restores: bool) -> Result<(), CliError> {
    let repository: Repository = job.open(&path.target)?;
    let (id, manifest) = find(&repository, path).map_err(told)?;
    let bar = ByteBar::start(manifest.data_bytes(), format!("verifying {id}"));
    if restores {
        job.cluster()?
            .rehearse(&repository, &id, &|what, done, all| bar.say(what, done, all))
            .map_err(told)?;
    } else {
        repository
            .verify(&id, &manifest, &|bytes| bar.advance(bytes))
            .map_err(told)?;
    }
    drop(bar);
    if let Err(error) = repository.note_verified(&id, &manifest, now_unix_s()) {
        remark(&format!("warning: it is whole, but that cannot be noted: {error}"));
    }
    let mut view = BackupView::made(&path.target, &id, &manifest);
    view.listed.verified_unix_s = Some(now_unix_s());
    job.output.show(&view)
}

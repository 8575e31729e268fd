//! `cairn backup delete` and `collect`.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_backup::{BackupId, BackupPath, Candidate, Cluster, Filter, IDLE_MAX, Listed, Repository};

use super::job::{Job, to_cli_error};
use crate::error::{CliError, Kind};
use crate::output::{confirms, remark};
use crate::progress::Waiting;
use crate::views::CollectedView;

/// How much `--yes` and `--force` allow a deletion to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    /// Neither flag: the user must confirm.
    Missing,
    /// `--yes`: delete the named backup, unless it is its volume's last.
    Given,
    /// `--force`: delete every backup that matches.
    Forced,
}

impl Consent {
    pub(super) const fn of(force: bool, yes: bool) -> Self {
        match (force, yes) {
            (true, _) => Self::Forced,
            (false, true) => Self::Given,
            (false, false) => Self::Missing,
        }
    }
}

fn confirm(path: &BackupPath) -> Result<(), CliError> {
    if confirms(&format!("Backup {path} will be deleted. This cannot be undone.")) {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Refused,
        "nothing was deleted",
        format!("to delete {path} permanently, add --yes"),
    ))
}

/// Refuses a deletion that would leave a volume without any backup in the target, or without an intact one.
fn refuse_last(repository: &Repository, meant: &[BackupId]) -> Result<(), CliError> {
    let volume: Option<&str> = meant.first().map(|id| id.volume.as_str());
    let all: Vec<Candidate> = repository
        .matches(volume, &Filter::default())
        .map_err(to_cli_error)?
        .candidates;
    let readable = all
        .iter()
        .filter_map(|one| Some((&one.id, one.origin.as_ref()?.volume())));
    let listed: Vec<Listed> = repository.list(volume).map_err(to_cli_error)?;
    let is_good = |id: &BackupId| listed.iter().any(|one| one.id == *id && one.is_good());
    for (id, volume) in readable.clone().filter(|(id, _)| meant.contains(id)) {
        let staying = readable
            .clone()
            .filter(|(other, own)| *own == volume && !meant.contains(other));
        let staying: Vec<&BackupId> = staying.map(|(other, _)| other).collect();
        let rest: &str = if staying.is_empty() {
            ""
        } else if is_good(id) && !staying.into_iter().any(is_good) {
            ", apart from corrupt or incomplete ones"
        } else {
            continue;
        };
        return Err(CliError::new(
            Kind::Refused,
            format!("{id} is the last backup of its volume in this target{rest}"),
            "make another one first, or add --force",
        ));
    }
    Ok(())
}

pub(super) fn delete(
    job: &Job<'_>,
    path: &BackupPath,
    filter: &Filter,
    consent: Consent,
    collects: bool,
    takes_asleep: bool,
) -> Result<(), CliError> {
    let is_forced: bool = consent == Consent::Forced;
    let repository: Repository = job.open(&path.target)?;
    let mut meant: Vec<BackupId> = path
        .named_volume()
        .and_then(|volume| repository.to_delete(volume, &path.narrow(filter), is_forced))
        .map_err(to_cli_error)?;
    if path.name.is_none() && !is_forced {
        return Err(CliError::new(
            Kind::Refused,
            format!("{path} means all backups of the volume ({})", meant.len()),
            format!("name one as {path}@NAME, or add --force"),
        ));
    }
    if !is_forced {
        refuse_last(&repository, &meant)?;
    }
    let mut view = CollectedView::default();
    let mut delete = repository.deleter();
    let free: Vec<BackupId> = if takes_asleep {
        job.cluster()?.unneeded(meant.clone(), true).map_err(to_cli_error)?
    } else {
        Vec::new()
    };
    let will_be_refused = |id: &BackupId| id.is_of_sleep() && !free.contains(id);
    if consent == Consent::Missing && !meant.iter().all(will_be_refused) {
        confirm(path)?;
        // Checks again, because others may have deleted backups while the prompt waited.
        refuse_last(&repository, &meant)?;
    }
    meant.sort_by_key(will_be_refused);
    for id in &meant {
        let deleted: cairn_backup::Result<()> = if free.contains(id) {
            repository.delete_after_sleep(id)
        } else {
            delete(id)
        };
        deleted.map_err(to_cli_error).map_err(|error| CliError {
            what: format!("backup {id} is not deleted: {error}"),
            ..error
        })?;
        view.deleted.push(format!("{}/{id}", path.target));
    }
    let cluster: Option<Cluster> = job.cluster().ok();
    // Best effort. Otherwise the backup's base snapshot stays until the volume's next backup, and the space counts
    // against the quota until a garbage collection.
    if let Some(cluster) = cluster {
        let _ = meant
            .iter()
            .try_for_each(|id| cluster.forget(&repository, &id.volume, &id.name));
        let _ = BTreeSet::from_iter(meant.iter().map(|id| &id.volume))
            .into_iter()
            .try_for_each(|volume| cluster.measure_space(&repository, Some(volume)));
    }
    if collects {
        match cairn_backup::collect(&repository, IDLE_MAX, false) {
            Ok(collected) => view.collected = collected,
            Err(error) => remark(&format!("warning: the space is not free yet: {error}")),
        }
    }
    job.output.show(&view)
}

/// Runs the maintenance that precedes garbage collection, and fails only if the collection must not run. Returns how
/// many backups of woken volumes are known to be kept.
pub(super) fn maintain(
    cluster: &Cluster,
    target: &str,
    repository: &Repository,
    keep_woken: Option<Duration>,
) -> Result<u64, CliError> {
    match cluster.maintain(target, repository, keep_woken) {
        Err(error @ cairn_backup::Error::Conflict(_)) => Err(to_cli_error(error)),
        Err(error) => {
            remark(&format!("warning: {error}"));
            Ok(0)
        }
        Ok(kept) => Ok(kept),
    }
}

pub(super) fn collect(
    job: &Job<'_>,
    target: &str,
    idle_max: Duration,
    keep_woken: Option<Duration>,
    forgets_missing: bool,
) -> Result<(), CliError> {
    let waiting = Waiting::start();
    waiting.say("looking for unreferenced data");
    let repository: Repository = job.open(target)?;
    let woken_backups: u64 = match job.cluster() {
        Ok(cluster) => maintain(&cluster, target, &repository, keep_woken)?,
        Err(_) => 0,
    };
    let collected = cairn_backup::collect(&repository, idle_max, forgets_missing).map_err(to_cli_error)?;
    drop(waiting);
    job.output.show(&CollectedView {
        deleted: Vec::new(),
        woken_backups,
        collected,
    })
}

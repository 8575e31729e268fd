//! `cairn copy …`: asynchronous replication to a standby cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use cairn_api::notes::CopyRole;
use cairn_api::units::ByteSize;
use cairn_backup::replication::{
    self, CopyWorker, INTERVAL_METRIC, Journal, Phase, Placement, Rollback, STANDBY_METRIC, Settings, Status,
};
use cairn_backup::{Cluster, Error, Repository, now_unix_s, time_text};

use super::job::{Job, after_changes, to_cli_error};
use super::lost;
use crate::args::{CopyCommand, CopyPath, CopySettingsArgs, CopyWorkerArgs};
use crate::error::{CliError, Kind};
use crate::output::{confirms, remark};
use crate::views::{CopyListView, ReleasedView, span};

fn open(job: &Job<'_>, path: &CopyPath, placement: Placement) -> Result<CopyWorker, CliError> {
    CopyWorker::new(
        &job.cluster()?,
        job.open(&path.target)?,
        &path.name,
        placement,
        &job.targets.common.0,
    )
    .map_err(to_cli_error)
}

fn open_placed(job: &Job<'_>, args: &CopyWorkerArgs) -> Result<CopyWorker, CliError> {
    let placement = Placement {
        pool: args.pool.clone(),
        replicas: args.replicas,
        key_name: args.key_name.clone(),
    };
    open(job, &args.path, placement)
}

pub(super) fn run(job: &Job<'_>, command: &CopyCommand) -> Result<(), CliError> {
    let plain = |path: &CopyPath| open(job, path, Placement::default());
    let status: Status = match command {
        CopyCommand::Create {
            settings,
            keep_existing,
        } => carry_out(&plain(&settings.path)?, |own| create(own, settings, *keep_existing))?,
        CopyCommand::Set { settings, add, remove } => {
            carry_out(&plain(&settings.path)?, |own| set(own, settings, add, remove))?
        }
        CopyCommand::Run {
            worker,
            once,
            metrics_file,
        } => carry_out(&open_placed(job, worker)?, |own| {
            replicate(own, *once, metrics_file.as_deref())
        })?,
        CopyCommand::Demote { path, force } => carry_out(&plain(path)?, |own| demote(own, *force))?,
        CopyCommand::Promote { worker, force, yes } => {
            carry_out(&open_placed(job, worker)?, |own| promote(own, *force, *yes))?
        }
        CopyCommand::Status { path } => return status(job, path),
        CopyCommand::Delete { path, force } => return delete(job, path, *force),
        CopyCommand::Release { volumes, yes } => return release(job, volumes, *yes),
    };
    let lacks: Vec<String> = (status.lost_bytes.iter())
        .map(|(volume, bytes)| {
            format!(
                "the last round lacks {} of blocks that volume '{volume}' had lost",
                ByteSize(*bytes)
            )
        })
        .collect();
    warn_of_losses(&job.cluster()?, &status.settings.volumes);
    job.output.show(&CopyListView { copies: vec![status] })?;
    if matches!(command, CopyCommand::Run { .. }) {
        return lost::refuse(
            lacks,
            "the rest is copied; see `cairn runbook BlocksLost` on the primary",
        );
    }
    // Lost blocks are only a warning here: the failover has happened, and a script must continue with it.
    lacks.iter().for_each(|lack| remark(&format!("warning: {lack}")));
    Ok(())
}

/// Does a command's work, and returns the copy's state afterwards.
fn carry_out(worker: &CopyWorker, work: impl FnOnce(&CopyWorker) -> Result<(), CliError>) -> Result<Status, CliError> {
    work(worker)
        .and_then(|()| worker.report().map_err(to_cli_error))
        .map_err(|error| after_changes(error, &worker.changes()))
}

fn warn_of_losses<'a>(cluster: &Cluster, volumes: impl IntoIterator<Item = &'a String>) {
    for (volume, bytes) in cluster.lost_bytes(volumes) {
        remark(&format!(
            "warning: reads of {} of volume '{volume}' fail in this cluster: see `cairn volume show {volume}`",
            ByteSize(bytes)
        ));
    }
}

fn settings(args: &CopySettingsArgs, volumes: BTreeSet<String>, interval_s: u64, fence_after_s: u64) -> Settings {
    Settings {
        volumes,
        interval_s: args.interval.map_or(interval_s, |time| time.as_secs()),
        fence_after_s: args.fence_after.map_or(fence_after_s, |time| time.as_secs()),
    }
}

fn create(worker: &CopyWorker, args: &CopySettingsArgs, keep_existing: bool) -> Result<(), CliError> {
    let first: Settings = settings(args, args.volumes.iter().cloned().collect(), 60, 0);
    let created: Result<(), Error> = if keep_existing {
        worker.replicator().create_or_keep(&first)
    } else {
        worker.replicator().create(&first)
    };
    created.map_err(to_cli_error)?;
    remark(&format!(
        "Keep `cairn copy run {}/{}` running in both clusters.",
        args.path.target, args.path.name
    ));
    Ok(())
}

/// The copy's volumes after a change. If the full list `all` omits a current member, that is refused, so replication
/// never ends by accident.
fn members(
    before: &BTreeSet<String>,
    all: &[String],
    add: &[String],
    remove: &[String],
) -> Result<BTreeSet<String>, CliError> {
    if let Some(both) = all.iter().chain(add).find(|volume| remove.contains(volume)) {
        return Err(CliError::new(
            Kind::Usage,
            format!("volume '{both}' cannot both stay and be removed"),
            "name it once",
        ));
    }
    let staying = before.iter().filter(|volume| !remove.contains(volume));
    let after: BTreeSet<String> = staying.chain(all).chain(add).cloned().collect();
    let mut omitted: Vec<&str> = after.iter().map(String::as_str).collect();
    omitted.retain(|volume| !all.is_empty() && all.iter().chain(add).all(|named| named != volume));
    if omitted.is_empty() {
        return Ok(after);
    }
    Err(CliError::new(
        Kind::Refused,
        format!(
            "the list leaves out {}, whose replication would end",
            omitted.join(", ")
        ),
        format!(
            "name new volumes with --add, or pass --remove {}",
            omitted.join(" --remove ")
        ),
    ))
}

fn set(worker: &CopyWorker, args: &CopySettingsArgs, add: &[String], remove: &[String]) -> Result<(), CliError> {
    let before: Settings = worker.replicator().journal.role().map_err(to_cli_error)?.settings;
    let volumes: BTreeSet<String> = members(&before.volumes, &args.volumes, add, remove)?;
    worker
        .replicator()
        .configure(&settings(args, volumes, before.interval_s, before.fence_after_s))
        .and_then(|()| worker.replicator().guard())
        .map_err(to_cli_error)?;
    // This is not an error, since an interrupted removal is finished by repeating the command.
    for volume in remove.iter().filter(|volume| !before.volumes.contains(*volume)) {
        remark(&format!("Volume {volume} is not in this copy."));
    }
    Ok(())
}

fn replicate(worker: &CopyWorker, once: bool, metrics_file: Option<&Path>) -> Result<(), CliError> {
    let publish = |status: Result<Status, Error>| metrics_file.map_or(Ok(()), |path| write_metrics(path, &status?));
    if once {
        let stepped: Result<(), Error> = worker.turn().and_then(|_turn| worker.step_with_repairs());
        // Reports this cluster's role after a failed step, which may have changed it. After a success, the caller
        // reports it.
        if metrics_file.is_some() || !matches!(stepped, Ok(()) | Err(Error::Unavailable(_))) {
            stepped.clone().and(publish(worker.report())).map_err(to_cli_error)?;
        }
        stepped.map_err(to_cli_error)?;
    } else {
        let _log = cairn_telemetry::LogQueue::start();
        let mut last: Option<Result<(), Error>> = None;
        worker.run(
            &AtomicBool::new(false),
            || Ok(()),
            |result, status| {
                let result: Result<(), Error> = result.and(publish(status));
                if last.replace(result.clone()).as_ref() != Some(&result) {
                    remark(&result.map_or_else(|error| format!("retrying: {error}"), |()| "replicating".to_owned()));
                }
            },
        );
    }
    Ok(())
}

fn write_metrics(path: &Path, status: &Status) -> Result<(), Error> {
    let series: [String; 2] = [
        (STANDBY_METRIC, status.standby_unix_s.unwrap_or(0)),
        (INTERVAL_METRIC, status.settings.interval_s),
    ]
    .map(|([name, help], value)| {
        format!(
            "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{copy=\"{}\"}} {value}\n",
            status.name
        )
    });
    let draft: PathBuf = path.with_extension("new");
    fs::write(&draft, series.concat())
        .and_then(|()| fs::rename(&draft, path))
        .map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display())))
}

/// Applies this cluster's new role, and fails unless it ends up in one of `roles`. Another worker may apply it first,
/// or another cluster may take the role.
fn reach(worker: &CopyWorker, roles: &[CopyRole]) -> Result<(), CliError> {
    // Records the unfinished failover in the cluster, in case this command is interrupted. If the target is unusable,
    // the step below reports that.
    drop(worker.report());
    let stepped: Result<(), Error> = match worker.replicator().step(false) {
        Err(Error::Conflict(_)) => worker.replicator().step(false),
        stepped => stepped,
    };
    stepped.map_err(|error| to_cli_error(error).with_remedy("the same command, or `cairn copy run`, resumes it"))?;
    let role: CopyRole = worker.status().map_err(to_cli_error)?.role;
    if !roles.contains(&role) {
        return Err(CliError::new(
            Kind::Conflict,
            format!("somebody has changed this cluster's role to {role:?} meanwhile"),
            "see `cairn copy status`",
        ));
    }
    Ok(())
}

fn demote(worker: &CopyWorker, force: bool) -> Result<(), CliError> {
    let _turn: File = worker.turn().map_err(to_cli_error)?;
    worker.repair();
    worker.demote(force).map_err(|error| match error {
        Error::Conflict(_) if !force => {
            to_cli_error(error).with_remedy("on the primary, stop the volumes' clients first, or add --force")
        }
        error => to_cli_error(error),
    })?;
    reach(worker, &[CopyRole::Demoted, CopyRole::Standby])
}

fn confirm(warning: &str, yes: bool) -> Result<(), CliError> {
    remark(warning);
    (yes || confirms("Continue?"))
        .then_some(())
        .ok_or_else(|| CliError::new(Kind::Refused, "it is not confirmed", "add --yes"))
}

fn warning(unix_s: u64, obstacle: Option<&Error>) -> String {
    format!(
        "{}The copy is of {}, {} old. Later writes, in either cluster, are kept only in diverged- snapshots there. Make sure that the primary's clients have stopped.",
        obstacle
            .map(|why| format!("A newer round cannot be used: {why}. "))
            .unwrap_or_default(),
        time_text(unix_s),
        span(now_unix_s().saturating_sub(unix_s))
    )
}

/// Asks to confirm a forced promotion before the newest sync cycle is applied, so that declining changes nothing.
/// Returns the time of that cycle.
fn confirm_ahead(worker: &CopyWorker) -> Result<Option<u64>, CliError> {
    // Errors are ignored here: the promotion meets the same ones, and asks later if it gets past them.
    let unix_s: Option<u64> = (worker.status().ok())
        .filter(|status| status.role == CopyRole::Standby && status.phase != Phase::Demoted)
        .and_then(|status| status.sent_unix_s);
    if let Some(unix_s) = unix_s {
        confirm(&warning(unix_s, None), false)?;
    }
    Ok(unix_s)
}

fn promote(worker: &CopyWorker, force: bool, yes: bool) -> Result<(), CliError> {
    let _turn: File = worker.turn().map_err(to_cli_error)?;
    let confirmed_unix_s: Option<u64> = if force && !yes { confirm_ahead(worker)? } else { None };
    if let Some(promotion) = worker.prepare_promotion(force).map_err(to_cli_error)? {
        let differences: Vec<String> = worker.differences(&promotion.round).map_err(to_cli_error)?;
        for what in &differences {
            remark(&format!("warning: {what}"));
        }
        for (volume, what) in worker.unmet_placement(&promotion.round).map_err(to_cli_error)? {
            remark(&format!(
                "warning: volume '{volume}' lacks placement that its primary has: {what}"
            ));
        }
        let is_confirmed: bool = confirmed_unix_s.is_some_and(|unix_s| unix_s <= promotion.round.unix_s)
            && promotion.obstacle.is_none()
            && promotion.missing().is_empty()
            && differences.is_empty();
        if !promotion.is_lossless() && !is_confirmed {
            for volume in promotion.missing() {
                remark(&format!(
                    "Volume {volume} has no round yet, and is left behind entirely."
                ));
            }
            confirm(&warning(promotion.round.unix_s, promotion.obstacle.as_ref()), yes)?;
        }
        worker.replicator().promote(promotion).map_err(to_cli_error)?;
    }
    if let seconds @ 1.. = worker.replicator().journal.role().map_err(to_cli_error)?.wait_s {
        remark(&format!(
            "Waiting {} until the former primary is fenced.",
            span(seconds)
        ));
    }
    reach(worker, &[CopyRole::Primary])?;
    worker.repair();
    Ok(())
}

fn status(job: &Job<'_>, path: &str) -> Result<(), CliError> {
    let (target, only): (&str, &str) = path.split_once('/').unwrap_or((path, ""));
    let repository: Repository = job.open(target)?;
    let mut copies: Vec<Status> = Vec::new();
    let names = match only {
        "" => Journal::names(&repository).map_err(to_cli_error)?,
        only => [only.to_owned()].into(),
    };
    for name in names {
        let path = CopyPath {
            target: target.to_owned(),
            name,
        };
        match open(job, &path, Placement::default())?.status() {
            Err(Error::NotFound(_)) if only.is_empty() => {}
            status => copies.push(status.map_err(to_cli_error)?),
        }
    }
    job.output.show(&CopyListView { copies })
}

fn delete(job: &Job<'_>, path: &CopyPath, force: bool) -> Result<(), CliError> {
    let worker: CopyWorker = open(job, path, Placement::default())?;
    let _turn: File = worker.turn().map_err(to_cli_error)?;
    let explain = |error: Error| after_changes(to_cli_error(error), &worker.changes());
    let released: Vec<String> = Vec::from_iter(worker.delete(force).map_err(explain)?);
    remark(&format!(
        "Release or delete the standby's volumes. `cairn backup collect {}` frees the space of the rounds.",
        path.target
    ));
    job.output.show(&ReleasedView {
        released,
        reset_to_unix_s: None,
    })
}

fn release(job: &Job<'_>, volumes: &[String], yes: bool) -> Result<(), CliError> {
    let (cluster, names): (Cluster, BTreeSet<String>) = (job.cluster()?, volumes.iter().cloned().collect());
    let rollback: Option<Rollback> = replication::preview_release(&cluster, &names).map_err(to_cli_error)?;
    if let Some(rollback) = rollback {
        for volume in &rollback.with_own_writes {
            remark(&format!(
                "Volume {volume} goes back to the round of {}. A diverged- snapshot keeps later writes, and `cairn volume clone` makes a volume of it.",
                time_text(rollback.unix_s)
            ));
        }
    }
    confirm(
        "These volumes will no longer be copied, and both clusters may then write to theirs.",
        yes,
    )?;
    let reset_to_unix_s: Option<u64> = replication::release(&cluster, &names)
        .map_err(|error| after_changes(to_cli_error(error), &["begun the release".to_owned()]))?;
    for volume in volumes {
        for snapshot in replication::diverged(&cluster, volume).unwrap_or_default() {
            remark(&format!(
                "Snapshot {snapshot} keeps content that the volume no longer has."
            ));
        }
    }
    warn_of_losses(&cluster, volumes);
    job.output.show(&ReleasedView {
        released: volumes.to_vec(),
        reset_to_unix_s,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_leaves_only_if_it_is_removed_by_name() {
        let names = |words: &str| Vec::from_iter(words.split_whitespace().map(str::to_owned));
        let after = |all: &str, add: &str, remove: &str| {
            members(
                &names("data wal").into_iter().collect(),
                &names(all),
                &names(add),
                &names(remove),
            )
            .map(|volumes| Vec::from_iter(volumes).join(" "))
            .map_err(|error| error.kind)
        };
        assert_eq!(after("", "", ""), Ok("data wal".to_owned()));
        assert_eq!(after("", "logs", "wal"), Ok("data logs".to_owned()));
        assert_eq!(after("data logs", "", "wal"), Ok("data logs".to_owned()));
        assert_eq!(after("data wal logs", "", ""), Ok("data logs wal".to_owned()));
        assert_eq!(after("logs", "", "wal"), Err(Kind::Refused));
        assert_eq!(after("", "wal", "wal"), Err(Kind::Usage));
    }
}

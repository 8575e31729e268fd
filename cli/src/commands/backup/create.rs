//! `cairn backup create`.

use std::collections::{BTreeMap, BTreeSet};

use cairn_backup::{Cluster, Error, Made, Order, Repository, check_name, name_at, now_unix_s};

use super::job::{Job, to_cli_error};
use super::lost;
use crate::args::BackupCreateArgs;
use crate::error::CliError;
use crate::output::remark;
use crate::progress::ByteBar;
use crate::views::{BackupView, BackupsMadeView};

pub(super) fn create(job: &Job<'_>, args: &BackupCreateArgs) -> Result<(), CliError> {
    let repository: Repository = job.open(&args.to).inspect_err(|_| {
        if let (Ok(cluster), Ok(target)) = (job.cluster(), job.target(&args.to)) {
            cluster.report_unopened(&target, &args.volumes);
        }
    })?;
    if args.lock.is_some() {
        job.target(&args.to)?
            .location
            .require_locks(job.runtime, job.global.timeout)
            .map_err(to_cli_error)?;
    }
    let order = Order {
        volumes: args
            .volumes
            .iter()
            .map(|volume| (volume.clone(), BTreeMap::new()))
            .collect(),
        name: args
            .name
            .clone()
            .map_or_else(|| free_name(&repository, &args.volumes), Ok)
            .inspect_err(|error| {
                if let Ok(cluster) = job.cluster() {
                    cluster.report_unprepared(&repository, &args.volumes, error);
                }
            })
            .map_err(to_cli_error)?,
        locked_until_unix_s: args.lock.map(|time| now_unix_s() + time.as_secs()),
        bytes_per_s: args.rate.map(|rate| rate.0),
        keeps_existing: args.keep_existing,
        replaces_one: false,
    };
    let bar = ByteBar::start(0, "making a snapshot");
    let cluster: Cluster = job.cluster()?;
    let made: Vec<Made> = cluster
        // Scrub after the snapshots, so as not to delay them, and before the upload, which replaces corrupt data.
        .back_up_with(
            &repository,
            &order,
            &|what, done, all| bar.say(what, done, all),
            &|cut| cut().inspect(|_| scrub(&cluster, &repository, args, &bar)),
        )
        .map_err(|error| match error {
            Error::Unavailable(_) => to_cli_error(error).with_remedy(format!(
                "the same command with --name {} resumes this backup",
                order.name
            )),
            error => to_cli_error(error),
        })?;
    drop(bar);
    for Made { backup, is_new } in &made {
        cluster.expect_scrubs(&repository, &backup.id.volume);
        backup
            .warnings
            .iter()
            .for_each(|warning| remark(&format!("warning: {}: {warning}", backup.id)));
        if !is_new {
            remark(&format!("{} already exists, and is unchanged", backup.id));
        }
    }
    job.output.show(&BackupsMadeView {
        backups: made
            .iter()
            .map(|made| BackupView::made(&args.to, &made.backup.id, &made.backup.manifest))
            .collect(),
    })?;
    let lack = |Made { backup, .. }: &Made| backup.manifest.lack(&backup.id);
    lost::refuse(made.iter().filter_map(lack), lost::SAVED)
}

/// Scrubs the volumes' earlier backups. A failure is only a warning, so that the new backup is still made. Unread data
/// stays due for the next scrub.
fn scrub(cluster: &Cluster, repository: &Repository, args: &BackupCreateArgs, bar: &ByteBar) {
    for volume in args.volumes.iter().filter(|_| !args.no_scrub) {
        bar.say("reading earlier backups", 0, 0);
        match cluster.scrub_due(repository, volume) {
            Ok(damage) => damage.iter().for_each(|error| {
                remark(&format!(
                    "warning: {error}; earlier backups of {volume} that need it cannot be restored"
                ));
            }),
            Err(error) => remark(&format!("warning: earlier backups of {volume} were not read: {error}")),
        }
    }
}

/// A timestamp name that no backup of these volumes uses: the first free second from now on.
fn free_name(repository: &Repository, volumes: &[String]) -> Result<String, Error> {
    let mut taken: BTreeSet<String> = BTreeSet::new();
    for volume in volumes {
        check_name("volume", volume)?;
        taken.extend(
            repository
                .unfinished(volume)?
                .into_iter()
                .chain(repository.backups(Some(volume))?)
                .chain(repository.missing(Some(volume))?.into_keys())
                .map(|id| id.name),
        );
    }
    Ok((now_unix_s()..u64::MAX)
        .map(name_at)
        .find(|name| !taken.contains(name))
        .unwrap_or_default())
}

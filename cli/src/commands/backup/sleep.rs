//! `cairn volume sleep` (archive), `cairn volume wake` (recall), and `cairn backup serve`, which does both by policy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_api::control::{SleepOrder, Volume};
use cairn_backup::restore::{attend, is_whole, origin_of};
use cairn_backup::{Cluster, Collected, Error, IDLE_MAX, Repository, SCRUB_DAYS, now_unix_s, share_at};

use super::job::{Job, to_cli_error};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::progress::ByteBar;

const PAUSE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(600);
const MAINTENANCE_PAUSE: Duration = Duration::from_secs(86_400);

fn show(job: &Job<'_>, volume: &Volume) -> Result<(), CliError> {
    job.runtime.block_on(Context::new(job.global)?.show_volume(volume))
}

pub(super) fn target_of(volume: &Volume) -> Option<&str> {
    let origin = volume.origin.as_ref().filter(|_| !is_whole(volume))?;
    Some(origin.name.split_once('/')?.0)
}

fn open_for_sleep(job: &Job<'_>, order: &SleepOrder) -> Result<Repository, CliError> {
    job.target(&order.target)?
        .open_for_sleep(job.runtime, job.global.timeout)
        .map_err(to_cli_error)
}

pub(super) fn sleep(job: &Job<'_>, name: &str, target: Option<&str>) -> Result<(), CliError> {
    let cluster: Cluster = job.cluster()?;
    let volume: Volume = cluster.volume(name).map_err(to_cli_error)?;
    if volume.asleep && target.is_none_or(|target| target_of(&volume) == Some(target)) {
        return show(job, &volume);
    }
    let mut order: SleepOrder = cluster
        .plan_sleep(Some(name))
        .map_err(to_cli_error)?
        .due
        .pop()
        .unwrap_or_default();
    order.target = target.map_or(order.target, str::to_owned);
    if order.target.is_empty() {
        return Err(CliError::new(
            Kind::Usage,
            format!("volume '{name}' has no sleep target"),
            "name one with --to",
        ));
    }
    let bar: ByteBar = ByteBar::start(volume.size_bytes, format!("backing up {name}"));
    let asleep: Volume = cluster
        .put_to_sleep(&open_for_sleep(job, &order)?, &order, &|what, done, all| {
            bar.say(what, done, all);
        })
        .map_err(to_cli_error)?;
    drop(bar);
    show(job, &asleep)
}

pub(super) fn wake(job: &Job<'_>, name: &str) -> Result<(), CliError> {
    let cluster: Cluster = job.cluster()?;
    // Waking cannot be undone, so first make sure that this command can read the backup.
    let found: Volume = cluster.volume(name).map_err(to_cli_error)?;
    if found.asleep
        && let Some((target, pin)) = target_of(&found).zip(origin_of(&found))
    {
        job.open(target)?.pinned(&pin).map_err(to_cli_error)?;
    }
    let volume: Volume = cluster.wake(name).map_err(to_cli_error)?;
    if let Some(target) = target_of(&volume) {
        let repository: Repository = job.open(target)?;
        remark(&format!(
            "Volume '{name}' can be used now. Let this run until it is fully restored."
        ));
        let bar: ByteBar = ByteBar::start(volume.size_bytes, format!("restoring {name}"));
        cluster
            .fill(&repository, &volume, &|what, done, all| bar.say(what, done, all))
            .map_err(to_cli_error)?;
    }
    show(job, &cluster.volume(name).map_err(to_cli_error)?)
}

/// Collects garbage, and scrubs today's share of the repository as well as the shares of missed days.
fn maintain(
    cluster: &Cluster,
    target: &str,
    repository: &Repository,
    keep_woken: Option<Duration>,
) -> Result<(), CliError> {
    super::delete::maintain(cluster, target, repository, keep_woken)?;
    let collected: Result<Collected, Error> = cairn_backup::collect(repository, IDLE_MAX, false);
    let mut damage: Vec<Error> = repository
        .scrub(share_at(now_unix_s()), SCRUB_DAYS)
        .map_err(to_cli_error)?;
    damage.extend(cluster.scrub_missed(repository).map_err(to_cli_error)?);
    cluster.report_scrubbed(repository, &damage).map_err(to_cli_error)?;
    damage
        .into_iter()
        .next()
        .map_or(collected.map(drop), Err)
        .map_err(to_cli_error)
}

pub(super) fn serve(job: &Job<'_>, keep_woken: Option<Duration>) -> Result<(), CliError> {
    let cluster: Cluster = job.cluster()?;
    let _restorer = attend(
        Context::new(job.global)?.engines,
        job.targets.clone(),
        job.runtime.clone(),
        remark,
    );
    let mut resting: BTreeMap<String, Instant> = BTreeMap::new();
    let mut once_in = |pause: Duration, what: String, work: &dyn Fn() -> Result<(), CliError>| {
        resting.retain(|_, until| Instant::now() < *until);
        resting.entry(what).or_insert_with_key(|what| {
            remark(&work().map_or_else(|error| format!("{what}: {error}"), |()| format!("{what}: done")));
            Instant::now() + pause
        });
    };
    loop {
        for order in cluster
            .plan_sleep(None)
            .inspect_err(|error| remark(&error.to_string()))
            .unwrap_or_default()
            .due
        {
            once_in(
                RETRY_PAUSE,
                format!("sleep of {} in {}", order.volume, order.backup),
                &|| {
                    cluster
                        .put_to_sleep(&open_for_sleep(job, &order)?, &order, &|_, _, _| {})
                        .map(drop)
                        .map_err(to_cli_error)
                },
            );
        }
        for target in job.targets.names() {
            once_in(MAINTENANCE_PAUSE, format!("maintenance of {target}"), &|| {
                maintain(&cluster, &target, &job.open(&target)?, keep_woken)
            });
        }
        std::thread::sleep(PAUSE);
    }
}

//! `cairn backup …`: this process moves the data between the engines and the backup target.

mod bindings;
mod claims;
mod copy;
mod create;
mod delete;
mod inspect;
mod job;
mod known;
mod lost;
mod removal;
mod repair;
mod restore;
mod sleep;
mod targets;

use cairn_telemetry::{LineFormat, LogQueue, Logging};
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::args::{BackupCommand, CopyCommand, GlobalArgs, TargetCommand, VolumeRepairArgs};
use crate::error::CliError;
use job::Job;

pub(crate) fn run(global: &GlobalArgs, command: &BackupCommand) -> Result<(), CliError> {
    as_worker(global, |job| carry_out(job, command))
}

pub(crate) fn run_copy(global: &GlobalArgs, command: &CopyCommand) -> Result<(), CliError> {
    log_warnings();
    as_worker(global, |job| copy::run(job, command))
}

/// Prints the backup library's warnings, its only way to report failures that do not stop it.
fn log_warnings() {
    let own: Targets = Targets::new()
        .with_target("cairn_backup", LevelFilter::WARN)
        .with_target("cairn_telemetry", LevelFilter::WARN);
    drop(Logging::new(LineFormat::Text).start(own));
}

/// Runs `command` on a separate thread and runtime, because the backup library blocks.
fn as_worker(
    global: &GlobalArgs,
    command: impl FnOnce(&Job<'_>) -> Result<(), CliError> + Send,
) -> Result<(), CliError> {
    let work = || {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| CliError::failed(format!("cannot start threads: {error}"), ""))?;
        let result: Result<(), CliError> = Job::new(global, runtime.handle()).and_then(|job| command(&job));
        // After a failure, requests to unreachable servers may still be pending, so do not wait for them.
        runtime.shutdown_background();
        result
    };
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn carry_out(job: &Job<'_>, command: &BackupCommand) -> Result<(), CliError> {
    match command {
        BackupCommand::Target(TargetCommand::Add(args)) => targets::add(job, args),
        BackupCommand::Target(TargetCommand::List) => targets::list(job),
        BackupCommand::Target(TargetCommand::AddKey {
            name,
            recovery_key_file,
        }) => targets::add_key(job, name, recovery_key_file),
        BackupCommand::Target(TargetCommand::Remove {
            name,
            keep_snapshots,
            force,
        }) => removal::remove(job, name, *keep_snapshots, *force),
        BackupCommand::Serve(woken) => {
            let _log = LogQueue::start();
            log_warnings();
            sleep::serve(job, woken.keep_woken)
        }
        BackupCommand::Create(args) => create::create(job, args),
        BackupCommand::List { path, choice } => inspect::list(job, path.as_ref(), &choice.filter()),
        BackupCommand::Show { path, choice } => inspect::show(job, path, &choice.filter()),
        BackupCommand::Verify {
            path,
            restore,
            encrypted,
            choice,
        } => inspect::verify(job, path, &choice.filter(), *restore, *encrypted),
        BackupCommand::Delete {
            path,
            force,
            yes,
            no_collect,
            asleep,
            choice,
        } => {
            let consent: delete::Consent = delete::Consent::of(*force, *yes);
            delete::delete(job, path, &choice.filter(), consent, !no_collect, *asleep)
        }
        BackupCommand::Collect {
            target,
            give_up_after,
            woken,
            forget_missing,
        } => delete::collect(job, target, *give_up_after, woken.keep_woken, *forget_missing),
        BackupCommand::Restore(args) => match args.path.as_ref().zip(args.new.as_ref()) {
            Some((path, new)) => restore::restore(job, path, new, args),
            None => claims::restore(job, args),
        },
    }
}

pub(crate) fn sleep(global: &GlobalArgs, name: &str, target: Option<&str>) -> Result<(), CliError> {
    as_worker(global, |job| sleep::sleep(job, name, target))
}

pub(crate) fn wake(global: &GlobalArgs, name: &str) -> Result<(), CliError> {
    as_worker(global, |job| sleep::wake(job, name))
}

pub(crate) fn repair(global: &GlobalArgs, args: &VolumeRepairArgs) -> Result<(), CliError> {
    as_worker(global, |job| repair::repair(job, args))
}

//! Dispatches a parsed command line to its implementation. This is separate from [`crate::commands`], which the
//! dashboard and `cairn dev` also use.

use crate::args::{
    AuthorityCommand, Cli, ClusterCommand, Command, ContextCommand, CopyArgs, DiskCommand, GlobalArgs, KeyCommand,
    NodeCommand, OutputFormat, SnapshotCommand, VolumeCommand,
};
use crate::commands::{
    access, add, attach, backup, bin, cluster, device, disk, disk_removal, iscsi, key, manual, moves, node, replace,
    replicas, revert, salvage, scrub, snapshot, tenant, usage, verify, volume, watch,
};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::kubernetes::{branch, claims, migrate, undelete, undo};
use crate::output::Output;
use crate::{dashboard, preflight, report};
#[cfg(target_os = "linux")]
use crate::{dev, disk as local, views::LocalDiskListView};

/// Runs the command. An error carries the message for the user and determines the exit code.
pub async fn run(mut cli: Cli) -> Result<(), CliError> {
    claims::resolve(&mut cli).await?;
    let output = Output(cli.global.output);
    // The context is loaded lazily, so that the commands that repair certificates and logins work without a valid one.
    let context = || Context::new(&cli.global);
    match &cli.command {
        Command::Usage(args) => usage::run(&context()?, args).await,
        _ if output.0 == OutputFormat::Csv => Err(CliError::new(
            Kind::Usage,
            "only `cairn usage` prints CSV",
            "use -o table or -o json",
        )),
        Command::Tenant(command) => tenant::run(&context()?, command).await,
        Command::Volume(command) => run_volume(&context()?, &cli.global, command).await,
        Command::Key(KeyCommand::Status) => key::status(&context()?).await,
        Command::Snapshot(command) => run_snapshot(&context()?, command).await,
        Command::Bin(command) => bin::run(&context()?, command).await,
        Command::Undelete(args) => undelete::run(&cli.global, args),
        Command::Undo(args) => undo::run(&cli.global, args),
        Command::Branch(args) => branch::run(&cli.global, args),
        Command::Copy(args) => run_copy(&cli.global, args),

        Command::Backup(command) => backup::run(&cli.global, command),
        Command::Cluster(command) => run_cluster(&context()?, &cli.global, command).await,
        Command::Node(NodeCommand::List) => node::list(&context()?).await,
        Command::Node(NodeCommand::Drain(args)) => node::drain(&context()?, args).await,
        Command::Node(NodeCommand::Return { node }) => node::end_drain(&context()?, node).await,
        Command::WhatIf(args) => node::what_if(&context()?, args).await,
        Command::Disk(DiskCommand::List(args)) if args.paths.is_empty() => disk::list(&context()?).await,
        Command::Disk(DiskCommand::Devices(args)) => device::list(&context()?, args).await,
        Command::Disk(DiskCommand::Add(args)) => device::add(&context()?, args).await,
        Command::Disk(DiskCommand::Pools(args)) => device::pools(&context()?, args).await,
        Command::Disk(DiskCommand::Replace(args)) => replace::replace(&context()?, args).await,
        Command::Disk(DiskCommand::Remove(args)) => disk_removal::remove(&context()?, args).await,
        Command::Disk(DiskCommand::Move(args)) => device::change_pool(&context()?, args).await,
        Command::Disk(DiskCommand::Scrub(args)) => scrub::scrub(&context()?, args).await,
        Command::Authority(AuthorityCommand::Create(args)) => access::create(output, args),
        Command::Authority(AuthorityCommand::Issue(args)) => access::issue(output, args),
        Command::Authority(AuthorityCommand::Token(args)) => access::token(&context()?, args).await,
        Command::Login(args) => access::login(&cli.global, args).await,
        Command::Context(ContextCommand::List) => access::list(output),
        Command::Context(ContextCommand::Use(args)) => access::choose(output, args),
        Command::Status => watch::status(&context()?).await,
        Command::Runbook { id } => watch::runbook(output, id.as_deref()),
        Command::Alerts => watch::alerts(output),
        Command::Audit(args) => watch::audit(&context()?, args).await,
        Command::Dashboard(args) => dashboard::run(&cli.global, args).await,
        Command::Report(args) => report::run(&cli.global, args),
        Command::Completions { shell } => manual::completions(*shell),
        Command::Manual { dir } => manual::write(dir),
        Command::Preflight(args) => preflight::run(&cli.global, args),
        Command::Migrate(args) => migrate::run(&cli.global, args).await,

        #[cfg(target_os = "linux")]
        Command::Dev(args) => dev::run(&cli.global, args).await,
        #[cfg(target_os = "linux")]
        Command::Disk(DiskCommand::List(args)) => output.show(&LocalDiskListView {
            disks: args.paths.iter().map(local::inspect).collect(),
        }),
        #[cfg(target_os = "linux")]
        Command::Disk(DiskCommand::Format(args)) => format(output, args),
        #[cfg(target_os = "linux")]
        Command::Disk(DiskCommand::Clear(args)) => output.show(&local::clear(&args.path, args.at)?),
        #[cfg(target_os = "linux")]
        Command::Disk(DiskCommand::Export(args)) => Err(crate::disk_export::run(args, output)),
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) | Command::Disk(_) => Err(crate::error::needs_linux()),
    }
}

#[cfg(target_os = "linux")]
fn format(output: Output, args: &crate::args::FormatArgs) -> Result<(), CliError> {
    output.show(&local::format(args)?)?;
    local::space_warning(&args.path).inspect(|warning| crate::output::remark(warning));
    Ok(())
}

fn run_copy(global: &GlobalArgs, args: &CopyArgs) -> Result<(), CliError> {
    match (&args.command, &args.source, &args.target) {
        (Some(command), ..) => backup::run_copy(global, command),
        #[cfg(target_os = "linux")]
        (None, Some(source), Some(target)) => migrate::copy::run(source, target, args),
        _ => Err(CliError::new(
            Kind::Usage,
            "a subcommand is missing",
            "cairn copy --help",
        )),
    }
}

async fn run_cluster(context: &Context, global: &GlobalArgs, command: &ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Init(args) => cluster::init(context, global, args).await,
        ClusterCommand::Add(args) => add::add(context, global, args).await,
        ClusterCommand::Remove(args) => cluster::remove(context, args).await,
        ClusterCommand::Rebuilds(args) => cluster::rebuilds(context, args).await,
        ClusterCommand::Salvage(args) => salvage::cluster(context, args).await,
        ClusterCommand::Status => cluster::status(context).await,
    }
}

async fn run_volume(context: &Context, global: &GlobalArgs, command: &VolumeCommand) -> Result<(), CliError> {
    match command {
        VolumeCommand::Create(args) => volume::create(context, args).await,
        VolumeCommand::Clone(args) => volume::clone(context, args).await,
        VolumeCommand::List { orphaned } => volume::list(context, *orphaned).await,
        VolumeCommand::Explain(args) => moves::explain(context, &args.name).await,
        VolumeCommand::Move(args) => moves::request(context, args).await,
        VolumeCommand::Show(args) => volume::show(context, &args.name).await,
        VolumeCommand::Resize(args) => volume::resize(context, args).await,
        VolumeCommand::Limit(args) => volume::limit(context, args).await,
        VolumeCommand::Replicas(args) => replicas::set(context, args).await,
        VolumeCommand::Verify(args) => verify::verify(context, &args.name).await,
        VolumeCommand::Salvage(args) => salvage::volume(context, args).await,
        VolumeCommand::Repair(args) => backup::repair(global, args),
        VolumeCommand::Delete(args) => volume::delete(context, args).await,
        VolumeCommand::Undelete(args) => bin::undelete(context, args, false).await,
        VolumeCommand::Set(args) => volume::set(context, &args.name, &args.settings.0).await,
        VolumeCommand::Sleep { name, to } => backup::sleep(global, name, to.as_deref()),
        VolumeCommand::Wake(args) => backup::wake(global, &args.name),
        VolumeCommand::Protect(args) => volume::set(context, &args.name, &args.settings.0).await,
        VolumeCommand::Points(args) => revert::points(context, &args.name).await,
        VolumeCommand::Revert(args) => revert::run(context, args).await,
        VolumeCommand::Export(args) if args.iscsi => iscsi::export(context, args).await,
        VolumeCommand::Unexport(args) => iscsi::unexport(context, &args.name).await,
        VolumeCommand::Export(args) => volume::export(context, &args.name).await,
        VolumeCommand::Detach(args) => match &args.mount {
            Some(node) => crate::commands::mount::fence(context, args, node).await,
            None => volume::detach(context, args).await,
        },
        VolumeCommand::Attach(args) => attach::attach(context, args).await,
        VolumeCommand::Rewrap(args) => key::rewrap(context, args).await,
    }
}

async fn run_snapshot(context: &Context, command: &SnapshotCommand) -> Result<(), CliError> {
    match command {
        SnapshotCommand::Create(args) => snapshot::create(context, args).await,
        SnapshotCommand::List(args) => snapshot::list(context, args).await,
        SnapshotCommand::Show(args) => snapshot::show(context, args).await,
        SnapshotCommand::Diff(args) => snapshot::diff(context, args).await,
        SnapshotCommand::Delete(args) => snapshot::delete(context, args).await,
        SnapshotCommand::Undelete(args) => bin::undelete(context, args, true).await,
    }
}

//! `kubectl cairn`: this program under the name `kubectl-cairn`. Commands that talk to engines run in one of Cairn's
//! pods, which has the certificate for that.

mod dashboard;
mod export;
mod image;
pub(crate) mod pod;
mod words;

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitCode, ExitStatus};

use crate::args::{Cli, Command, CopyArgs, DiskCommand};
use crate::args::{UsageArgs, VolumeCommand, help};
use crate::error::CliError;
use crate::kubernetes::kubectl::{Kubectl, cannot_run};
use pod::Pod;
use words::Words;

pub(crate) fn is_active() -> bool {
    std::env::args_os().next().is_some_and(|program| {
        Path::new(&program)
            .file_stem()
            .is_some_and(|stem| stem == "kubectl-cairn")
    })
}

/// Parses this process's command line. Exits after a usage error, or after printing help.
pub fn parse() -> Cli {
    let parsed = |words: Vec<OsString>| help::parse(&words).unwrap_or_else(|error| error.exit());
    if !is_active() {
        return parsed(std::env::args_os().collect());
    }
    let words = Words::sort(std::env::args_os().skip(1));
    let mut cli: Cli = parsed(
        [OsString::from("kubectl cairn")]
            .into_iter()
            .chain(words.for_cairn)
            .collect(),
    );
    cli.global.kubectl_flags = words.for_kubectl;
    cli
}

/// Whether this process is the kubectl plugin, and the command must run in one of Cairn's pods.
pub fn forwards(command: &Command) -> bool {
    use Command::{Audit, Backup, Bin, Cluster, Dashboard, Disk, Key, Node, Snapshot, Status, Volume, WhatIf};
    is_active()
        && matches!(
            command,
            Audit(_)
                | Backup(_)
                | Bin(_)
                | Cluster(_)
                | Command::Copy(CopyArgs { command: Some(_), .. })
                | Dashboard(_)
                | Disk(_)
                | Key(_)
                | Node(_)
                | Snapshot(_)
                | Status
                | Command::Tenant(_)
                | Command::Usage(_)
                | Volume(_)
                | WhatIf(_)
        )
}

/// Runs this process's command line in one of Cairn's pods, and returns its exit code. Fails if no pod responds.
pub fn forward(cli: &Cli) -> Result<ExitCode, CliError> {
    let kubectl: Kubectl = Kubectl::new(&cli.global).pinned();
    if let Command::Disk(DiskCommand::Export(args)) = &cli.command {
        return export::run(&kubectl, &cli.global, args);
    }
    let component: &str = if matches!(
        cli.command,
        Command::Backup(_)
            | Command::Copy(_)
            | Command::Volume(VolumeCommand::Sleep { .. } | VolumeCommand::Wake(_) | VolumeCommand::Repair(_))
    ) {
        "backup"
    } else {
        "engine"
    };
    let pod = Pod::find(&kubectl, component, cli.global.on_behalf_of.is_none())?;
    let status: ExitStatus = match &cli.command {
        Command::Dashboard(args) => dashboard::forward(&pod, &cli.global, args)?,
        Command::Usage(UsageArgs { prices: Some(path), .. }) if path != Path::new("-") => pod
            .cairn(true)
            .args(Words::sort(std::env::args_os().skip(1)).for_cairn)
            .arg("--prices=-")
            .stdin(crate::prices::open(path)?)
            .status()
            .map_err(|error| cannot_run(&error))?,
        _ => pod
            .cairn(false)
            .args(Words::sort(std::env::args_os().skip(1)).for_cairn)
            .status()
            .map_err(|error| cannot_run(&error))?,
    };
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}

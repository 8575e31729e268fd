//! The commands that are programs of their own, so that `cargo xtask` itself is quick to build. Each is built when it is first asked for.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use cairn_support::{cargo, target_dir};
use clap::Args;

/// `tests/kubernetes`.
pub(crate) const KUBE: &str = "xtask-kube";
/// `tests/lifecycle`.
pub(crate) const LIFECYCLE: &str = "xtask-lifecycle";
/// `benches/system`.
pub(crate) const BENCH: &str = "xtask-bench";
/// `xtask/release`.
pub(crate) const RELEASE: &str = "xtask-release";
/// `xtask/proto`.
pub(crate) const PROTO: &str = "xtask-proto";
/// `xtask/tidy`.
pub(crate) const TIDY: &str = "xtask-tidy";

/// Arguments that the other program parses, `--help` included.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Forwarded {
    /// Passed on; `--help` after the command lists what there is.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) rest: Vec<OsString>,
}

/// Builds `program` and replaces this process with it, on the same command line.
pub(crate) fn forward(program: &str) -> Result<()> {
    // Cargo reports on standard error, which leaves standard output to the program.
    let status: ExitStatus = cargo::command()
        .args(cargo::development_args(&[program]))
        .status()
        .context("cannot run cargo")?;
    ensure!(status.success(), "{program} could not be built");
    let path: PathBuf = target_dir().join("debug").join(program);
    Err(Command::new(&path).args(std::env::args_os().skip(1)).exec())
        .with_context(|| format!("cannot run {}", path.display()))
}

//! `cargo xtask sim`: builds the simulator with optimisation and runs it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use cairn_support::{cargo, root, target_dir};

/// The simulator's program.
pub(crate) const PROGRAM: &str = "cairn-sim";

/// Cargo's arguments for the optimised simulator. The seeded faults are always built in: none is active unless it is asked for, and a
/// second build without them would take longer than all of their runs.
const BUILD: [&str; 7] = [
    "build",
    "--profile",
    "simulator",
    "--package",
    PROGRAM,
    "--features",
    "mutations",
];

/// Builds the optimised simulator.
pub(crate) fn build() -> Result<()> {
    cargo::run("build the simulator", cargo::command().args(BUILD))
}

/// Where [`build`] puts the program.
pub(crate) fn optimised() -> PathBuf {
    target_dir().join("simulator").join(PROGRAM)
}

/// Builds and runs the simulator.
pub(crate) fn run(args: &[OsString]) -> Result<()> {
    build()?;
    let mut command: Command = Command::new(optimised());
    let status: ExitStatus = command
        .args(args)
        .current_dir(root())
        .status()
        .context("cannot run the simulator")?;
    ensure!(
        status.success(),
        "the simulator found something, or did not run: {status}"
    );
    Ok(())
}

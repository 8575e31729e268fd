//! The programs that the demo and the benchmarks run.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use cairn_tests::Binaries;
use cairn_tests::binaries::DIR_VARIABLE;

use crate::{cargo, target_dir};

/// The program that measures a core alone.
const CORE_BENCH: &str = "cairn-bench-core";

/// Builds the engine and the command for release. With `CAIRN_BIN_DIR` set, the programs there are taken as they are.
pub fn build_release() -> Result<Binaries> {
    let selection: [&str; 5] = ["-p", "cairn-engine", "-p", "cairn-cli", "--bins"];
    unless_named(|| cargo::build_release("cairn-engine and cairn", &selection))
}

/// The same with the development profile, which the tests use too.
pub fn build_development() -> Result<Binaries> {
    unless_named(|| cargo::build(&["cairn-engine", "cairn"]))
}

fn unless_named(build: impl FnOnce() -> Result<PathBuf>) -> Result<Binaries> {
    let Some(dir) = std::env::var_os(DIR_VARIABLE) else {
        return Binaries::in_dir(&build()?);
    };
    println!("taking cairn-engine and cairn from {}", Path::new(&dir).display());
    Binaries::in_dir(Path::new(&dir))
}

/// These programs with a CSI driver that is built for release, unless their directory was named.
pub fn build_driver(binaries: &Binaries) -> Result<Binaries> {
    let mut all: Binaries = binaries.clone();
    if std::env::var_os(DIR_VARIABLE).is_none() {
        all.csi = build_csi()?;
    }
    Ok(all)
}

/// Builds the CSI driver for release, and says where it is.
pub fn build_csi() -> Result<PathBuf> {
    Ok(cargo::build_release("the CSI driver", &["-p", "cairn-csi", "--bins"])?.join("cairn-csi"))
}

/// Builds the measurements of a core alone for release, and says where the program is.
pub fn build_core_bench() -> Result<PathBuf> {
    let selection: [&str; 4] = ["-p", "cairn-benches", "--bin", CORE_BENCH];
    Ok(cargo::build_release("the measurements of a core", &selection)?.join(CORE_BENCH))
}

/// Builds the program whose instructions are counted, and says where it is. The settings that change the count are fixed.
pub fn build_cost() -> Result<PathBuf> {
    let mut command: Command = cargo::command();
    command.args([
        "build",
        "--release",
        "--package",
        "cairn-benches",
        "--bin",
        "cairn-cost",
    ]);
    command
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "false");
    cargo::run("build cairn-cost for release", &mut command)?;
    Ok(target_dir().join("release/cairn-cost"))
}

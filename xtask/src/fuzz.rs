//! `cargo xtask fuzz`: every decoder under a coverage-guided fuzzer for a while.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use cairn_support::steps::Steps;
use cairn_support::{cargo, entries, root};
use cairn_tests::Tool;
use clap::Args;

/// The crates that have a fuzz crate beside them.
const CRATES: [&str; 3] = [
    "storage-engine/format",
    "storage-engine/frontends/iscsi",
    "storage-engine/frontends/nbd",
];

/// What `cargo xtask fuzz` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask fuzz\n  cargo xtask fuzz --seconds 600 superblock\n\n\
    Needs a nightly toolchain (rustup toolchain install nightly); cargo-fuzz is installed if it is missing."
)]
pub(crate) struct Options {
    /// Seconds for each target.
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Only these targets.
    targets: Vec<String>,
}

/// Fuzzes the targets one after the other.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut all = Vec::new();
    for dir in CRATES.map(|name| root().join(name)) {
        let names = targets(&dir.join("fuzz/fuzz_targets"))?;
        all.extend(names.into_iter().map(|name| (dir.clone(), name)));
    }
    if let Some(unknown) = options
        .targets
        .iter()
        .find(|target| !all.iter().any(|(_, name)| name == *target))
    {
        let names: Vec<&str> = all.iter().map(|(_, name)| name.as_str()).collect();
        bail!("there is no fuzz target {unknown}; there are: {}", names.join(", "));
    }
    if Tool::new("cargo").args(["fuzz", "--version"]).ok().is_err() {
        cargo::run(
            "install cargo-fuzz",
            cargo::command().args(["install", "cargo-fuzz", "--locked"]),
        )?;
    }
    let limit = format!("-max_total_time={}", options.seconds);
    // The host's own triple: a static one, which cargo-fuzz may choose, cannot link the sanitizer.
    let host = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut steps = Steps::default();
    for (dir, target) in all
        .iter()
        .filter(|(_, target)| options.targets.is_empty() || options.targets.contains(target))
    {
        steps.run(&format!("fuzz {target}"), || {
            let args = ["+nightly", "fuzz", "run", "--target", &host, target, "--", &limit];
            cargo::run(target, cargo::command().args(args).current_dir(dir))
        });
    }
    steps.finish()
}

fn targets(dir: &Path) -> Result<Vec<String>> {
    let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.strip_suffix(".rs")?.to_owned());
    Ok(entries(dir)?.iter().filter_map(name).collect())
}

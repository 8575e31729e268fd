//! `cargo xtask demo`: three engines on loopback, other people's clients, and the worst that can happen to a process.

mod clients;
mod faults;
mod hang;
mod next;
mod report;
mod speed;

use std::ffi::OsString;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cairn_support::apt::{self, E2FSPROGS, FIO, GCC, LIBNBD, QEMU};
use cairn_support::{product, progress, target_dir, write_json};
use cairn_tests::binaries::DIR_VARIABLE;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, Tool};
use clap::Args;
use nix::sys::statvfs::{Statvfs, statvfs};

use report::Report;

/// Each engine's disk. It has space for every byte that the demo writes.
const DISK_BYTES: u64 = 4 << 30;
/// The disks, the images that are copied in and out, and the build.
const FREE_GIB_MIN: u64 = 16;
/// As [`Cluster`] names them.
const DISKS: [&str; 3] = ["a.disk", "b.disk", "c.disk"];
/// The engine that serves the client while the leader dies: its gateway leaves leadership where it is.
const GATEWAY: usize = 2;

/// What `cargo xtask demo` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask demo\n  cargo xtask demo --keep --dir /var/tmp/cairn\n  \
    cargo xtask demo --release --json demo.json"
)]
pub(crate) struct Options {
    /// Builds for release, which takes three times as long, and gives the manual's figures for failover and restart.
    #[arg(long)]
    release: bool,
    /// Leaves the cluster running at the end, with its dashboard, and says how to use it.
    #[arg(long)]
    keep: bool,
    /// Writes the figures to this file, as a JSON object.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Where the engines keep their files (16 GiB must be free); must not be memory, and must be empty or absent.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs the demo from the build to the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    apt::ensure(&[GCC, FIO, LIBNBD, QEMU, E2FSPROGS])?;
    let dir: PathBuf = prepare_dir(options)?;
    refuse_if_too_full(&dir)?;
    let binaries: Binaries = build_and_zero(options, &dir).inspect_err(|_| {
        // Some of the files may not exist yet.
        DISKS.iter().for_each(|name| drop(fs::remove_file(dir.join(name))));
    })?;
    let cluster_options: ClusterOptions = ClusterOptions {
        disk_bytes: DISK_BYTES,
        dir: Some(dir.clone()),
        keep_leadership: vec![GATEWAY],
        ..ClusterOptions::for_measuring()
    };
    let mut cluster: Cluster = progress::during("three engines formatted (4 GiB each), started and joined", |_| {
        Cluster::start(&binaries, &cluster_options)
    })?;
    cluster.keep_files();
    let mut report = Report {
        build: build_name(options),
        ..Report::default()
    };
    let result = drive(&mut cluster, &mut report, options.keep);
    if result.is_err() {
        eprintln!("{}", cluster.log_tails(15));
        eprintln!("the engines' files and logs are in {}", dir.display());
    }
    result?;
    report.print();
    write_json(options.json.as_deref(), &report.json())?;
    ensure!(
        report.mismatches == 0,
        "{} blocks do not hold what was written: this must never happen. The engines' files are in {}",
        report.mismatches,
        dir.display()
    );
    if options.keep {
        return next::hand_over(&cluster);
    }
    drop(cluster);
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    next::suggest();
    Ok(())
}

/// Before anything is written: a full filesystem would also fail the build that runs meanwhile.
fn refuse_if_too_full(dir: &Path) -> Result<()> {
    let space: Statvfs = statvfs(dir).with_context(|| format!("cannot look at {}", dir.display()))?;
    let free_gib: u64 = (space.blocks_available() * space.fragment_size()) >> 30;
    ensure!(
        free_gib >= FREE_GIB_MIN,
        "{} has {free_gib} GiB free, and the demo needs {FREE_GIB_MIN}: free some space, or name another place with --dir",
        dir.display()
    );
    Ok(())
}

fn build_name(options: &Options) -> &'static str {
    match (std::env::var_os(DIR_VARIABLE), options.release) {
        (Some(_), _) => DIR_VARIABLE,
        (None, true) => "release",
        (None, false) => "development",
    }
}

/// The compiler needs the CPUs and the zeros need the disk, so both go at once. Formatting does not write zeros that are there already.
fn build_and_zero(options: &Options, dir: &Path) -> Result<Binaries> {
    let zero = |name: &str| {
        let mut output: OsString = OsString::from("of=");
        output.push(dir.join(name));
        let tool: Tool = Tool::new("dd").args([
            "if=/dev/zero",
            "bs=4M",
            "oflag=direct",
            &format!("count={}", DISK_BYTES >> 22),
        ]);
        tool.arg(output).timeout(Duration::from_secs(3600)).ok().map(drop)
    };
    thread::scope(|scope| {
        let zeros = scope.spawn(|| DISKS.into_iter().try_for_each(zero));
        let binaries: Result<Binaries> = if options.release {
            product::build_release()
        } else {
            product::build_development()
        };
        progress::during("three disk files of 4 GiB written", |_| {
            zeros.join().map_err(|_| anyhow!("a thread has panicked"))?
        })?;
        binaries
    })
}

fn drive(cluster: &mut Cluster, report: &mut Report, keep: bool) -> Result<()> {
    let image = clients::run(cluster, report)?;
    speed::run(cluster, report)?;
    let run = faults::Run::start(cluster)?;
    let written = run.kill_and_stop(cluster, report)?;
    if keep {
        // They are about to be killed and started again; from then on they stay.
        cluster.engines.iter_mut().for_each(Engine::detach);
    }
    written.kill_all(cluster, report)?;
    clients::verify_again(cluster, report, &image)?;
    hang::run(cluster.binaries(), cluster.dir(), report)
}

/// The directory, empty. Files of an earlier demo in the default place are removed; a place that the user named is not
/// cleared for them.
fn prepare_dir(options: &Options) -> Result<PathBuf> {
    let dir = match &options.dir {
        Some(dir) => {
            if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
                bail!(
                    "{} is not empty; name a directory that is empty or does not exist yet",
                    dir.display()
                );
            }
            dir.clone()
        }
        None => {
            let dir = target_dir().join("cairn-demo");
            ensure!(
                UnixStream::connect(dir.join("a.sock")).is_err(),
                "the cluster of an earlier demo is still running: end it with `sh {}`",
                dir.join(next::STOP_SCRIPT).display()
            );
            if dir.exists() {
                fs::remove_dir_all(&dir).with_context(|| format!("cannot clear {}", dir.display()))?;
            }
            dir
        }
    };
    fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    dir.canonicalize()
        .with_context(|| format!("cannot find {}", dir.display()))
}

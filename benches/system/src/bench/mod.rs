//! `cargo xtask bench`: compares Cairn with the raw disk (suite `raw`), or measures volume features (suite [`data`]).
//!
//! The default suite, `raw`, runs fio alternately on both, in one run and on one filesystem. The raw disk is a
//! prewritten file, accessed with `O_DIRECT` and `io_uring`. Its writes use `O_DSYNC`, because Cairn's acknowledged
//! writes are durable too. Cairn is a volume with three replicas, accessed through fio's `nbd` engine on the Unix
//! socket of the volume's leader. All three engines and fio share the machine.
//!
//! A shared machine can be slow for seconds at a time. So each workload is measured in several alternating rounds, and
//! the round with the median p50 latency is reported. The JSON has all rounds.

mod data;
mod halt_poll;
mod own;
mod peers;
mod plot;
mod report;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, FIO, GCC};
use cairn_support::{product, progress, target_dir};
use cairn_tests::procfs::ProcessorTime;
use cairn_tests::{Tool, procfs};
use clap::{Args, ValueEnum};

use halt_poll::{HaltPoll, Wanted};
use peers::Peer;
use report::Row;
use workload::WORKLOADS;

/// The volume, and the raw file: what random requests spread over.
const REGION_BYTES: u64 = 1 << 30;
/// Each engine's disk. Space is not reclaimed yet, so it holds every byte of the run; the jobs are limited accordingly.
const DISK_BYTES: u64 = 7 << 30;
/// A pause before each measurement, so that the one before has come to rest.
const REST: Duration = Duration::from_secs(1);

/// What `cargo xtask bench` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask bench\n  cargo xtask bench --seconds 20 --json bench.json\n  cargo xtask bench \
                    --halt-poll-us 200\n  cargo xtask bench --peers\n  cargo xtask bench --suite data --section limits --json data.json",
    after_long_help = data::help()
)]
pub(crate) struct Options {
    /// What is measured: `raw` compares Cairn with the raw disk, `data` measures what the functions of a volume cost.
    #[arg(long, value_enum, default_value_t = Suite::Raw)]
    suite: Suite,
    /// Of the suite `data`, only this section; may be given more than once.
    #[arg(long, value_name = "NAME")]
    section: Vec<String>,
    /// Of the suite `data`, the size of each of the three engines' disks in MiB, instead of what a section takes (up to 4 GiB).
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(256..=1 << 20))]
    disk_mib: Option<u64>,
    /// Measures other projects' storage, too: Ceph, installed from Debian's packages, and Longhorn's engine, built from its Go module.
    #[arg(long, conflicts_with = "section")]
    peers: bool,
    /// Writes the pages below `docs/` that are made of what is measured: with `--peers`, or of sections of the suite `data`.
    #[arg(long)]
    docs: bool,
    /// Writes the figures to this file as JSON: an array of rows, or for the suite `data` an object of its sections.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The longest that one measurement takes.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// How often each workload is measured on each system, in turn; the median is reported. [default: 3, or 4 for the suite `data`]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=50))]
    rounds: Option<u32>,
    /// Of the sections `links` and `encryption`, only loads whose name holds this text, such as "randwrite 4k qd32"; may be repeated.
    #[arg(long, value_name = "TEXT")]
    load: Vec<String>,
    /// How long an idle virtual processor polls before it halts, while this measures, in microseconds (the kernel's default
    /// unless given; put back afterwards), or `keep` for the machine as it is.
    #[arg(long, value_name = "MICROSECONDS", default_value_t = Wanted::default())]
    halt_poll_us: Wanted,
    /// Where the files are put (about 22 GiB, with `--peers` 37); must not be memory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Rounds of the suite `raw`.
const ROUNDS: u32 = 3;

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Suite {
    /// Cairn beside the raw disk.
    Raw,
    /// The functions of a volume.
    Data,
}

/// Measures everything and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.suite == Suite::Data {
        ensure!(
            !options.peers,
            "--peers is for the suite raw: no other system has the functions that `data` measures"
        );
        return data::run(options);
    }
    let is_plain = options.section.is_empty() && options.disk_mib.is_none();
    ensure!(
        is_plain,
        "--section and --disk-mib are for --suite data: the suite raw has none of them"
    );
    ensure!(
        options.peers || !options.docs,
        "--docs without --suite data needs --peers: the page compares Cairn with other systems"
    );
    apt::ensure(&[GCC, FIO])?;
    let binaries = product::build_release()?;
    let dir = options.dir.clone().unwrap_or_else(|| target_dir().join("cairn-bench"));
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("cannot clear {}", dir.display()))?;
    }
    fs::create_dir_all(&dir)?;
    let halt_poll = HaltPoll::set(options.halt_poll_us)?;
    println!("{}", halt_poll.line()?);
    println!("load average before: {:.2}", procfs::load_average()?);
    let raw = progress::during("writing the raw file (1 GiB)", |_| {
        let path = dir.join("raw");
        write_file(&path, REGION_BYTES)?;
        Ok(path)
    })?;
    let cluster = progress::during("starting three engines with disks of 7 GiB", |_| {
        own::Volume::start(&binaries, &dir.join("cluster"))
    })?;
    let mut systems: Vec<Box<dyn Peer>> = vec![Box::new(own::Raw(raw)), Box::new(cluster)];
    if options.peers {
        systems.extend(peers::start(&dir)?);
    }
    let count = options.rounds.unwrap_or(ROUNDS);
    let before = ProcessorTime::now()?;
    let mut rows = measure(&systems, options.seconds, count)?;
    if options.peers {
        rows.extend(peers::stalls(&systems)?);
    }
    let stolen = before.stolen_percent(ProcessorTime::now()?);
    report::print(&rows, count);
    println!("processor time that the host kept for others: {stolen:.1} %");
    if let Some(path) = &options.json {
        report::write_json(&rows, path)?;
    }
    if options.docs {
        peers::write_page(&rows, stolen, options.seconds, count)?;
    }
    drop(systems);
    drop(halt_poll);
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))
}

/// Every workload on every system, in turn within each round; of the rounds the median.
fn measure(systems: &[Box<dyn Peer>], seconds: u32, count: u32) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for workload in &WORKLOADS {
        let mut rounds: Vec<Vec<Row>> = systems.iter().map(|_| Vec::new()).collect();
        for round in 1..=count {
            for (system, measured) in systems.iter().zip(&mut rounds) {
                let title = format!("{} on {}, round {round}", workload.name, system.system().name());
                measured.push(progress::during(&title, |_| {
                    sleep(REST);
                    peers::measure(workload.name, system.as_ref(), &workload.load(seconds, count))
                })?);
            }
        }
        rows.extend(rounds.into_iter().filter_map(Row::median));
    }
    Ok(rows)
}

/// A file of random bytes, written before the measurement so that no block of it is still to be allocated.
fn write_file(path: &Path, bytes: u64) -> Result<()> {
    let size = format!("--size={bytes}");
    let args = [
        "--name=fill",
        "--rw=write",
        "--bs=1M",
        "--direct=1",
        "--end_fsync=1",
        "--ioengine=psync",
        &size,
    ];
    Tool::new("fio")
        .args(args)
        .arg(format!("--filename={}", path.display()))
        .ok()
        .map(drop)
}

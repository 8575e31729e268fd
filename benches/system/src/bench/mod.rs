//! `cargo xtask bench`: compares Cairn with the raw disk (suite `raw`), or measures volume features (suite [`data`]).
//!
//! The default suite, `raw`, runs fio alternately on both, in one run and on one filesystem. The raw disk is a
//! prewritten file, accessed with `O_DIRECT` and `io_uring`. Its writes use `O_DSYNC`, because Cairn's acknowledged
//! writes are durable too. Cairn is a volume with three replicas, accessed through fio's `nbd` engine on the Unix
//! socket of the volume's leader. All three engines and fio share the machine.
//!
//! A shared machine can be slow for seconds at a time. So each workload is measured in several alternating rounds, and
//! the round with the median p50 latency is reported. The JSON has all rounds.
//!
//! Disks are [`fresh`] or [`aged`].
//!
//! With a [`profile`], it measures replication on capped links and disks instead.

mod aged;
mod data;
mod fresh;
mod halt_poll;
mod load;
mod metrics;
mod overlap;
mod own;
mod peers;
mod plot;
mod profile;
mod report;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, FIO, GCC};
use cairn_support::{product, target_dir, write_json};
use cairn_tests::procfs::ProcessorTime;
use cairn_tests::{Binaries, Tool, procfs};
use clap::{Args, ValueEnum};

use halt_poll::{HaltPoll, Wanted};
use profile::Profile;
use report::{Row, System};
use workload::Schedule;

/// The volume, and the raw file: what random requests spread over.
const REGION_BYTES: u64 = 1 << 30;

/// What `cargo xtask bench` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask bench\n  cargo xtask bench --seconds 20 --json bench.json\n  cargo xtask bench \
                    --halt-poll-us 200\n  cargo xtask bench --peers\n  cargo xtask bench --suite data --section limits --json data.json\n  \
                    cargo xtask bench --profile lan --json lan.json\n  cargo xtask bench --profile lan --section trial --before DIR",
    after_long_help = data::help()
)]
pub(crate) struct Options {
    /// What is measured: `raw` compares Cairn with the raw disk, `data` measures what the functions of a volume cost.
    #[arg(long, value_enum, default_value_t = Suite::Raw)]
    suite: Suite,
    /// Instead of a suite, measures replication with TLS under the caps of this hardware. The sections are bulk, neighbour, restart,
    /// rebuild and busy-rebuild, and, only if it is named, trial.
    #[arg(long, value_enum, conflicts_with_all = ["suite", "disk_mib", "state", "age_percent", "segment_mib", "docs", "seconds", "rounds", "load"])]
    profile: Option<Profile>,
    /// With 2, a profile's third node is a witness, and its section bulk is also run with three replicas. The suite `raw` then
    /// measures such a volume too, as the system `witness`.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=3), conflicts_with_all = ["peers", "before", "state"])]
    replicas: u32,
    /// With a profile, measures the programs in this folder instead of building a release.
    #[arg(long, value_name = "DIR", requires = "profile")]
    bin_dir: Option<PathBuf>,
    /// Of the suite `data` or a profile, only this section; may be given more than once. Aged disks have three-replicas and one-replica.
    #[arg(long, value_name = "NAME")]
    section: Vec<String>,
    /// The size of each disk in MiB, instead of what a section takes (up to 4 GiB), or of the fresh disks of the suite `raw` (at least 2048).
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(256..=1 << 20))]
    disk_mib: Option<u64>,
    /// Measures other projects' storage, too: Ceph, installed from Debian's packages, and Longhorn's engine, built from its Go module.
    #[arg(long)]
    peers: bool,
    /// Of the suite `raw`, only disks in this state. [default: fresh, and with --peers both]
    #[arg(long, value_enum, conflicts_with = "docs")]
    state: Option<State>,
    /// Ages Ceph and Longhorn less than Cairn, which is faster but favours them: a fill in order, and then this share in random writes.
    #[arg(long, value_name = "PERCENT", requires = "peers", value_parser = clap::value_parser!(u64).range(1..=100))]
    age_percent: Option<u64>,
    /// Aged disks have 500 segments of this size, a power of two from 4 to 64. Below 16, long writes leave much of each unused.
    #[arg(long, value_name = "MIB", default_value_t = SEGMENT_MIB, value_parser = segment_mib)]
    segment_mib: u64,
    /// Of the suite `raw`, also measures the `cairn-engine` and `cairn` in this folder, as the system `before`. With a profile,
    /// followers run these programs; in its trial, all engines do until the rolling restart upgrades them.
    #[arg(long, value_name = "DIR")]
    before: Option<PathBuf>,
    /// Writes the pages below `docs/` that are made of what is measured: with `--peers`, or of sections of the suite `data`.
    #[arg(long)]
    docs: bool,
    /// Writes the figures to this file as JSON: an array of rows, or an object for the suite `data` and for a profile.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The longest that one measurement takes. In the suite `raw`, workloads that only read take half of it, rounded up.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// How often each workload is measured on each system, in turn; the median is reported. [default: 3, or 4 for the suite `data`]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=50))]
    rounds: Option<u32>,
    /// Of the section `links`, only loads whose name holds this text, such as "randwrite 4k qd32"; may be repeated.
    #[arg(long, value_name = "TEXT")]
    load: Vec<String>,
    /// How long an idle virtual processor polls before it halts, while this measures, in microseconds (the kernel's default
    /// unless given; put back afterwards), or `keep` for the machine as it is.
    #[arg(long, value_name = "MICROSECONDS", default_value_t = Wanted::default())]
    halt_poll_us: Wanted,
    /// Where a subdirectory for the files is made (about 24 GiB, with `--peers` 42); must not be memory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    large: data::LargeOptions,
}

/// Rounds of the suite `raw`.
const ROUNDS: u32 = 3;
const SEGMENT_MIB: u64 = 16;

fn segment_mib(text: &str) -> Result<u64> {
    let mib: u64 = text.parse()?;
    ensure!(
        mib.is_power_of_two() && (4..=64).contains(&mib),
        "it must be 4, 8, 16, 32 or 64"
    );
    Ok(mib)
}

impl Options {
    fn schedule(&self) -> Schedule {
        Schedule {
            seconds: self.seconds,
            rounds: self.rounds.unwrap_or(ROUNDS),
        }
    }
}

/// The state of the disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum State {
    /// New and mostly empty.
    Fresh,
    /// 80% full and overwritten at random, with caches in the proportion of a 4 TiB disk.
    Aged,
}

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
    if let Some(profile) = options.profile {
        return profile::run(profile, options);
    }
    if options.suite == Suite::Data {
        ensure!(
            !options.peers,
            "--peers is for the suite raw: no other system has the functions that `data` measures"
        );
        ensure!(options.state.is_none(), "--state is for the suite raw");
        ensure!(options.before.is_none(), "--before is for the suite raw");
        ensure!(options.replicas == 3, "--replicas is for the suite raw, or a profile");
        return data::run(options);
    }
    aged::check_sections(options)?;
    ensure!(
        options.disk_mib.is_none_or(|mib| mib << 20 >= 2 * REGION_BYTES),
        "--disk-mib must be at least 2048 for the suite raw: its volume has 1 GiB"
    );
    ensure!(
        options.peers || !options.docs,
        "--docs without --suite data needs --peers: the page compares Cairn with other systems"
    );
    apt::ensure(&[GCC, FIO])?;
    if options.peers {
        peers::install()?;
    }
    let before: Option<Binaries> = options.before.as_deref().map(Binaries::in_dir).transpose()?;
    let mut builds: Vec<own::Build> = vec![(System::Cairn, product::build_release()?)];
    if options.replicas == 2 {
        builds.push((System::Witness, builds[0].1.clone()));
    }
    builds.extend(before.map(|binaries| (System::Before, binaries)));
    let dir: PathBuf = options.dir.clone().unwrap_or_else(target_dir).join("cairn-bench");
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("cannot clear {}", dir.display()))?;
    }
    fs::create_dir_all(&dir)?;
    let halt_poll = HaltPoll::set(options.halt_poll_us)?;
    println!("{}", halt_poll.line()?);
    println!("load average before: {:.2}", procfs::load_average()?);
    let before: ProcessorTime = ProcessorTime::now()?;
    let (aged_dir, mut rows): (PathBuf, Vec<Row>) = (dir.join("aged"), Vec::new());
    let sections: Vec<aged::Section<'_>> = if options.state.map_or(options.peers, |state| state == State::Aged) {
        aged::sections(&aged_dir, options)?
    } else {
        Vec::new()
    };
    if options.state != Some(State::Aged) {
        rows.extend(fresh::measure(&builds, &dir.join("fresh"), options)?);
    }
    for section in sections {
        rows.extend(section.measure(&builds)?);
    }
    report::sort(&mut rows);
    let stolen = before.stolen_percent(ProcessorTime::now()?);
    report::print(&rows, options.schedule().rounds);
    println!("CPU steal time: {stolen:.1}%");
    write_json(options.json.as_deref(), &report::json(&rows))?;
    if options.docs {
        peers::write_page(&rows, stolen, options)?;
    }
    drop(halt_poll);
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))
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

//! `cargo xtask bench --suite data`: measures the cost of volume features, and whether they meet their targets.
//!
//! The suite consists of independent sections ([`SECTIONS`]). Each gets a [`Stage`], on which it starts clusters of
//! real processes and loads them over local NBD, or runs a core on an in-memory disk. It returns each result as a
//! [`Report`]: a table, and the same figures as JSON.

mod backups;
mod balance;
mod compression;
mod core;
mod iscsi;
mod large;
mod limits;
mod links;
mod regions;
mod revert;
mod shares;
mod space;

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use cairn_support::apt::{self, FIO, GCC};
use cairn_support::{product, progress, table, target_dir, write_json};
use cairn_tests::binaries::DIR_VARIABLE;
use cairn_tests::fio::{Job, Target};
use cairn_tests::{Binaries, Cluster, ClusterOptions, procfs};
use serde_json::{Map, Value, json};

use super::Options;
use super::report::round;

pub(super) use large::LargeOptions;

/// Rounds, unless `--rounds` is given.
const ROUNDS: u32 = 4;

/// A part of the suite.
struct Section {
    name: &'static str,
    /// One line, for the help.
    about: &'static str,
    run: fn(&Stage) -> Result<Vec<Report>>,
}

/// In the order of running.
const SECTIONS: [Section; 11] = [
    Section {
        name: "limits",
        about: "accuracy of limits over ten seconds, changes while it runs, two volumes on one disk",
        run: limits::run,
    },
    Section {
        name: "balance",
        about: "a sixth node for 500 volumes: the moves until the balance rests",
        run: balance::run,
    },
    Section {
        name: "space",
        about: "write amplification of collection against fill level, on a core with a disk in memory",
        run: space::run,
    },
    Section {
        name: "large",
        about: "turns, start, memory and amplification on modelled disks of 1 to 30 TB that are 80% full and aged; restarts and elections of a real engine on 1 TiB",
        run: large::run,
    },
    Section {
        name: "backups",
        about: "full and incremental backups into an S3 server, their memory, what a load feels of them, and a long list",
        run: backups::run,
    },
    Section {
        name: "links",
        about: "a load on a cluster with TLS between its engines beside the same on one without",
        run: links::run,
    },
    Section {
        name: "iscsi",
        about: "durable 4 KiB writes over iSCSI, beside NBD and beside tgt on a file",
        run: iscsi::run,
    },
    Section {
        name: "shares",
        about: "a shared filesystem through its forwarder and tunnel, beside plain NFS-Ganesha on the same volume",
        run: shares::run,
    },
    Section {
        name: "revert",
        about: "a revert beside a client that writes the same blocks, and what recovery points cost",
        run: revert::run,
    },
    Section {
        name: "compression",
        about: "space and speed of PostgreSQL under pgbench, on ext4 and on compressed btrfs",
        run: compression::run,
    },
    Section {
        name: "regions",
        about: "processor time of a request on a disk with 1, 2 and 4 regions",
        run: regions::run,
    },
];

/// The names of all sections with what they are, for `--help`.
pub(super) fn help() -> String {
    let line = |section: &Section| format!("  {:<11} {}\n", section.name, section.about);
    let lines: String = SECTIONS.iter().map(line).collect();
    format!("Sections of the suite `data`:\n{lines}")
}

/// What was measured, once.
struct Report {
    title: &'static str,
    head: &'static [&'static str],
    rows: Vec<Vec<String>>,
    /// What the table cannot say.
    note: &'static str,
    /// The same figures, an object a row.
    json: Vec<Value>,
}

impl Report {
    const fn new(title: &'static str, head: &'static [&'static str], note: &'static str) -> Self {
        Self {
            title,
            head,
            rows: Vec::new(),
            note,
            json: Vec::new(),
        }
    }

    fn add(&mut self, row: Vec<String>, json: Value) {
        self.rows.push(row);
        self.json.push(json);
    }

    fn print(&self) {
        println!("\n{}", self.title);
        table::print(self.head, &self.rows);
        println!("{}", self.note);
    }
}

/// Where a section sets up what it needs. What it is built of is built when the first section asks for it.
struct Stage {
    binaries: OnceCell<Binaries>,
    core_bench: OnceCell<PathBuf>,
    dir: PathBuf,
    /// Pages below `docs/` are written.
    docs: bool,
    /// The time of one measurement.
    seconds: u32,
    /// How often two systems are measured in turn.
    rounds: u32,
    /// Of the loads that are compared, only those whose names hold one of these.
    loads: Vec<String>,
    /// The size of each engine's disk, if it is not to be what the section needs.
    disk_bytes: Option<u64>,
    large: LargeOptions,
}

impl Stage {
    /// The engine and the command, with fio beside them.
    fn binaries(&self) -> Result<&Binaries> {
        built(&self.binaries, || {
            apt::ensure(&[GCC, FIO])?;
            product::build_release()
        })
    }

    /// The program that measures a core alone. Like the engine, it is taken from `CAIRN_BIN_DIR` if it is there.
    fn core_bench(&self) -> Result<&Path> {
        let path = built(&self.core_bench, || {
            let named: Option<PathBuf> =
                std::env::var_os(DIR_VARIABLE).map(|dir| Path::new(&dir).join("cairn-bench-core"));
            if let Some(path) = named.filter(|path| path.is_file()) {
                println!("taking {}", path.display());
                return Ok(path);
            }
            apt::ensure(&[GCC])?;
            product::build_core_bench()
        });
        path.map(PathBuf::as_path)
    }

    /// Options for three engines in the folder `name`, with disks of this size unless `--disk-mib` is given.
    fn options(&self, name: &str, disk_bytes: u64) -> ClusterOptions {
        ClusterOptions {
            disk_bytes: self.disk_bytes.unwrap_or(disk_bytes),
            dir: Some(self.dir.join(name)),
            ..ClusterOptions::for_measuring()
        }
    }

    /// Starts a cluster with [`Self::options`].
    fn cluster(&self, name: &str, disk_bytes: u64) -> Result<Cluster> {
        let options: ClusterOptions = self.options(name, disk_bytes);
        let binaries = self.binaries()?;
        progress::during(&format!("{name}: starting three engines"), |_| {
            Cluster::start(binaries, &options)
        })
    }
}

/// What is in the cell, built if it is not there yet.
fn built<T>(cell: &OnceCell<T>, build: impl FnOnce() -> Result<T>) -> Result<&T> {
    match cell.get() {
        Some(there) => Ok(there),
        None => {
            let fresh = build()?;
            Ok(cell.get_or_init(|| fresh))
        }
    }
}

/// A job on a volume, through the unix socket of one engine, over its first `bytes`, for so many seconds.
fn job(cluster: &Cluster, engine: usize, volume: &str, workload: (&str, &str, u32), bytes: u64, seconds: u32) -> Job {
    let (rw, block_size, depth) = workload;
    let target = Target::Nbd(cluster.engines[engine].unix_uri(volume));
    Job::new(target, rw, block_size, depth)
        .with(&format!("size={bytes}"))
        .with("time_based=1")
        .with(&format!("runtime={seconds}"))
        .with("norandommap=1")
}

/// Measures the sections that were named, or all of them.
pub(super) fn run(options: &Options) -> Result<()> {
    let names = &options.section;
    if let Some(name) = names
        .iter()
        .find(|name| !SECTIONS.iter().any(|section| section.name == **name))
    {
        let known: Vec<&str> = SECTIONS.iter().map(|section| section.name).collect();
        bail!("there is no section '{name}': there are {}", known.join(", "));
    }
    let stage = Stage {
        binaries: OnceCell::new(),
        core_bench: OnceCell::new(),
        docs: options.docs,
        dir: options.dir.clone().unwrap_or_else(target_dir).join("cairn-bench-data"),
        seconds: options.seconds,
        rounds: options.rounds.unwrap_or(ROUNDS),
        loads: options.load.clone(),
        disk_bytes: options.disk_mib.map(|mib| mib << 20),
        large: options.large.clone(),
    };
    println!("load average before: {:.2}", procfs::load_average()?);
    let mut object = Map::new();
    object.insert("load_average_before".to_owned(), json!(procfs::load_average()?));
    for section in SECTIONS
        .iter()
        .filter(|section| names.is_empty() || names.iter().any(|name| name == section.name))
    {
        if stage.dir.exists() {
            fs::remove_dir_all(&stage.dir).with_context(|| format!("cannot clear {}", stage.dir.display()))?;
        }
        fs::create_dir_all(&stage.dir)?;
        let reports = (section.run)(&stage).with_context(|| format!("section {}", section.name))?;
        reports.iter().for_each(Report::print);
        println!("load average: {:.2}", procfs::load_average()?);
        let of_section = reports
            .into_iter()
            .map(|report| (report.title.to_owned(), Value::Array(report.json)));
        let mut figures: Map<String, Value> = of_section.collect();
        figures.insert("load_average".to_owned(), json!(procfs::load_average()?));
        object.insert(section.name.to_owned(), Value::Object(figures));
    }
    fs::remove_dir_all(&stage.dir).with_context(|| format!("cannot remove {}", stage.dir.display()))?;
    write_json(options.json.as_deref(), &Value::Object(object))
}

/// The median of at least one value; of an even number, the greater of the two in the middle.
fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

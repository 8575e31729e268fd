//! `cargo xtask bench --profile`: replication on capped links and modelled disks.
//!
//! Each section gets a new [`testbed`], has time limits, and ends by verifying the data. The method is in
//! `docs/internals/benchmarks.md`.

mod bulk;
mod caps;
mod delay;
mod disk;
mod neighbour;
mod network;
mod pattern;
mod peers;
mod rebuild;
mod report;
mod restart;
mod status;
mod testbed;
mod trial;
mod writer;

use std::fs;
use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, FIO, IPROUTE, MOUNT, NFTABLES, UTIL_LINUX};
use cairn_support::{product, progress, target_dir, write_json};
use cairn_tests::binaries::DIR_VARIABLE;
use cairn_tests::{Binaries, Tool, procfs};
use nix::sched::{CloneFlags, unshare};

use super::Options;
use super::halt_poll::HaltPoll;
use super::report::System;
use peers::PeerBed;
use report::{Outcome, Row};
use testbed::{Setup, Testbed};

pub(super) use caps::Profile;

/// A section's name, and what measures it. Rows that were added before an error are reported.
type Section = (&'static str, fn(&mut Testbed<'_>, &mut Vec<Row>) -> Result<()>);

/// The section that only runs if it is named.
const TRIAL: &str = "trial";
const BULK: &str = "bulk";
/// The same with three replicas, in a run with two.
const BULK_OF_THREE: &str = "bulk-of-three";
const SECTIONS: [Section; 6] = [
    (BULK, bulk::run),
    ("neighbour", neighbour::run),
    ("restart", restart::run),
    ("rebuild", rebuild::idle),
    ("busy-rebuild", rebuild::busy),
    (TRIAL, trial::run),
];

/// Measures and reports. A figure above its limit is no error, but a section that did not finish is.
pub(super) fn run(profile: Profile, options: &Options) -> Result<()> {
    let sections: Vec<Section> = select(&options.section)?;
    ensure!(
        !options.peers || profile == Profile::Lan,
        "--peers needs --profile lan: other systems get capped links, but no modelled disks"
    );
    ensure!(
        options.replicas == 3 || !options.section.iter().any(|name| name == TRIAL),
        "the section {TRIAL} has three replicas: leave out --replicas"
    );
    let setup: Setup = install(profile, options)?;
    let parent: PathBuf = options
        .dir
        .clone()
        .unwrap_or_else(|| target_dir().join("cairn-profile"));
    fs::create_dir_all(&parent)?;
    let dir: PathBuf = tempfile::Builder::new().prefix("").tempdir_in(&parent)?.keep();
    // The disks' mounts then end with this process.
    unshare(CloneFlags::CLONE_NEWNS).context("--profile needs root, for namespaces")?;
    Tool::new("mount").args(["--make-rprivate", "/"]).ok()?;
    let halt_poll: HaltPoll = HaltPoll::set(options.halt_poll_us)?;
    println!("{}", halt_poll.line()?);
    println!("load average before: {:.2}", procfs::load_average()?);
    println!("logs: {}\n", dir.display());
    let mut outcomes: Vec<Outcome> = Vec::new();
    if setup.has_witness() && sections.iter().any(|(name, _)| *name == BULK) {
        let three: Setup = Setup {
            replicas: 3,
            ..setup.clone()
        };
        outcomes.push(measure(BULK_OF_THREE, System::Cairn, |rows| {
            bulk::run(&mut Testbed::prepare(&three, dir.join(BULK_OF_THREE))?, rows)
        }));
    }
    for &(name, section) in &sections {
        outcomes.push(measure(name, System::Cairn, |rows| {
            section(&mut Testbed::prepare(&setup, dir.join(name))?, rows)
        }));
    }
    if options.peers {
        for system in [System::Ceph, System::Longhorn] {
            outcomes.extend(measure_peer(system, profile, &sections, &dir));
        }
    }
    println!("load average after: {:.2}", procfs::load_average()?);
    report::print_keys(profile, &outcomes);
    write_json(options.json.as_deref(), &report::json(profile, &outcomes))?;
    ensure!(
        outcomes.iter().all(Outcome::is_finished),
        "not every section finished; the logs are in {}",
        dir.display()
    );
    Ok(())
}

fn select(names: &[String]) -> Result<Vec<Section>> {
    if names.is_empty() {
        return Ok(SECTIONS.into_iter().filter(|(name, _)| *name != TRIAL).collect());
    }
    let known: [&str; SECTIONS.len()] = SECTIONS.map(|(name, _)| name);
    for name in names {
        ensure!(
            known.contains(&name.as_str()),
            "a profile has no section '{name}': choose from {}",
            known.join(", ")
        );
    }
    Ok(SECTIONS
        .into_iter()
        .filter(|(own, _)| names.iter().any(|name| name == own))
        .collect())
}

/// Fetches and builds all that is needed, while this thread still has the machine's network.
fn install(profile: Profile, options: &Options) -> Result<Setup> {
    let in_dir = |dir: &Path| Binaries::in_dir(&path::absolute(dir)?);
    let before: Option<Binaries> = options.before.as_deref().map(in_dir).transpose()?;
    let prebuilt: Option<PathBuf> = options
        .bin_dir
        .clone()
        .or_else(|| std::env::var_os(DIR_VARIABLE).map(PathBuf::from));
    let binaries: Binaries = prebuilt.as_deref().map_or_else(product::build_release, in_dir)?;
    println!("measuring {}", binaries.engine.display());
    apt::ensure(&[IPROUTE, MOUNT, NFTABLES, UTIL_LINUX])?;
    if options.peers {
        apt::ensure(&[FIO])?;
        super::peers::install()?;
    }
    if profile.round_trip().is_some() {
        delay::iptables()?;
    }
    if options.section.iter().any(|name| name == TRIAL) {
        if prebuilt.is_none() {
            product::build_csi()?;
        }
        trial::install(before.as_ref().unwrap_or(&binaries))?;
    }
    Ok(Setup {
        profile,
        replicas: options.replicas,
        binaries,
        before,
    })
}

/// Measures those of the sections that other systems have. After a failure, the next gets a new cluster.
fn measure_peer(system: System, profile: Profile, sections: &[Section], dir: &Path) -> Vec<Outcome> {
    let mut running: Option<PeerBed> = None;
    let mut outcomes: Vec<Outcome> = Vec::new();
    for (name, section) in peers::SECTIONS {
        if sections.iter().any(|(selected, _)| *selected == name) {
            outcomes.push(measure(name, system, |rows| {
                let mut bed: PeerBed = running
                    .take()
                    .map_or_else(|| PeerBed::start(system, profile, dir), Ok)?;
                rows.push(section(&mut bed)?);
                running = Some(bed);
                Ok(())
            }));
        }
    }
    outcomes
}

fn measure(section: &'static str, system: System, work: impl FnOnce(&mut Vec<Row>) -> Result<()>) -> Outcome {
    let mut rows: Vec<Row> = Vec::new();
    let result: Result<()> = progress::during(&format!("{section} on {}", system.name()), |_| work(&mut rows));
    let outcome: Outcome = Outcome {
        section,
        system,
        rows,
        error: result.err().map(|error| format!("{error:#}")),
    };
    outcome.print();
    outcome
}

//! The checks that guard a landing: what each runs, in which stage, and what it needs.
//!
//! No test can drop out unnoticed. Every test program that `cargo test` would run belongs to the unit tests; every other one must be named
//! here, which a test below asserts. A check also states how many tests it has at least, and a job fails unless all of its tests ran.

use cairn_support::steps::{Load, Report};
use clap::ValueEnum;

use super::commands;
use super::needs::{Need, Variables};
use crate::sim;
use crate::tools::{BENCH, KUBE, PROTO, RELEASE};
use Load::{Machine, Slots};
use Stage::{First, Rest};
use Work::{Command, Program, Simulator, Suite, Unit};

/// What `--only` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// `cargo fmt --check`
    Format,
    /// The rules of style that no compiler checks
    Tidy,
    /// Whether what was generated is what its sources give
    Generated,
    /// Clippy with warnings refused
    Clippy,
    /// Bans, licences, sources and advisories of what Cairn depends on
    Deny,
    /// Unit, property and documentation tests
    Unit,
    /// The instructions of the core's operations, against their budget
    Cost,
    /// Real NBD clients on a real cluster
    Clients,
    /// Disks, peers and clients that bring nonsense
    BadInput,
    /// Clusters that earlier releases stored, what programs were written against, and the pages that list that
    Released,
    /// The manual's commands for a local and a standalone cluster, as printed
    Manual,
    /// The Debian package, installed and removed; pushing to a registry
    Package,
    /// Engines killed, stopped and started again
    Faults,
    /// Encrypted volumes: disks and wires searched for plaintext, keys rotated
    Encryption,
    /// Snapshots of real volumes, and what is made of them
    Snapshots,
    /// Backups in a real S3 server, while everything is killed
    Backups,
    /// The dashboard in a browser, and alerts in Prometheus
    Watch,
    /// Volumes as pods get them, while engines and the CSI driver end and come back
    Csi,
    /// The same with the kernel's NBD and ublk drivers, in virtual machines
    Kernel,
    /// libiscsi's test suite, QEMU, and open-iscsi with multipath, while engines are killed
    Iscsi,
    /// Shared filesystems with the kernel's NFS client, while file servers fail
    Nfs,
    /// Installed on a real Kubernetes cluster, used by pods, and its nodes cut off from power
    Kubernetes,
    /// Every fault at random, in three rounds, on engines in networks of their own
    Chaos,
    /// Hundreds of clusters in simulation, with every fault there is, from the same seeds on every machine
    Sim,
    /// The simulator's checks themselves, on cores with seeded faults
    Mutants,
}

/// When a check runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// `cargo xtask test`, which needs only Rust and Debian's packages.
    First,
    /// `cargo xtask test --rest`.
    Rest,
}

/// What a check runs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Work {
    /// A function, alone, before anything is built.
    Command(fn(&Variables) -> anyhow::Result<Report>),
    /// Every test program that `cargo test` would run, a process each, with at least so many tests in all.
    Unit(u64),
    /// This test program, with at least so many tests. Each is a process, unless it runs in the background.
    Suite(&'static str, u64),
    /// A program of the development build, with its arguments.
    Program(&'static str, &'static [&'static str]),
    /// The optimised simulator, with its arguments.
    Simulator(&'static [&'static str]),
}

/// One step of a run.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) part: Part,
    pub(super) stage: Stage,
    pub(super) work: Work,
    pub(super) load: Load,
    pub(super) needs: &'static [Need],
    /// The programs of the development build that it starts.
    pub(super) programs: &'static [&'static str],
    /// If the verdict depends on nothing but sources and compiler: the packages whose sources those are, without their dependencies.
    pub(super) determined_by: &'static [&'static str],
}

const fn check(stage: Stage, part: Part, name: &'static str, work: Work) -> Check {
    Check {
        name,
        part,
        stage,
        work,
        load: Slots(1),
        needs: &[],
        programs: &[],
        determined_by: &[],
    }
}

impl Check {
    const fn load(self, load: Load) -> Self {
        Self { load, ..self }
    }

    const fn needs(self, needs: &'static [Need]) -> Self {
        Self { needs, ..self }
    }

    const fn starts(self, programs: &'static [&'static str]) -> Self {
        Self { programs, ..self }
    }

    const fn determined_by(self, determined_by: &'static [&'static str]) -> Self {
        Self { determined_by, ..self }.load(Load::Background)
    }
}

/// A suite of real engines.
const fn suite(stage: Stage, part: Part, name: &'static str, program: &'static str, tests_min: u64) -> Check {
    check(stage, part, name, Suite(program, tests_min))
        .needs(&[Need::Clients])
        .starts(ENGINES)
}

/// Simulated time only.
const fn simulated(stage: Stage, part: Part, name: &'static str, work: Work) -> Check {
    check(stage, part, name, work).determined_by(&["cairn-sim"])
}

const ENGINES: &[&str] = &["cairn-engine", "cairn"];
const WITH_DRIVER: &[&str] = &["cairn-engine", "cairn", "cairn-csi"];
pub(super) const ALL_PROGRAMS: &[&str] = &["cairn-engine", "cairn", "cairn-csi", "cairn-operator"];

/// Seeds 1 to 320 decide a landing: the first 40 in the first stage. There is no time limit, so that every machine comes to the same
/// verdict. Fresh seeds are for `cargo xtask sim`.
const FIRST_SEEDS: &[&str] = &["--seeds", "40"];
const OTHER_SEEDS: &[&str] = &["--start", "41", "--seeds", "280", "--also", SEEDS_KEPT];
/// Later ones that failed once.
const SEEDS_KEPT: &str = "456,853,50215,3004089,7000054,8000967,9000463,11000427,47100196,47100390,272000108";

/// Tests that are marked `#[ignore]` because a landing cannot run them. Each says there what does.
pub(super) const IGNORED: [&str; 10] = [
    "arm64::an_encrypted_volume_survives_its_engines_and_uses_the_processor_s_instructions",
    "relay::a_ublk_device_is_served_under_memory_pressure",
    "relay::an_nbd_device_is_served_under_memory_pressure",
    "services::kms",
    "services::vault",
    "sleep::each_step_of_falling_asleep_survives_a_kill",
    "stores::azurite",
    "stores::minio",
    "stores::seaweedfs",
    "surface::print_the_list",
];

/// Jobs start in this order, so the longest come first; Kubernetes, which takes the whole machine, comes last.
#[rustfmt::skip]
pub(super) const CHECKS: &[Check] = &[
    check(First, Part::Format, "format", Command(commands::format)),
    check(First, Part::Tidy, "tidy", Command(commands::tidy)),
    suite(First, Part::Faults, "kill, stop, restart", "faults", 52),
    suite(First, Part::Encryption, "encrypted volumes", "encryption", 4),
    suite(First, Part::Snapshots, "snapshots", "snapshots", 15),
    check(First, Part::Unit, "unit and property tests", Unit(986)).needs(&[Need::Clients]),
    suite(First, Part::BadInput, "bad input", "bad_input", 31),
    suite(First, Part::Clients, "real NBD clients", "nbd_clients", 41),
    simulated(First, Part::Sim, "simulation, 40 seeds", Program(sim::PROGRAM, FIRST_SEEDS)),

    check(Rest, Part::Generated, "generated protocols", Command(commands::generated)).starts(&[PROTO]),
    check(Rest, Part::Clippy, "clippy", Command(commands::clippy)),
    check(Rest, Part::Unit, "documentation tests", Command(commands::doc_tests)),
    check(Rest, Part::Deny, "bans, licences, sources", Command(commands::deny)).needs(&[Need::Deny]),
    check(Rest, Part::Deny, "advisories", Command(commands::advisories)).needs(&[Need::Deny]),
    simulated(Rest, Part::Sim, "simulation, the other seeds", Simulator(OTHER_SEEDS)),
    simulated(Rest, Part::Sim, "simulation of aged, nearly full disks", Simulator(&["--aged", "--seeds", "40"])),
    simulated(Rest, Part::Sim, "simulation of reverts", Simulator(&["--reverts", "--seeds", "30"])),
    simulated(Rest, Part::Sim, "simulation of idle volumes", Simulator(&["--idle", "--seeds", "100"])),
    simulated(Rest, Part::Sim, "simulation of capped links and disks", Simulator(&["--capped", "--seeds", "27", "--also", "71089"])),
    simulated(Rest, Part::Unit, "tests of simulated clusters", Suite("cluster", 197)),
    simulated(Rest, Part::Unit, "seeds that found bugs", Suite("seeds", 4)),
    simulated(Rest, Part::Sim, "simulation of the control plane", Simulator(&["--control-plane", "--seeds", "100"])),
    simulated(Rest, Part::Mutants, "seeded faults are caught", Simulator(&["--mutants", "--known"])),
    simulated(Rest, Part::Mutants, "those of the control plane, too", Simulator(&["--mutants", "--known", "--control-plane"])),
    check(Rest, Part::Cost, "the budget of instructions", Program(BENCH, &["cost"]))
        .needs(&[Need::Valgrind]).determined_by(&["cairn-benches", "cairn-system-benches"]),
    suite(Rest, Part::Chaos, "every fault at random, three rounds", "chaos", 1).load(Slots(3)),
    suite(Rest, Part::Kernel, "volumes of pods, by the kernel's drivers", "kernel", 6)
        .load(Slots(3)).needs(&[Need::Clients, Need::VirtualMachines]).starts(WITH_DRIVER),
    suite(Rest, Part::Iscsi, "iSCSI initiators", "iscsi", 5)
        .load(Slots(2)).needs(&[Need::Clients, Need::VirtualMachines, Need::Initiators]),
    suite(Rest, Part::Nfs, "shared filesystems", "nfs", 3)
        .load(Slots(2)).needs(&[Need::Clients, Need::VirtualMachines, Need::Ganesha]).starts(WITH_DRIVER),
    suite(Rest, Part::Watch, "dashboard and alerts", "watch", 5)
        .needs(&[Need::Clients, Need::Browser, Need::Prometheus]).starts(ALL_PROGRAMS),
    suite(Rest, Part::Backups, "backups", "backups", 10).needs(&[Need::Clients, Need::S3]).starts(WITH_DRIVER),
    suite(Rest, Part::Csi, "volumes of pods", "csi", 23)
        .load(Slots(2)).needs(&[Need::Clients, Need::CsiSanity]).starts(WITH_DRIVER),
    suite(Rest, Part::Manual, "commands of the manual", "manual", 8),
    suite(Rest, Part::Released, "what was released", "released", 5).starts(ALL_PROGRAMS),
    check(Rest, Part::Package, "the Debian package", Program(RELEASE, &["package", "--try"])).needs(&[Need::Clients]).starts(ENGINES),
    check(Rest, Part::Package, "pushing to a registry", Suite("registry", 12)).needs(&[Need::Clients, Need::Registry]),
    check(Rest, Part::Kubernetes, "the chart", Suite("chart", 5)).needs(&[Need::Clients, Need::Kubernetes, Need::Prometheus]),
    check(Rest, Part::Kubernetes, "Cairn on a real Kubernetes cluster", Program(KUBE, &["kube", "test", "--short"]))
        .load(Machine).needs(&[Need::Clients, Need::Kubernetes, Need::Prometheus, Need::S3]).starts(ALL_PROGRAMS),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::super::workspace::Workspace;
    use super::*;

    #[test]
    fn every_test_program_is_run_by_exactly_one_check() {
        let workspace: Workspace = Workspace::read().unwrap();
        let mut named: Vec<&str> = CHECKS
            .iter()
            .filter_map(|check| {
                if let Suite(program, _) = check.work {
                    Some(program)
                } else {
                    None
                }
            })
            .collect();
        let mut left_out: Vec<&str> = Vec::new();
        for target in workspace.targets().filter(|target| !target.is_tested) {
            match target.kind.as_str() {
                "test" => left_out.push(&target.name),
                _ => assert!(
                    !fs::read_to_string(&target.source).unwrap().contains("cfg(test)"),
                    "nothing runs the tests of {}",
                    target.name
                ),
            }
        }
        named.sort_unstable();
        left_out.sort_unstable();
        assert_eq!(named, left_out);
        assert_eq!(CHECKS.iter().filter(|check| matches!(check.work, Unit(_))).count(), 1);
    }

    #[test]
    fn the_first_stage_needs_only_rust_and_debian_packages() {
        for check in CHECKS.iter().filter(|check| check.stage == First) {
            assert!(check.needs.iter().all(|need| *need == Need::Clients), "{}", check.name);
        }
    }

    #[test]
    fn a_check_in_a_network_namespace_has_the_tool_that_sets_it_up() {
        for check in CHECKS
            .iter()
            .filter(|check| check.load != Load::Background && !matches!(check.work, Command(_)))
        {
            assert!(check.needs.contains(&Need::Clients), "{}", check.name);
        }
    }

    #[test]
    fn checks_have_distinct_names() {
        assert_eq!(
            BTreeSet::from_iter(CHECKS.iter().map(|check| check.name)).len(),
            CHECKS.len()
        );
    }
}

//! What a check is. [`super::plan`] lists those of a landing, and [`super::long`] the long forms.

use cairn_support::steps::{Load, Report};
use clap::ValueEnum;

use super::needs::{Need, Variables};

pub(super) const ENGINES: &[&str] = &["cairn-engine", "cairn"];
pub(super) const WITH_DRIVER: &[&str] = &["cairn-engine", "cairn", "cairn-csi"];
pub(super) const ALL_PROGRAMS: &[&str] = &["cairn-engine", "cairn", "cairn-csi", "cairn-operator"];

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
    /// Engines and the command of the previous release beside today's, upgraded and rolled back
    Upgrade,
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
    /// Random sequences of commands on two clusters, against a model of volumes
    Lifecycle,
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
    /// `cargo xtask test --long`.
    Long,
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
    /// The programs that it starts.
    pub(super) programs: &'static [&'static str],
    /// Whether `cargo xtask check` runs it.
    pub(super) is_quick: bool,
    /// Arguments of the test harness that select some of a suite's tests.
    pub(super) filter: &'static [&'static str],
    pub(super) environment: &'static [(&'static str, &'static str)],
    /// The flag by which its program gets a seed that is derived from the commit and the date.
    pub(super) seed_flag: Option<&'static str>,
    /// The parts of the manual that its verdict depends on.
    pub(super) pages: &'static [&'static str],
}

pub(super) const fn check(stage: Stage, part: Part, name: &'static str, work: Work) -> Check {
    Check {
        name,
        part,
        stage,
        work,
        load: Load::Slots(1),
        needs: &[],
        programs: &[],
        is_quick: false,
        filter: &[],
        environment: &[],
        seed_flag: None,
        pages: &["docs", "README.md"],
    }
}

/// A suite of real engines.
pub(super) const fn suite(
    stage: Stage,
    part: Part,
    name: &'static str,
    program: &'static str,
    tests_min: u64,
) -> Check {
    check(stage, part, name, Work::Suite(program, tests_min))
        .needs(&[Need::Clients])
        .starts(ENGINES)
}

/// A check whose verdict depends on nothing but sources and compiler.
pub(super) const fn deterministic(stage: Stage, part: Part, name: &'static str, work: Work) -> Check {
    check(stage, part, name, work).load(Load::Background).reads(&[])
}

impl Check {
    pub(super) const fn load(self, load: Load) -> Self {
        Self { load, ..self }
    }

    pub(super) const fn needs(self, needs: &'static [Need]) -> Self {
        Self { needs, ..self }
    }

    pub(super) const fn starts(self, programs: &'static [&'static str]) -> Self {
        Self { programs, ..self }
    }

    pub(super) const fn quick(self) -> Self {
        Self { is_quick: true, ..self }
    }

    pub(super) const fn filter(self, filter: &'static [&'static str]) -> Self {
        Self { filter, ..self }
    }

    pub(super) const fn environment(self, environment: &'static [(&'static str, &'static str)]) -> Self {
        Self { environment, ..self }
    }

    pub(super) const fn fresh_seed(self, flag: &'static str) -> Self {
        Self {
            seed_flag: Some(flag),
            ..self
        }
    }

    pub(super) const fn reads(self, pages: &'static [&'static str]) -> Self {
        Self { pages, ..self }
    }

    pub(super) const fn is_command(&self) -> bool {
        matches!(self.work, Work::Command(_))
    }

    /// Whether it runs processes in real time.
    pub(super) fn is_real(&self) -> bool {
        !self.is_command() && self.load != Load::Background
    }
}

//! `cargo xtask test`: what must pass before a change lands, cheapest first.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use cairn_tests::Tool;
use cairn_tests::binaries::DIR_VARIABLE;
use clap::{Args, ValueEnum};

use crate::packages::{
    self, BUSYBOX, CURL, E2FSPROGS, FIO, GCC, IPROUTE, KMOD, LIBNBD, NFTABLES, OPENSSL, PYTHON_LIBNBD, QEMU,
    QEMU_SYSTEM, RSYNC, SOCAT, UTIL_LINUX, XFSPROGS, XZ,
};
use crate::steps::{self, Counts, Report, Steps};
use crate::{cost, kube, package, proto, root, sim, target_dir, tidy};

/// What `cargo xtask test` takes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo xtask test\n  cargo xtask test --only faults\n  \
    cargo xtask test --only format --only tidy")]
pub(crate) struct Options {
    /// Only these parts.
    #[arg(long, value_enum)]
    only: Vec<Part>,
}

/// The parts, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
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
    /// The Debian package, installed and removed
    Package,
    /// Engines killed, stopped and started again
    Faults,
    /// Encrypted volumes: disks and wires searched for plaintext, keys rotated
    Encryption,
    /// Snapshots of real volumes, and what is made of them
    Snapshots,
    /// Backups in a real S3 server, while everything is killed
    Backups,
    /// Volumes as pods get them, while engines and the CSI driver end and come back
    Csi,
    /// The same with the kernel's NBD client, in a virtual machine
    Kernel,
    /// Installed on a real Kubernetes cluster, used by pods, and its nodes cut off from power
    Kubernetes,
    /// Every fault at random, in three rounds, on engines in networks of their own
    Chaos,
    /// Hundreds of clusters in simulation, with every fault there is, from the same seeds on every machine
    Sim,
    /// The simulator's checks themselves, on cores with seeded faults
    Mutants,
}

/// The parts that run engines as processes: the suite of each, and what it is about.
const SUITES: [(Part, &str, &str); 10] = [
    (Part::Clients, "nbd_clients", "real NBD clients"),
    (Part::BadInput, "bad_input", "bad input"),
    (Part::Released, "released", "what was released"),
    (Part::Faults, "faults", "kill, stop, restart"),
    (Part::Encryption, "encryption", "encrypted volumes"),
    (Part::Snapshots, "snapshots", "snapshots"),
    (Part::Backups, "backups", "backups"),
    (Part::Csi, "csi", "volumes of pods"),
    (Part::Kernel, "kernel", "volumes of pods, by the kernel's NBD client"),
    (Part::Chaos, "chaos", "every fault at random, three rounds"),
];

/// The clusters that the real control plane runs in simulation.
const CONTROL_PLANE_SEEDS: [&str; 3] = ["--control-plane", "--seeds", "100"];

/// The seeds from 1 on that the simulation runs: four minutes' work for two processors. There is no limit of time, so that every machine
/// comes to the same verdict. Fresh seeds are for `cargo xtask sim`.
const SEEDS: &str = "320";
/// Later ones that failed once.
const SEEDS_KEPT: &str = "456,853,50215,3004089,7000054,8000967,9000463";

/// What to build of the workspace, so that everything is compiled once: a choice of packages, or of targets without their tests,
/// asks for other features of the libraries that they share, and cargo then builds those and all above them again.
pub(crate) const WHOLE: [&str; 3] = ["--workspace", "--bins", "--tests"];

const PACKAGES: &[packages::Package] = &[
    GCC,
    FIO,
    LIBNBD,
    QEMU,
    PYTHON_LIBNBD,
    E2FSPROGS,
    OPENSSL,
    IPROUTE,
    NFTABLES,
    UTIL_LINUX,
    XFSPROGS,
    QEMU_SYSTEM,
    BUSYBOX,
    KMOD,
    XZ,
    SOCAT,
    CURL,
    RSYNC,
];

/// Runs the parts asked for, or all.
pub(crate) fn run(options: &Options) -> Result<()> {
    packages::ensure(PACKAGES)?;
    let wanted = |part: Part| options.only.is_empty() || options.only.contains(&part);
    let mut ahead = Ahead::begin(wanted)?;
    let mut steps = Steps::default();
    if wanted(Part::Format) {
        steps.run("format", |counts| cargo(&["fmt", "--all", "--", "--check"], counts));
    }
    if wanted(Part::Tidy) {
        steps.run("tidy", |_| tidy::run(root()).map(Into::into));
    }
    if wanted(Part::Generated) {
        steps.run("generated protocols", |_| {
            proto::run(&proto::Options { check: true }).map(Into::into)
        });
    }
    if wanted(Part::Clippy) {
        steps.run("clippy", |counts| {
            cargo(
                &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"],
                counts,
            )?;
            // The suites, which `--all-targets` leaves out as `cargo test` does.
            cargo(
                &["clippy", "--workspace", "--test", "*", "--", "-D", "warnings"],
                counts,
            )
        });
    }
    if wanted(Part::Unit) {
        let args = ["test", "--workspace", "--no-fail-fast"];
        steps.run("unit and property tests", |counts| cargo(&args, counts));
    }
    if wanted(Part::Cost) {
        steps.run("the budget of instructions", |_| {
            cost::run(&cost::Options::default()).map(Into::into)
        });
    }
    if wanted(Part::Package) || SUITES.iter().any(|(part, ..)| wanted(*part)) {
        steps.run("build the engines", |counts| {
            cargo(&[&["build"][..], &WHOLE].concat(), counts)
        });
    }
    let simulations: Vec<Simulation> = Simulation::begin_all(wanted)?;
    for (_, name, what) in SUITES.iter().filter(|(part, ..)| wanted(*part)) {
        steps.run(what, |counts| suite(name, counts));
    }
    install(&mut steps, wanted);
    for simulation in simulations {
        steps.run(simulation.name, |counts| simulation.finish(counts));
    }
    if wanted(Part::Deny) {
        deny(&mut steps, &mut ahead);
    }
    steps.finish()
}

/// What later steps need from elsewhere, built meanwhile with the time that processors have left: most suites wait more than they compute.
/// A step that does not find it builds it, and says why it cannot.
struct Ahead(Vec<Child>);

impl Ahead {
    fn begin(wanted: impl Fn(Part) -> bool) -> Result<Self> {
        let mut commands = Vec::new();
        if wanted(Part::Kubernetes) {
            let mut command = idle();
            command.arg(std::env::current_exe()?);
            command.args(["kube", "build", "cluster", "sidecars"]);
            commands.push(command);
        }
        if wanted(Part::Deny) && !has_deny() {
            let mut command = idle();
            command.arg("cargo").args(INSTALL_DENY).envs(DENY_PROFILE);
            commands.push(command);
        }
        let begin = |mut command: Command| {
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            command.spawn().ok()
        };
        Ok(Self(commands.into_iter().filter_map(begin).collect()))
    }

    /// Waits for the rest: to build it beside that once more would take longer.
    fn finish(&mut self) {
        for child in &mut self.0 {
            // Whether it is there now is seen by who needs it.
            let _ = child.wait();
        }
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // It has ended, unless the steps that need it were never reached.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// A step in simulated time, which runs with what the suites leave of the processors: its verdict depends on no clock.
struct Simulation {
    name: &'static str,
    child: Child,
    log: PathBuf,
}

impl Simulation {
    /// Begins those that are wanted.
    fn begin_all(wanted: impl Fn(Part) -> bool) -> Result<Vec<Self>> {
        // As it is for the seeded faults, of which no core has one here: to build the simulator twice takes longer than all of them.
        let simulator = |args: &[&'static str]| [&sim::MUTANTS[..], args].concat();
        let tests = vec![
            "test",
            "--workspace",
            "--no-fail-fast",
            "--test",
            "cluster",
            "--test",
            "seeds",
        ];
        let all: [(Part, &'static str, Vec<&str>); 5] = [
            (Part::Unit, "tests of simulated clusters", tests),
            (
                Part::Sim,
                "simulation",
                simulator(&["--seeds", SEEDS, "--also", SEEDS_KEPT]),
            ),
            (
                Part::Sim,
                "simulation of the control plane",
                simulator(&CONTROL_PLANE_SEEDS),
            ),
            (
                Part::Mutants,
                "seeded faults are caught",
                simulator(&["--mutants", "--known"]),
            ),
            (
                Part::Mutants,
                "those of the control plane, too",
                simulator(&["--mutants", "--known", "--control-plane"]),
            ),
        ];
        all.iter()
            .filter(|(part, ..)| wanted(*part))
            .map(|(_, name, args)| Self::begin(name, args))
            .collect()
    }

    fn begin(name: &'static str, args: &[&str]) -> Result<Self> {
        let log: PathBuf = target_dir().join(format!("{}.log", name.replace(' ', "-")));
        let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command: Command = idle();
        for (variable, _) in cairn_tests::binaries::cargo().get_envs() {
            command.env_remove(variable);
        }
        command.arg("cargo").args(args).current_dir(root());
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Ok(Self {
            name,
            child: command.spawn().context("cannot run chrt")?,
            log,
        })
    }

    /// Waits for its end, and shows and counts what it printed.
    fn finish(mut self, counts: &mut Counts) -> Result<Report> {
        println!("it has run beside the suites, and writes to {}", self.log.display());
        let status = self.child.wait()?;
        steps::command(root(), "cat", &[&self.log.to_string_lossy()], counts)?;
        ensure!(status.success(), "it found something, or did not run: {status}");
        Ok(().into())
    }
}

/// A command that runs only when nothing else does.
fn idle() -> Command {
    let mut command = Command::new("chrt");
    command.args(["--idle", "0"]);
    command
}

/// What people install.
fn install(steps: &mut Steps, wanted: impl Fn(Part) -> bool) {
    if wanted(Part::Package) {
        steps.run("the Debian package", |_| package::test().map(Into::into));
    }
    if wanted(Part::Kubernetes) {
        steps.run("the chart", chart);
        steps.run("Cairn on a real Kubernetes cluster", |_| kube::test().map(Into::into));
    }
}

/// Writes the pages of the manual that are made of what programs say of themselves.
pub(crate) fn references() -> Result<()> {
    let mut counts = Counts::default();
    cargo(&[&["build"][..], &WHOLE].concat(), &mut counts)?;
    let args = ["test", "--workspace", "--test", "released", "--", "references"];
    let binaries = target_dir().join("debug");
    let variables: [(&str, &Path); 2] = [(DIR_VARIABLE, &binaries), ("CAIRN_UPDATE", Path::new("1"))];
    steps::command_with(root(), "cargo", &args, &variables, &mut counts)
}

fn cargo(args: &[&str], counts: &mut Counts) -> Result<Report> {
    steps::command(root(), "cargo", args, counts).map(Into::into)
}

/// The chart's tests, which need Helm.
fn chart(counts: &mut Counts) -> Result<Report> {
    let args = ["test", "--workspace", "--test", "chart"];
    let variables: [(&str, &Path); 2] = [
        ("CAIRN_HELM", &kube::helm()?),
        ("CAIRN_PROMTOOL", &packages::promtool()?),
    ];
    steps::command_with(root(), "cargo", &args, &variables, counts).map(Into::into)
}

/// One integration suite, with the engines that were just built. One test at a time: each has the machine to itself, so that
/// a stall is the fault it injected and not its neighbour.
fn suite(name: &str, counts: &mut Counts) -> Result<Report> {
    let args = [
        "test",
        "--workspace",
        "--test",
        name,
        "--no-fail-fast",
        "--",
        "--test-threads=1",
        // What a suite counted is worth seeing when it passes, too.
        "--nocapture",
    ];
    let binaries = target_dir().join("debug");
    let variables: [(&str, &Path); 1] = [(DIR_VARIABLE, &binaries)];
    steps::command_with(root(), "cargo", &args, &variables, counts).map(Into::into)
}

/// What cargo-deny checks without the network, and then the advisories, which need their database.
fn deny(steps: &mut Steps, ahead: &mut Ahead) {
    steps.run("install cargo-deny", |counts| {
        install_deny(ahead, counts).map(Into::into)
    });
    let args = [
        "deny",
        "--all-features",
        "check",
        "--hide-inclusion-graph",
        "bans",
        "licenses",
        "sources",
    ];
    steps.run("bans, licences, sources", |counts| cargo(&args, counts));
    steps.run("advisories", |_| advisories());
}

/// cargo-deny reads a few files once; optimising it would take far longer than it could ever save.
const DENY_PROFILE: [(&str, &str); 3] = [
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16"),
];
const INSTALL_DENY: [&str; 4] = ["install", "cargo-deny", "--locked", "--quiet"];

fn has_deny() -> bool {
    Tool::new("cargo").args(["deny", "--version"]).ok().is_ok()
}

fn install_deny(ahead: &mut Ahead, counts: &mut Counts) -> Result<()> {
    if has_deny() {
        return Ok(());
    }
    println!("installing: cargo-deny (built from source without optimisation: some minutes)");
    ahead.finish();
    if has_deny() {
        return Ok(());
    }
    let profile = DENY_PROFILE.map(|(key, value)| (key, Path::new(value)));
    steps::command_with(root(), "cargo", &INSTALL_DENY, &profile, counts).context("installing cargo-deny")
}

fn advisories() -> Result<Report> {
    let args = [
        "deny",
        "--all-features",
        "check",
        "--hide-inclusion-graph",
        "advisories",
    ];
    let ran = Tool::new("cargo").args(args).dir(root()).run()?;
    if ran.code == Some(0) {
        return Ok(().into());
    }
    if ran.text().contains("failed to fetch advisory database") {
        return Ok(Report::Skipped(
            "the advisory database cannot be reached from here".to_owned(),
        ));
    }
    println!("{}", ran.text().trim());
    bail!("an advisory without an exception in deny.toml")
}

//! `cargo xtask`: the one entry point for everything that a developer or a newcomer runs.
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the output of these commands is their purpose")]

mod crdgen;
mod demo;
mod faults;
mod fuzz;
mod sim;
mod test;
mod tools;

use std::process::ExitCode;

use cairn_support::root;
use cairn_support::steps::Contain;
use clap::{Parser, Subcommand};

use tools::Forwarded;

/// Everything that one does with Cairn's source: see it work, measure it, and check a change.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", disable_help_subcommand = true)]
#[command(after_help = "Examples:\n  \
    cargo xtask demo                 see three engines survive what you would not dare to do\n  \
    cargo xtask demo --keep          and leave the cluster up to play with\n  \
    cargo xtask bench                fio on the raw disk and on Cairn, in turn\n  \
    cargo xtask faults --minutes 20  kill, stop, cut off and corrupt real engines for as long\n  \
    cargo xtask check                lints, generated files, and the unit tests of changed crates\n  \
    cargo xtask test                 unit tests, real engines and clients, kills, the simulator\n  \
    cargo xtask test --all           all that must pass before a change lands\n\n\
    Debian packages that a command needs are installed by it, and named as they are.")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check a change quickly: format, tidy, Clippy, generated files, and the unit tests of changed crates.
    Check,
    /// Run the tests: the first stage, or with --rest or --all everything that a change must pass.
    Test(test::Options),
    /// Install and build all that `.ci/run` will need, and run no test.
    Prepare(test::PrepareOptions),
    /// Run three engines, drive them with other people's NBD clients, and kill them.
    Demo(demo::Options),
    /// Measure the raw disk and Cairn with fio, in turn, in one run.
    Bench(Forwarded),
    /// Count the instructions of the core's operations, and hold them against their budget.
    Cost(Forwarded),
    /// Measure what many engines and many idle volumes cost.
    Herd(Forwarded),
    /// Put clusters of real processes through faults for a while, under a load that is checked.
    Faults(faults::Options),
    /// Run random sequences of commands on two real clusters, and check them against a model.
    Lifecycle(Forwarded),
    /// Run whole clusters in simulation, from seeds, with every fault there is.
    Sim(Forwarded),
    /// Run a real Kubernetes cluster on this machine.
    Kube(Forwarded),
    /// Write Cairn's container image.
    Image(Forwarded),
    /// Write a Debian package of the engine and the command.
    Package(Forwarded),
    /// Write all that a release consists of into one folder, and push it to a registry.
    Release(Forwarded),
    /// Write the pages of the manual that list commands, metrics and settings.
    References,
    /// Write the definitions of the custom resources from the types of the operator.
    Crdgen,
    /// Check the rules of style that no compiler checks.
    Tidy,
    /// Generate the Rust of the protobuf definitions.
    Proto(Forwarded),
    /// Fuzz each decoder of the bytes on disk and on the wire.
    Fuzz(fuzz::Options),
    /// Run one job of `cargo xtask test`.
    #[command(hide = true)]
    Contain(Contain),
}

fn main() -> ExitCode {
    cairn_support::exit_code(match Arguments::parse().command {
        Command::Check => test::check(),
        Command::Test(options) => test::run(&options),
        Command::Prepare(options) => test::prepare(&options),
        Command::Contain(job) => job.run(),
        Command::Demo(options) => demo::run(&options),
        Command::Faults(options) => faults::run(&options),
        Command::Sim(forwarded) => sim::run(&forwarded.rest),
        Command::Bench(_) | Command::Cost(_) | Command::Herd(_) => tools::forward(tools::BENCH),
        Command::Lifecycle(_) => tools::forward(tools::LIFECYCLE),
        Command::Kube(_) => tools::forward(tools::KUBE),
        Command::Image(_) | Command::Package(_) | Command::Release(_) => tools::forward(tools::RELEASE),
        Command::References => test::references(),
        Command::Crdgen => crdgen::run(root()),
        Command::Tidy => tools::forward(tools::TIDY),
        Command::Proto(_) => tools::forward(tools::PROTO),
        Command::Fuzz(options) => fuzz::run(&options),
    })
}

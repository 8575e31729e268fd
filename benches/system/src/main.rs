//! `cargo xtask bench`, `herd` and `cost`: benchmarks of real engines, and the instruction budget.
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the output of these commands is their purpose")]

mod bench;
mod callgrind;
mod cost;
mod herd;

use std::process::ExitCode;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", disable_help_subcommand = true)]
enum Command {
    /// Measure the raw disk and Cairn with fio, in turn, in one run.
    Bench(bench::Options),
    /// Count the instructions of the core's operations, and hold them against their budget.
    Cost(cost::Options),
    /// Measure what many engines and many idle volumes cost.
    Herd(herd::Options),
}

fn main() -> ExitCode {
    cairn_support::exit_code(match Command::parse() {
        Command::Bench(options) => bench::run(&options),
        Command::Cost(options) => cost::run(&options),
        Command::Herd(options) => herd::run(&options),
    })
}

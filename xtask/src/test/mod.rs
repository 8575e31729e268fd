//! `cargo xtask check`, `cargo xtask test` and `cargo xtask prepare`: what must pass before a change lands.
//!
//! [`plan`] lists the checks, and [`runner`] runs them.

mod build;
mod check;
mod commands;
mod commit;
mod jobs;
mod long;
mod needs;
mod passed;
mod plan;
mod runner;
mod stress;
mod workspace;

use std::num::NonZero;
use std::process::{Command, ExitStatus};

use anyhow::{Result, ensure};
use cairn_support::{cargo, root};
use cairn_tests::binaries::{DIR_VARIABLE, outside_cargo};
use clap::Args;

use check::{ALL_PROGRAMS, Check, Part, Stage};
use plan::CHECKS;
use runner::{Runner, Skip};

/// What `cargo xtask test` takes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    cargo xtask test                 unit tests, real engines and clients, kills, 30 simulated seeds\n  \
    cargo xtask test --rest          all else that a change must pass; needs Go\n  \
    cargo xtask test --only faults\n  \
    cargo xtask test --long          the long forms; it takes hours, and resumes where it stopped\n  \
    cargo xtask test --long --list   the commit at which each last passed")]
pub(crate) struct Options {
    /// Instead of the first stage, the second: Clippy, all seeds, CSI, backups, virtual machines, Kubernetes.
    #[arg(long, conflicts_with = "all")]
    rest: bool,
    /// Both stages. The steps of `cargo xtask check` come first, and the run ends if one of them fails.
    #[arg(long)]
    all: bool,
    /// Instead of the stages, the long forms that have not passed at this commit: all, or the named ones.
    #[arg(long, value_name = "FORM", num_args = 0.., value_parser = long::names(), conflicts_with_all = ["rest", "all", "stress", "jobs"])]
    long: Option<Vec<String>>,
    /// With --long: only list the forms, and the commit at which each last passed on this machine.
    #[arg(long, requires = "long")]
    list: bool,
    /// With --long: fail if a form skips anything for a missing prerequisite.
    #[arg(long, requires = "long")]
    strict: bool,
    /// Run the chosen suites of real processes three times, or so often, beside a CPU hog.
    #[arg(long, value_name = "ROUNDS", num_args = 0..=1, default_missing_value = "3")]
    stress: Option<NonZero<u32>>,
    /// Only these parts, in whichever stage they are; with --rest, what the second stage has of them.
    #[arg(long, value_enum)]
    only: Vec<Part>,
    /// Also run the steps that have passed on this machine with the same inputs.
    #[arg(long)]
    rerun: bool,
    /// How many tests of real engines run at once. [default: two for each CPU, at most 8]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
}

/// What `cargo xtask prepare` takes.
#[derive(Debug, Args)]
pub(crate) struct PrepareOptions {
    /// Build in this checkout, for `cargo xtask test --all`, instead of in the one that `.ci/run` keeps.
    #[arg(long)]
    here: bool,
}

impl Options {
    fn wants(&self, check: &Check) -> bool {
        let is_in_stage: bool = match check.stage {
            Stage::First => !self.rest,
            Stage::Rest => self.rest || self.all || !self.only.is_empty(),
            Stage::Long => self
                .long
                .as_ref()
                .is_some_and(|names| names.is_empty() || names.iter().any(|name| name == check.name)),
        };
        is_in_stage && (self.only.is_empty() || self.only.contains(&check.part))
    }
}

/// Runs the checks asked for.
pub(crate) fn run(options: &Options) -> Result<()> {
    let listed: &[Check] = if options.long.is_some() { long::FORMS } else { CHECKS };
    let wanted: Vec<&Check> = listed.iter().filter(|check| options.wants(check)).collect();
    ensure!(
        !wanted.is_empty(),
        "no step has one of these parts: leave out --rest or --long"
    );
    for name in options.long.iter().flatten() {
        ensure!(
            wanted.iter().any(|form| form.name == name),
            "--only excludes the form {name}: leave out one of the two"
        );
    }
    if options.list {
        return long::list(&wanted);
    }
    let skip: Skip = if options.rerun || options.stress.is_some() {
        Skip::Nothing
    } else {
        Skip::UnchangedChecks
    };
    let mut runner: Runner = Runner::new(skip, options.jobs)?;
    if options.long.is_some() {
        long::run(&mut runner, &wanted, options)?;
    } else if let Some(rounds) = options.stress {
        stress::run(&mut runner, &wanted, rounds)?;
    } else if !options.all {
        runner.run(&wanted)?;
    } else if run_quick(&mut runner, &wanted)? {
        for stage in [Stage::First, Stage::Rest] {
            runner.run(&select(&wanted, |check| !check.is_quick && check.stage == stage))?;
        }
    }
    runner.steps.finish()
}

/// `cargo xtask check`.
pub(crate) fn check() -> Result<()> {
    let mut runner: Runner = Runner::new(Skip::UnchangedCrates, None)?;
    run_quick(&mut runner, &Vec::from_iter(CHECKS))?;
    runner.steps.finish()
}

/// Runs the quick checks among these, and returns whether all have passed. No test is built while a lint fails.
fn run_quick(runner: &mut Runner, checks: &[&Check]) -> Result<bool> {
    for is_command in [true, false] {
        runner.run(&select(checks, |check| {
            check.is_quick && check.is_command() == is_command
        }))?;
        if runner.steps.ended().iter().any(|step| step.result.is_err()) {
            println!("\nthe run ends here, because a step has failed");
            return Ok(false);
        }
    }
    Ok(true)
}

fn select<'a>(checks: &[&'a Check], is_wanted: impl Fn(&Check) -> bool) -> Vec<&'a Check> {
    checks.iter().copied().filter(|check| is_wanted(check)).collect()
}

/// Installs and builds all that both stages need, and runs no test.
pub(crate) fn prepare(options: &PrepareOptions) -> Result<()> {
    if !options.here {
        let mut script: Command = outside_cargo("bash");
        let status: ExitStatus = script.arg(root().join(".ci/run")).arg("--prepare").status()?;
        ensure!(status.success(), "not everything could be prepared");
        return Ok(());
    }
    let mut runner: Runner = Runner::new(Skip::Nothing, None)?;
    let checks: Vec<&Check> = CHECKS.iter().collect();
    runner.prepare(&checks);
    // These download or compile when they first run, and take seconds after that.
    runner.run(&select(&checks, |check| {
        matches!(check.part, Part::Clippy | Part::Deny)
    }))?;
    runner.steps.finish()
}

/// Writes the pages of the manual that are made of what programs say of themselves.
pub(crate) fn references() -> Result<()> {
    let mut command: Command = cargo::command();
    command.args(["test", "--workspace", "--test", "released", "--", "references"]);
    command
        .env(DIR_VARIABLE, cargo::build(ALL_PROGRAMS)?)
        .env("CAIRN_UPDATE", "1");
    cargo::run("write the references", &mut command)
}

#[cfg(test)]
mod tests {
    use clap::{Parser, ValueEnum as _};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn chosen(args: &[&str]) -> Vec<&'static str> {
        let options: Options = Line::parse_from([&["test"], args].concat()).options;
        CHECKS
            .iter()
            .filter(|check| options.wants(check))
            .map(|check| check.name)
            .collect()
    }

    #[test]
    fn every_check_is_in_exactly_one_stage() {
        let (first, rest): (Vec<&str>, Vec<&str>) = (chosen(&[]), chosen(&["--rest"]));
        for check in CHECKS {
            assert_ne!(
                first.contains(&check.name),
                rest.contains(&check.name),
                "{}",
                check.name
            );
        }
        assert_eq!(chosen(&["--all"]).len(), CHECKS.len());
    }

    #[test]
    fn a_named_form_is_not_dropped_silently() {
        let line: Line = Line::parse_from("test --long sim sleep --only sim --list".split(' '));
        assert!(run(&line.options).unwrap_err().to_string().contains("sleep"));
    }

    #[test]
    fn every_part_can_be_run_alone() {
        for part in Part::value_variants() {
            let name: String = part.to_possible_value().unwrap().get_name().to_owned();
            assert!(!chosen(&["--only", &name]).is_empty(), "{name}");
        }
        assert_eq!(chosen(&["--only", "tidy", "--only", "clippy"]), ["tidy", "clippy"]);
        assert_eq!(
            chosen(&["--only", "sim"]).len(),
            chosen(&["--only", "sim", "--rest"]).len() + 1
        );
    }
}

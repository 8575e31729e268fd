//! The processes that a check consists of.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::steps::{Batch, Job, Load, Output};
use cairn_support::{root, target_dir};
use cairn_tests::Tool;
use cairn_tests::binaries::DIR_VARIABLE;

use super::build::{Programs, TestProgram};
use super::check::{Check, Stage, Work};
use super::commit::Commit;
use super::needs::{Variable, Variables};
use super::plan::IGNORED;
use crate::sim;

/// Packages without I/O, threads or clocks. Their unit tests run in the background.
const PURE: [&str; 8] = [
    "cairn-backup-core",
    "cairn-benches",
    "cairn-catalogue",
    "cairn-core",
    "cairn-crypto",
    "cairn-format",
    "cairn-history",
    "cairn-sim",
];

/// Fails if the check has fewer tests than the plan says, or one that is ignored without being listed there. Unit tests
/// of the packages in `unchanged` are left out.
pub(super) fn of(
    check: &Check,
    programs: &Programs,
    variables: &Variables,
    unchanged: &BTreeSet<&str>,
) -> Result<Batch> {
    let built: PathBuf = target_dir().join("debug");
    let own: Vec<Variable> = check
        .environment
        .iter()
        .map(|(name, value)| (*name, value.into()))
        .collect();
    let template: Job = Job {
        name: check.name.to_owned(),
        command: Vec::new(),
        dir: root().to_owned(),
        variables: [variables, &own, &[(DIR_VARIABLE, built.clone())]].concat(),
        load: check.load,
        output: if matches!(check.load, Load::Machine | Load::Long) {
            Output::Live
        } else {
            Output::AtEnd
        },
        tests: None,
    };
    let seed: Option<String> = match check.seed_flag {
        Some(flag) => Some(format!("{flag}={}", Commit::current()?.first_seed()?)),
        None => None,
    };
    if let Some(seed) = &seed {
        println!("{} runs with {seed}", check.name);
    }
    let plain = |program: &Path, args: &[&str]| {
        vec![Job {
            command: command(program, &[args, seed.as_deref().as_slice()].concat()),
            ..template.clone()
        }]
    };
    let (jobs, tests_min): (Vec<Job>, u64) = match check.work {
        Work::Command(_) => (Vec::new(), 0),
        Work::Program(name, args) => (plain(&built.join(name), args), 0),
        Work::Simulator(args) => (plain(&sim::optimised(), args), 0),
        Work::Unit(tests_min) => (
            unit(programs, &template, unchanged)?,
            if unchanged.is_empty() { tests_min } else { 0 },
        ),
        Work::Suite(name, tests_min) => {
            let is_it = |program: &&TestProgram| program.target.kind == "test" && program.target.name == name;
            let program: &TestProgram = programs
                .iter()
                .find(is_it)
                .with_context(|| format!("cargo built no {name}"))?;
            (suite(check, program, &template)?, tests_min)
        }
    };
    let tests: u64 = jobs.iter().filter_map(|job| job.tests).sum();
    ensure!(
        tests >= tests_min,
        "it has {tests} tests, and had {tests_min}: if some were merged or moved, change the number in xtask/src/test/plan.rs"
    );
    Ok(Batch {
        name: check.name.to_owned(),
        jobs,
    })
}

fn unit(programs: &Programs, template: &Job, unchanged: &BTreeSet<&str>) -> Result<Vec<Job>> {
    let mut jobs: Vec<Job> = Vec::new();
    for program in programs
        .iter()
        .filter(|program| program.target.is_tested && !unchanged.contains(program.package.as_str()))
    {
        let mut job: Job = whole(program, template)?;
        if PURE.contains(&program.package.as_str()) {
            job.load = Load::Background;
        }
        jobs.push(job);
    }
    jobs.sort_by_key(|job| std::cmp::Reverse(job.tests));
    Ok(jobs)
}

fn suite(check: &Check, program: &TestProgram, template: &Job) -> Result<Vec<Job>> {
    if template.load == Load::Background {
        return Ok(vec![whole(program, template)?]);
    }
    let one = |test: String| Job {
        name: format!("{} {test}", program.target.name),
        // What a test counted is worth seeing when it passes, too.
        command: command(&program.path, &["--exact", &test, "--include-ignored", "--nocapture"]),
        dir: program.dir.clone(),
        tests: Some(1),
        ..template.clone()
    };
    let tests: Vec<String> = match check.stage {
        Stage::Long => list(&program.path, check.filter)?,
        Stage::First | Stage::Rest => not_ignored(&program.path, check.filter)?,
    };
    Ok(tests.into_iter().map(one).collect())
}

/// All tests of a program in one process.
fn whole(program: &TestProgram, template: &Job) -> Result<Job> {
    Ok(Job {
        name: format!("{} {} {}", program.package, program.target.kind, program.target.name),
        command: command(&program.path, &[]),
        dir: program.dir.clone(),
        output: Output::Hidden,
        tests: Some(not_ignored(&program.path, &[])?.len() as u64),
        ..template.clone()
    })
}

fn command(program: &Path, args: &[&str]) -> Vec<OsString> {
    [program.into()]
        .into_iter()
        .chain(args.iter().map(Into::into))
        .collect()
}

fn list(program: &Path, filter: &[&str]) -> Result<Vec<String>> {
    let listing: String = Tool::new(program)
        .args(["--list", "--format=terse"])
        .args(filter)
        .ok()?
        .stdout;
    Ok(listing
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
        .map(str::to_owned)
        .collect())
}

fn not_ignored(program: &Path, filter: &[&str]) -> Result<Vec<String>> {
    runnable(list(program, filter)?, &list(program, &["--ignored"])?)
}

fn runnable(all: Vec<String>, ignored: &[String]) -> Result<Vec<String>> {
    for name in ignored {
        ensure!(
            IGNORED.contains(&name.as_str()),
            "{name} is marked #[ignore], so no stage runs it"
        );
    }
    Ok(all.into_iter().filter(|name| !ignored.contains(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::super::plan::CHECKS;
    use super::*;

    #[test]
    fn a_test_cannot_be_switched_off_unnoticed() {
        let all: [String; 2] = ["a::b", IGNORED[0]].map(str::to_owned);
        assert_eq!(runnable(all.to_vec(), &all[1..]).unwrap(), ["a::b"]);
        assert!(runnable(all.to_vec(), &all).is_err());
    }

    #[test]
    fn a_check_that_has_lost_tests_fails() {
        let unit: &Check = CHECKS.iter().find(|check| matches!(check.work, Work::Unit(_))).unwrap();
        assert!(
            of(unit, &Vec::new(), &[], &BTreeSet::new())
                .unwrap_err()
                .to_string()
                .starts_with("it has 0 tests")
        );
    }
}

//! Builds what the chosen checks run, and finds the test programs among cargo's artifacts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_support::steps::Steps;
use cairn_support::{cargo, product};
use serde::Deserialize;

use super::check::{Check, Part, Work};
use super::workspace::{Target, Workspace, ask_cargo};
use crate::sim;

/// A program with a test harness.
#[derive(Debug)]
pub(super) struct TestProgram {
    pub(super) package: String,
    /// Where cargo would run it.
    pub(super) dir: PathBuf,
    pub(super) target: Target,
    pub(super) path: PathBuf,
}

pub(super) type Programs = Vec<TestProgram>;

/// A line of `--message-format=json` that reports something built.
#[derive(Deserialize)]
struct Artifact {
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// `None` if there is nothing to run, or if a build failed: its tests would judge an old program.
pub(super) fn run(steps: &mut Steps, checks: &[&Check], workspace: &Workspace) -> Option<Programs> {
    let calls: Vec<Vec<&str>> = calls(checks);
    let mut programs: Programs = Vec::new();
    let mut is_built: bool = calls.is_empty()
        || steps.run("build programs and tests", || {
            for args in &calls {
                cargo::run("cargo build", cargo::command().args(args))?;
                programs.extend(test_programs(args, workspace)?);
            }
            Ok(())
        });
    if checks.iter().any(|check| matches!(check.work, Work::Simulator(_))) {
        is_built &= steps.run("build the optimised simulator", sim::build);
    }
    if checks.iter().any(|check| check.part == Part::Cost) {
        is_built &= steps.run("build the core for release", || product::build_cost().map(drop));
    }
    (is_built && checks.iter().any(|check| !check.is_command())).then_some(programs)
}

/// Cargo's arguments. `--tests` overrides `--test NAME`, so both together take two calls.
fn calls(checks: &[&Check]) -> Vec<Vec<&'static str>> {
    // The program whose instructions are counted has a release build of its own.
    let mut programs: BTreeSet<&str> = checks
        .iter()
        .filter(|check| check.part != Part::Cost)
        .flat_map(|check| check.programs)
        .copied()
        .collect();
    let (mut suites, mut has_unit): (Vec<&str>, bool) = (Vec::new(), false);
    for check in checks {
        match check.work {
            Work::Unit(_) => has_unit = true,
            Work::Suite(name, _) => suites.extend(["--test", name]),
            Work::Program(name, _) => drop(programs.insert(name)),
            Work::Command(_) | Work::Simulator(_) => {}
        }
    }
    let mut calls: Vec<Vec<&str>> = Vec::new();
    if !(programs.is_empty() && suites.is_empty()) {
        calls.push([cargo::development_args(&Vec::from_iter(programs)), suites].concat());
    }
    if has_unit {
        calls.push([cargo::development_args(&[]), vec!["--tests"]].concat());
    }
    calls
}

/// Repeats a call that has just built everything, to learn the paths.
fn test_programs(args: &[&str], workspace: &Workspace) -> Result<Programs> {
    let messages: String = ask_cargo(&[args, &["--message-format=json"]].concat())?;
    let artifacts = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    artifacts
        .filter(|artifact| artifact.profile.test)
        .map(|artifact| {
            let (package, dir): (&str, &Path) = workspace.owner(&artifact.target.source)?;
            Ok(TestProgram {
                package: package.to_owned(),
                dir: dir.to_owned(),
                target: artifact.target,
                path: artifact.executable,
            })
        })
        .collect()
}

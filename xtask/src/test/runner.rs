//! Runs a list of checks.
//!
//! It installs what they need, runs those that cargo itself performs, builds the rest, and only then starts any test: no compiler
//! competes with a test that runs in real time.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::path::Path;

use anyhow::Result;
use cairn_support::steps::{Batch, Report, Scheduler, Step, Steps};
use cairn_support::target_dir;

use super::build::{self, Programs};
use super::check::{Check, Work};
use super::jobs;
use super::needs::Provided;
use super::passed::Inputs;
use super::workspace::Workspace;

const PASSED_BEFORE: &str =
    "nothing that it depends on has changed since it passed on this machine; `cargo xtask test --rerun` runs it";
const NO_CRATE_CHANGED: &str = "no crate has changed since its tests passed on this machine";

/// What is skipped because it has passed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Skip {
    Nothing,
    UnchangedChecks,
    /// Also the unit tests of each crate whose own files are unchanged.
    UnchangedCrates,
}

#[derive(Debug)]
pub(super) struct Runner {
    pub(super) steps: Steps,
    workspace: Workspace,
    provided: Provided,
    skip: Skip,
    slots: Option<NonZero<usize>>,
}

/// A check that has to run, with its inputs as they were before the build.
type Due<'a> = (&'a Check, Named);
/// Inputs by the name of the check or, for unit tests, of each package.
type Named = BTreeMap<String, Option<Inputs>>;

impl Runner {
    pub(super) fn new(skip: Skip, slots: Option<NonZero<usize>>) -> Result<Self> {
        Ok(Self {
            steps: Steps::default(),
            workspace: Workspace::read()?,
            provided: Provided::default(),
            skip,
            slots,
        })
    }

    /// Installs and builds what the checks need.
    pub(super) fn prepare(&mut self, checks: &[&Check]) {
        self.provided.extend(&mut self.steps, checks);
        build::run(&mut self.steps, checks, &self.workspace);
    }

    /// A check that fails is recorded in [`Self::steps`], and does not stop the others.
    pub(super) fn run(&mut self, checks: &[&Check]) -> Result<()> {
        self.provided.extend(&mut self.steps, checks);
        let mut due: Vec<Due<'_>> = Vec::new();
        for check in checks {
            let inputs: Named = inputs_of(&self.workspace, check);
            let passed: Option<u64> = inputs.values().map(|inputs| self.skipped(check, inputs.as_ref())).sum();
            match (check.work, passed, self.provided.lacking(check)) {
                (_, _, Some(reason)) => self.steps.skip(check.name, &reason, 0),
                (Work::Command(work), ..) => {
                    self.steps.run(check.name, || work(&self.provided.variables(check)?));
                }
                (Work::Unit(_), Some(_), _) => self.steps.skip(check.name, NO_CRATE_CHANGED, 0),
                (_, Some(tests), _) => self.steps.skip(check.name, PASSED_BEFORE, tests),
                (_, None, _) => due.push((check, inputs)),
            }
        }
        let checks: Vec<&Check> = due.iter().map(|(check, _)| *check).collect();
        match build::run(&mut self.steps, &checks, &self.workspace) {
            Some(programs) => self.run_jobs(due, &programs),
            None => Ok(()),
        }
    }

    /// The number of tests that need not run with these inputs, if they need not.
    fn skipped(&self, check: &Check, inputs: Option<&Inputs>) -> Option<u64> {
        match (self.skip, check.work) {
            (Skip::Nothing, _) | (Skip::UnchangedChecks, Work::Unit(_)) => None,
            _ => inputs?.passed_before(),
        }
    }

    fn run_jobs(&mut self, due: Vec<Due<'_>>, programs: &Programs) -> Result<()> {
        let (mut batches, mut started): (Vec<Batch>, Vec<Due<'_>>) = Default::default();
        for (check, inputs) in due {
            let unchanged = inputs
                .iter()
                .filter(|(_, inputs)| self.skipped(check, inputs.as_ref()).is_some());
            let unchanged: BTreeSet<&str> = unchanged.map(|(name, _)| name.as_str()).collect();
            match self
                .provided
                .variables(check)
                .and_then(|variables| jobs::of(check, programs, &variables, &unchanged))
            {
                Ok(batch) => {
                    batches.push(batch);
                    started.push((check, inputs));
                }
                Err(error) => drop(self.steps.run(check.name, || Err::<Report, _>(error))),
            }
        }
        println!();
        let scheduler: Scheduler = Scheduler::new(target_dir().join("test-logs"), self.slots);
        let mut noted: Vec<Result<()>> = Vec::new();
        // At once, so that a run which is cut off keeps what it has passed.
        let note = |index: usize, step: &Step| noted.push(remember(&self.workspace, programs, &started[index], step));
        self.steps.run_side_by_side(&scheduler, &batches, note);
        noted.into_iter().collect()
    }
}

fn inputs_of(workspace: &Workspace, check: &Check) -> Named {
    match check.work {
        Work::Unit(_) => workspace
            .tested()
            .map(|(name, dir)| (name.to_owned(), Inputs::of_package(name, dir)))
            .collect(),
        _ => Named::from([(check.name.to_owned(), Inputs::of(check, workspace))]),
    }
}

/// Records a check's pass, or forgets an earlier one.
fn remember(workspace: &Workspace, programs: &Programs, (check, inputs): &Due<'_>, step: &Step) -> Result<()> {
    // If a source was edited meanwhile, it is not known which of the two versions has passed.
    let is_unchanged: bool = inputs_of(workspace, check) == *inputs;
    for (name, inputs) in inputs {
        let Some(inputs) = inputs else { continue };
        let package: Option<&Path> = programs
            .iter()
            .find(|program| program.package == *name)
            .map(|program| &*program.dir);
        if !has_passed(step, package.filter(|_| matches!(check.work, Work::Unit(_)))) {
            inputs.forget()?;
        } else if is_unchanged {
            inputs.record(step.counts.passed)?;
        }
    }
    Ok(())
}

/// Whether a step has passed without skipping a test: all of it, or the jobs of the package in this folder.
fn has_passed(step: &Step, package: Option<&Path>) -> bool {
    match package {
        Some(dir) if !step.incomplete.is_empty() => step.incomplete.iter().all(|job| job.dir != dir),
        _ => step.is_complete(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_support::steps::{Counts, Job, Load, Output};

    use super::*;

    #[test]
    fn a_failure_counts_against_its_check_and_its_own_package_only() {
        let job: Job = Job {
            name: String::new(),
            command: Vec::new(),
            dir: "cli".into(),
            variables: Vec::new(),
            load: Load::Background,
            output: Output::Hidden,
            tests: None,
        };
        let mut step: Step = Step {
            name: String::new(),
            elapsed: Duration::ZERO,
            cpu: Duration::ZERO,
            counts: Counts::default(),
            incomplete: vec![job],
            result: Err(anyhow::anyhow!("a test has failed")),
        };
        let verdicts =
            |step: &Step| [None, Some("cli"), Some("operator")].map(|dir| has_passed(step, dir.map(Path::new)));
        assert_eq!(verdicts(&step), [false, false, true]);
        step.incomplete.clear();
        assert_eq!(verdicts(&step), [false; 3], "no job is to blame");
    }
}

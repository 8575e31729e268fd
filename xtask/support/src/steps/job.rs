//! One process of a step, and the verdict on what it printed.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::Counts;

/// What a job needs of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// It only computes, and no clock affects its verdict. It gets the CPU time that all others leave.
    Background,
    /// It runs real processes in real time, and counts as this many ordinary tests.
    Slots(usize),
    /// An ordinary test that may take hours, and has the machine to itself.
    Long,
    /// No other job runs beside it, except in the background. It makes its own namespaces, and keeps the machine's network. Its CPU time
    /// is the machine's, because the kernel does not account for the processes that end with a PID namespace.
    Machine,
}

/// What is shown of a job that passes. Of one that fails, everything is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// Only that it passed.
    Hidden,
    /// What it printed, when it has ended.
    AtEnd,
    /// Each line as it is printed.
    Live,
}

/// A process to be run.
#[derive(Debug, Clone)]
pub struct Job {
    /// As it is shown; unique within a run.
    pub name: String,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// Its working directory.
    pub dir: PathBuf,
    /// Added to its environment.
    pub variables: Vec<(&'static str, PathBuf)>,
    /// What it needs of the machine.
    pub load: Load,
    /// What is shown of it.
    pub output: Output,
    /// How many tests it must report as passed, if it is a test program.
    pub tests: Option<u64>,
}

impl Job {
    /// The tests that its output reports, and whether it passed. Exit status 0 is not enough: a test program whose filter matches
    /// nothing has that too.
    pub(super) fn judge(&self, has_succeeded: bool, output: &str) -> (Counts, Result<()>) {
        // A test may run a test program, whose result then comes before the job's own.
        let counts: Counts = output.lines().rev().find_map(parse_result).unwrap_or_default();
        let verdict = || -> Result<()> {
            ensure!(has_succeeded, "{} failed", self.name);
            let wanted: u64 = self.tests.unwrap_or(counts.passed);
            ensure!(
                counts.passed == wanted,
                "{} ran {} of its {wanted} tests",
                self.name,
                counts.passed
            );
            Ok(())
        };
        let skipped: u64 = cairn_skip::skipped(output).count() as u64;
        (
            Counts {
                passed: counts.passed.saturating_sub(skipped),
                skipped,
                ..counts
            },
            verdict(),
        )
    }
}

/// Whether a line is one that the test harness prints around any test.
pub(super) fn is_boilerplate(line: &str) -> bool {
    let is_verdict: bool = line == "ok" || (line.starts_with("test ") && line.ends_with(" ... ok"));
    let is_count: bool = line.starts_with("running ") && line.trim_end_matches('s').ends_with(" test");
    line.trim().is_empty() || is_verdict || is_count || parse_result(line).is_some()
}

/// The counts of a line such as `test result: ok. 12 passed; 0 failed; 1 ignored; ...`.
fn parse_result(line: &str) -> Option<Counts> {
    let (_, rest): (&str, &str) = line.split_once("test result: ")?;
    let number = |unit: &str| -> Option<u64> {
        let part: &str = rest.split(';').find_map(|part| part.strip_suffix(unit))?;
        part.split_whitespace().next_back()?.parse().ok()
    };
    Some(Counts {
        passed: number("passed")?,
        failed: number("failed")?,
        skipped: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_what_cargo_prints() {
        let line: &str =
            "test result: FAILED. 12 passed; 3 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s";
        assert_eq!(
            parse_result(line),
            Some(Counts {
                passed: 12,
                failed: 3,
                skipped: 0
            })
        );
        assert_eq!(parse_result("running 3 tests"), None);
    }

    #[test]
    fn what_a_test_prints_is_no_boilerplate() {
        assert!(
            ["", "running 1 test", "running 12 tests", "test a::b ... ok", "ok"]
                .into_iter()
                .all(is_boilerplate)
        );
        assert!(
            !["test a::b ... 12 stalls", "running low"]
                .into_iter()
                .any(is_boilerplate)
        );
    }
}

//! A run of steps: each is announced, timed, and listed again in a summary with the tests that it counted.
//!
//! A step either runs alone in this process ([`Steps::run`]), or consists of processes that run side by side with those of other steps
//! ([`Steps::run_side_by_side`]).

mod contain;
mod cpu;
mod job;
mod schedule;
mod summary;

use std::time::{Duration, Instant};

use anyhow::Result;

pub use contain::Contain;
pub use job::{Job, Load, Output};
pub use schedule::{Batch, Scheduler};

/// Tests that ran within a step.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Those that passed.
    pub passed: u64,
    /// Those that failed.
    pub failed: u64,
    /// Those that were not run, because they have passed before with the same inputs, or lack a prerequisite.
    pub skipped: u64,
}

/// What the work of a step reports when it did not fail.
#[derive(Debug)]
pub enum Report {
    /// The step has passed.
    Passed,
    /// It was not run, for this reason.
    Skipped(String),
}

impl From<()> for Report {
    fn from((): ()) -> Self {
        Self::Passed
    }
}

/// A step that has ended.
#[derive(Debug)]
pub struct Step {
    /// As it is shown.
    pub name: String,
    /// From its start to its end.
    pub elapsed: Duration,
    /// User and system time of all its processes.
    pub cpu: Duration,
    /// Its tests.
    pub counts: Counts,
    /// Its jobs that failed, or skipped a test.
    pub incomplete: Vec<Job>,
    /// How it ended.
    pub result: Result<Report>,
}

impl Step {
    /// Whether it has passed, and none of its tests was skipped.
    pub const fn is_complete(&self) -> bool {
        matches!(self.result, Ok(Report::Passed)) && self.counts.skipped == 0
    }

    fn print_end(&self) {
        match &self.result {
            Ok(Report::Passed) => {}
            Ok(Report::Skipped(reason)) => println!("skipped: {reason}"),
            Err(error) => println!("FAILED: {error:#}"),
        }
        println!("<== {}: {}", self.name, times(self.elapsed, self.cpu));
    }
}

fn times(elapsed: Duration, cpu: Duration) -> String {
    format!("{:.1} s elapsed, {:.1} s CPU", elapsed.as_secs_f64(), cpu.as_secs_f64())
}

/// The steps so far.
#[derive(Debug)]
pub struct Steps {
    start: Instant,
    done: Vec<Step>,
}

impl Default for Steps {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            done: Vec::new(),
        }
    }
}

impl Steps {
    /// Runs one step, and says whether it did not fail. The caller may go on after a failure, so that one run tells everything.
    pub fn run<R: Into<Report>>(&mut self, name: &str, work: impl FnOnce() -> Result<R>) -> bool {
        println!("\n==> {name}");
        let (start, before): (Instant, Duration) = (Instant::now(), cpu::of_this_process());
        let result: Result<Report> = work().map(Into::into);
        let step: Step = Step {
            name: name.to_owned(),
            elapsed: start.elapsed(),
            cpu: cpu::of_this_process().saturating_sub(before),
            counts: Counts::default(),
            incomplete: Vec::new(),
            result,
        };
        step.print_end();
        let is_good: bool = step.result.is_ok();
        self.done.push(step);
        is_good
    }

    /// Records a step that is not run, with the number of its tests.
    pub fn skip(&mut self, name: &str, reason: &str, tests: u64) {
        self.run(name, || Ok(Report::Skipped(reason.to_owned())));
        if let Some(step) = self.done.last_mut() {
            step.counts.skipped = tests;
        }
    }

    /// Runs the jobs of all batches side by side. Each batch is one step; they are returned in the same order. `on_end` gets each with its
    /// index as soon as it has ended.
    pub fn run_side_by_side(
        &mut self,
        scheduler: &Scheduler,
        batches: &[Batch],
        on_end: impl FnMut(usize, &Step),
    ) -> &[Step] {
        let first: usize = self.done.len();
        self.done.extend(scheduler.run(batches, on_end));
        &self.done[first..]
    }

    /// The steps so far.
    pub fn ended(&self) -> &[Step] {
        &self.done
    }

    /// Prints the summary and, as the last line, `N passed, N failed`: the tests and the steps together.
    pub fn finish(&self) -> Result<()> {
        summary::print(&self.done, self.start.elapsed())
    }
}

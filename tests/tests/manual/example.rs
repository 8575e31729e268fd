//! Runs the `console` blocks of a page in order, and checks the outputs that they show.
//!
//! A command must succeed, unless its shown output has a line `error: ...` or an error of `cairn-engine`; then it must fail. A query is
//! polled until its output matches. Other commands run once, so their excerpts must omit state that is still changing, such as a new
//! volume's health.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::stalls;

use crate::excerpt;
use crate::machine::{Machine, TIMEOUT};
use crate::transcript::{self, Step};

/// If this variable is set, a page with a stale output gets all its outputs from this run, so that their ids and times agree.
const UPDATE_VARIABLE: &str = "CAIRN_UPDATE";
/// How long an update polls a query before it accepts a different output.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(20);
/// Words that mark a command as a query, which can be repeated without further effect.
const QUERIES: [&str; 10] = [
    "--dry-run",
    "audit",
    "explain",
    "list",
    "pools",
    "rebuilds",
    "show",
    "status",
    "usage",
    "what-if",
];

pub(crate) fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// A page's commands, and the progress through them.
#[derive(Default)]
pub(crate) struct Example {
    steps: Vec<Step>,
    next: usize,
    /// The page's `export` commands so far.
    exports: Vec<String>,
    /// A directory on the page, and the one that the test uses instead.
    relocation: Option<(&'static str, &'static str)>,
    is_update: bool,
    is_stale: bool,
}

/// Runs all commands of the page at `path`, relative to `docs`, on one machine.
pub(crate) fn run(path: &str, machine: &Machine) -> Result<()> {
    follow(path, |page| page.run_rest(machine))
}

/// Passes the page to `script`, which must run all its commands.
pub(crate) fn follow(path: &str, script: impl FnOnce(&mut Example) -> Result<()>) -> Result<()> {
    let text: String = fs::read_to_string(docs().join(path)).with_context(|| format!("cannot read docs/{path}"))?;
    let mut page: Example = Example {
        steps: transcript::parse(&text).with_context(|| format!("cannot parse docs/{path}"))?,
        is_update: std::env::var_os(UPDATE_VARIABLE).is_some(),
        ..Example::default()
    };
    ensure!(!page.steps.is_empty(), "docs/{path} has no example");
    script(&mut page).with_context(|| format!("running the example in docs/{path}"))?;
    ensure!(
        page.next == page.steps.len(),
        "docs/{path}: `{}` was not run",
        page.steps[page.next].command
    );
    if page.is_stale {
        fs::write(docs().join(path), transcript::rewrite(&text, &page.steps))?;
    }
    Ok(())
}

impl Example {
    /// Replaces a directory in commands, and replaces it back in their outputs.
    pub(crate) fn relocate(&mut self, printed: &'static str, real: &'static str) {
        self.relocation = Some((printed, real));
    }

    /// Runs commands up to and including the next one that contains `words`.
    pub(crate) fn run_through(&mut self, words: &str, machine: &Machine) -> Result<()> {
        let last: Option<usize> = (self.next..self.steps.len()).find(|at| self.steps[*at].command.contains(words));
        self.run_to(
            last.with_context(|| format!("no command is left for `{words}`"))?,
            machine,
        )
    }

    /// Runs commands up to the end of the section under `heading`.
    pub(crate) fn run_section(&mut self, heading: &str, machine: &Machine) -> Result<()> {
        let last: Option<usize> = self.steps.iter().rposition(|step| step.heading == heading);
        self.run_to(
            last.with_context(|| format!("no command is under '{heading}'"))?,
            machine,
        )
    }

    pub(crate) fn run_rest(&mut self, machine: &Machine) -> Result<()> {
        self.run_to(self.steps.len() - 1, machine)
    }

    fn run_to(&mut self, last: usize, machine: &Machine) -> Result<()> {
        (self.next..=last).try_for_each(|_| self.run_next(machine))
    }

    fn run_next(&mut self, machine: &Machine) -> Result<()> {
        let step: &Step = &self.steps[self.next];
        let ran: Ran = self.execute(step, machine)?;
        let real: Vec<String> = self.output(&ran);
        let is_current: bool = excerpt::matches(&step.output, &real);
        ensure!(
            has_expected_status(step, &ran) && (is_current || self.is_update),
            "line {}: `{}` exited with {:?}, and printed\n{}\n\nbut the page shows\n{}\n\n{UPDATE_VARIABLE}=1 rewrites the outputs.",
            step.lines.start,
            step.command,
            ran.code,
            real.join("\n"),
            step.output.join("\n")
        );
        if step.command.starts_with("export ") {
            self.exports.push(step.command.clone());
        }
        self.is_stale |= !is_current;
        self.steps[self.next].output = excerpt::refresh(&step.output, &real);
        self.next += 1;
        Ok(())
    }

    fn execute(&self, step: &Step, machine: &Machine) -> Result<Ran> {
        let mut script: String = format!("exec 2>&1\n{}\n{}", self.exports.join("\n"), step.command);
        if let Some((printed, real)) = self.relocation {
            script = script.replace(printed, real);
        }
        let is_expected =
            |ran: &Ran| has_expected_status(step, ran) && excerpt::matches(&step.output, &self.output(ran));
        if !step.command.split(' ').any(|word| QUERIES.contains(&word)) {
            return stalls::answer(|| machine.shell(&script), is_expected);
        }
        let timeout: Duration = if self.is_update { UPDATE_TIMEOUT } else { TIMEOUT };
        let start: Instant = Instant::now();
        loop {
            let ran: Ran = machine.shell(&script).run()?;
            if is_expected(&ran) || start.elapsed() >= timeout {
                return Ok(ran);
            }
            // Each poll costs CPU time, so back off.
            sleep(
                start
                    .elapsed()
                    .clamp(Duration::from_millis(250), Duration::from_secs(2)),
            );
        }
    }

    fn output(&self, ran: &Ran) -> Vec<String> {
        let mut text: String = ran.text();
        if let Some((printed, real)) = self.relocation {
            text = text.replace(real, printed);
        }
        text.lines().map(|line| line.trim_end().to_owned()).collect()
    }
}

fn has_expected_status(step: &Step, ran: &Ran) -> bool {
    let shows_error: bool = step
        .output
        .iter()
        .any(|line| line.starts_with("error:") || (line.starts_with("cairn-engine:") && !line.ends_with(" is valid")));
    ran.code.is_some_and(|code| (code != 0) == shows_error)
}

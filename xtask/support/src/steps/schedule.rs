//! Runs jobs side by side, each test of real processes in a network namespace of its own.
//!
//! Tests of real engines mostly wait for elections and time-outs, so more of them run at once than there are CPUs. Jobs that only compute
//! run beside them under `SCHED_IDLE`, which yields at once to any other process. Jobs start in the order given, except that one
//! that fits may pass one that does not.
//!
//! Jobs write to files, which this thread polls. No pipe can fill up or be held open by an orphan, and the logs remain for a second look.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cairn_tests::net::Namespace;

use super::job::{Job, Load, Output, is_boilerplate};
use super::{Counts, Report, Step, cpu, times};
use crate::progress::SILENCE_MAX;

/// Ordinary tests that run at once, for each CPU.
const SLOTS_PER_CPU: usize = 2;
/// No more than this on any machine: all of them flush to one disk, and each reserves up to 3 GiB of it.
const SLOTS_MAX: usize = 8;
/// A job counts as hung after this many seconds, about ten times what the longest of its kind takes.
const TEST_DEADLINE_S: &str = "2400";
const MACHINE_DEADLINE_S: &str = "10800";
const POLL: Duration = Duration::from_millis(50);
/// Before a command that is to run in the background. The niceness only makes `/proc/stat` count its time apart.
const IN_BACKGROUND: [&str; 5] = ["nice", "--adjustment=19", "chrt", "--idle", "0"];

/// The jobs of one step.
#[derive(Debug)]
pub struct Batch {
    /// The step's name.
    pub name: String,
    /// There must be at least one job.
    pub jobs: Vec<Job>,
}

/// How jobs are run.
#[derive(Debug)]
pub struct Scheduler {
    /// A program whose subcommand `contain` calls [`Contain::run`](super::Contain::run).
    pub launcher: PathBuf,
    /// The folder for the logs.
    pub logs: PathBuf,
    /// Ordinary tests at once.
    pub slots: usize,
    /// Background jobs at once.
    pub background_slots: usize,
    /// Whether jobs get network namespaces.
    pub isolates: bool,
}

/// A job that has been started.
struct Running<'a> {
    batch: usize,
    job: &'a Job,
    child: Child,
    log: PathBuf,
    /// Bytes of the log that have been shown.
    shown: u64,
    start: Instant,
    machine_cpu_before: Duration,
}

/// What is known of a batch so far.
#[derive(Default)]
struct Tally {
    start: Option<Instant>,
    elapsed: Duration,
    ended: usize,
    cpu: Duration,
    counts: Counts,
    incomplete: Vec<Job>,
    failures: Vec<String>,
}

impl Scheduler {
    /// For this machine, with this program as the launcher. `slots` overrides the number of tests at once.
    pub fn new(logs: PathBuf, slots: Option<NonZero<usize>>) -> Self {
        let cpus: usize = thread::available_parallelism().map_or(1, NonZero::get);
        let isolates: bool = Namespace::new()
            .inspect_err(|error| println!("tests run one at a time, because {error:#}"))
            .is_ok();
        let slots: usize = slots.map_or((cpus * SLOTS_PER_CPU).min(SLOTS_MAX), NonZero::get);
        Self {
            // This name stays valid if a build replaces the file.
            launcher: PathBuf::from(format!("/proc/{}/exe", std::process::id())),
            logs,
            slots: if isolates { slots } else { 1 },
            background_slots: cpus,
            isolates,
        }
    }

    pub(super) fn run(&self, batches: &[Batch], mut on_end: impl FnMut(usize, &Step)) -> Vec<Step> {
        let all = batches.iter().enumerate();
        let mut waiting: Vec<(usize, &Job)> = all
            .flat_map(|(index, batch)| batch.jobs.iter().map(move |job| (index, job)))
            .collect();
        let mut tallies: Vec<Tally> = batches.iter().map(|_| Tally::default()).collect();
        let (mut running, mut last_line): (Vec<Running<'_>>, Instant) = (Vec::new(), Instant::now());
        while !(waiting.is_empty() && running.is_empty()) {
            let loads: Vec<Load> = running.iter().map(|one| one.job.load).collect();
            if let Some(next) = waiting.iter().position(|(_, job)| self.fits(job.load, &loads)) {
                let (batch, job): (usize, &Job) = waiting.remove(next);
                tallies[batch].begin(&batches[batch]);
                match self.start(batch, job) {
                    Ok(started) => running.push(started),
                    Err(error) => {
                        let ended: Option<Step> =
                            tallies[batch].add(&batches[batch], job, Duration::ZERO, Counts::default(), Err(error));
                        ended.inspect(|step| on_end(batch, step));
                    }
                }
                continue;
            }
            thread::sleep(POLL);
            let mut has_printed: bool = false;
            running.retain_mut(|one| {
                let status: Option<bool> = one
                    .child
                    .try_wait()
                    .map_or(Some(false), |status| Some(status?.success()));
                has_printed |= (one.job.output == Output::Live && one.show_new_lines()) || status.is_some();
                if let Some(has_succeeded) = status {
                    let (cpu, counts, verdict): (Duration, Counts, Result<()>) = one.finish(has_succeeded);
                    let ended: Option<Step> =
                        tallies[one.batch].add(&batches[one.batch], one.job, cpu, counts, verdict);
                    ended.inspect(|step| on_end(one.batch, step));
                }
                status.is_none()
            });
            if !has_printed && last_line.elapsed() >= SILENCE_MAX {
                let names: Vec<String> = running.iter().map(Running::describe).collect();
                println!("... {} to go; running: {}", waiting.len(), names.join(", "));
                has_printed = true;
            }
            if has_printed {
                last_line = Instant::now();
            }
        }
        tallies
            .iter()
            .zip(batches)
            .map(|(tally, batch)| tally.step(batch))
            .collect()
    }

    /// Whether a job may start beside those that run. One that is larger than the machine runs alone.
    fn fits(&self, load: Load, running: &[Load]) -> bool {
        let size = |load: Load| match load {
            Load::Background => 0,
            Load::Slots(slots) => slots.min(self.slots),
            Load::Long | Load::Machine => self.slots,
        };
        match load {
            Load::Background => running.iter().filter(|other| **other == load).count() < self.background_slots,
            _ => running.iter().copied().map(size).sum::<usize>() + size(load) <= self.slots,
        }
    }

    fn start<'a>(&self, batch: usize, job: &'a Job) -> Result<Running<'a>> {
        fs::create_dir_all(&self.logs)?;
        let name: String = job
            .name
            .replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_', "-");
        let log: PathBuf = self.logs.join(name + ".log");
        let file: File = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command: Command = Command::new(&self.launcher);
        command.args(["contain", "--cpu"]).arg(cpu_file(&log));
        if self.isolates && matches!(job.load, Load::Slots(_) | Load::Long) {
            command.arg("--isolated");
        }
        match job.load {
            // It gets only the CPU time that others leave, so it has no deadline; and it opens no socket.
            Load::Background => command.arg("--").args(IN_BACKGROUND),
            Load::Slots(_) => command.args(["--deadline", TEST_DEADLINE_S, "--"]),
            Load::Long | Load::Machine => command.args(["--deadline", MACHINE_DEADLINE_S, "--"]),
        };
        command
            .args(&job.command)
            .current_dir(&job.dir)
            .envs(job.variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Ok(Running {
            batch,
            job,
            child: command.spawn().with_context(|| format!("cannot start {}", job.name))?,
            log,
            shown: 0,
            start: Instant::now(),
            machine_cpu_before: cpu::of_the_machine(),
        })
    }
}

fn cpu_file(log: &Path) -> PathBuf {
    log.with_extension("cpu")
}

impl Running<'_> {
    fn describe(&self) -> String {
        format!("{} ({} s)", self.job.name, self.start.elapsed().as_secs())
    }

    /// The log from an offset on. A log that cannot be read reports no tests, which fails a test program.
    fn read(&self, from: u64) -> Vec<u8> {
        let mut bytes: Vec<u8> = Vec::new();
        let _ = File::open(&self.log).and_then(|mut file| {
            file.seek(SeekFrom::Start(from))?;
            file.read_to_end(&mut bytes)
        });
        bytes
    }

    /// Prints the complete lines that are new, and says whether there were any.
    fn show_new_lines(&mut self) -> bool {
        let bytes: Vec<u8> = self.read(self.shown);
        let end: usize = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        self.shown += end as u64;
        show(&bytes[..end], true) > 0
    }

    fn finish(&self, has_succeeded: bool) -> (Duration, Counts, Result<()>) {
        let output: String = String::from_utf8_lossy(&self.read(0)).into_owned();
        let (counts, verdict): (Counts, Result<()>) = self.job.judge(has_succeeded, &output);
        let reported: Option<u64> = fs::read_to_string(cpu_file(&self.log))
            .ok()
            .and_then(|text| text.parse().ok());
        let cpu: Duration = match self.job.load {
            Load::Machine => cpu::of_the_machine().saturating_sub(self.machine_cpu_before),
            _ => Duration::from_millis(reported.unwrap_or(0)),
        };
        let mark: &str = match (&verdict, counts.passed, counts.skipped) {
            (Err(_), ..) => "FAILED",
            (Ok(()), 0, 1..) => "skipped",
            (Ok(()), ..) => "ok ",
        };
        println!("{mark} {} ({})", self.job.name, times(self.start.elapsed(), cpu));
        if verdict.is_err() || self.job.output != Output::Hidden {
            show(&self.read(self.shown), verdict.is_ok());
        } else {
            cairn_skip::skipped(&output).for_each(|test| println!("    SKIPPED {test}"));
        }
        if verdict.is_err() {
            println!("    the log is {}", self.log.display());
        }
        (cpu, counts, verdict)
    }
}

/// Prints lines indented, and returns how many.
fn show(bytes: &[u8], is_brief: bool) -> usize {
    let text: String = String::from_utf8_lossy(bytes).into_owned();
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !(is_brief && is_boilerplate(line)))
        .collect();
    lines.iter().for_each(|line| println!("    {line}"));
    lines.len()
}

impl Tally {
    fn begin(&mut self, batch: &Batch) {
        if self.start.is_none() {
            println!("==> {}", batch.name);
            self.start = Some(Instant::now());
        }
    }

    /// Returns the step if this was its last job.
    fn add(&mut self, batch: &Batch, job: &Job, cpu: Duration, counts: Counts, verdict: Result<()>) -> Option<Step> {
        self.ended += 1;
        self.elapsed = self.start.map_or(Duration::ZERO, |start| start.elapsed());
        self.cpu += cpu;
        self.counts.passed += counts.passed;
        self.counts.failed += counts.failed;
        self.counts.skipped += counts.skipped;
        self.incomplete
            .extend((verdict.is_err() || counts.skipped > 0).then(|| job.clone()));
        self.failures.extend(verdict.err().map(|error| format!("{error:#}")));
        (self.ended == batch.jobs.len())
            .then(|| self.step(batch))
            .inspect(Step::print_end)
    }

    fn step(&self, batch: &Batch) -> Step {
        Step {
            name: batch.name.clone(),
            elapsed: self.elapsed,
            cpu: self.cpu,
            counts: self.counts,
            incomplete: self.incomplete.clone(),
            result: match (self.ended, self.failures.is_empty()) {
                (0, _) => Err(anyhow!("it has nothing to run")),
                (_, true) => Ok(Report::Passed),
                (_, false) => Err(anyhow!(self.failures.join("; "))),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_starts_only_where_it_fits() {
        let scheduler: Scheduler = Scheduler {
            launcher: PathBuf::new(),
            logs: PathBuf::new(),
            slots: 4,
            background_slots: 1,
            isolates: true,
        };
        let (one, three): (Load, Load) = (Load::Slots(1), Load::Slots(3));
        assert!(scheduler.fits(one, &[three, Load::Background]));
        assert!(!scheduler.fits(one, &[three, one]));
        assert!(!scheduler.fits(Load::Machine, &[one]) && !scheduler.fits(one, &[Load::Machine]));
        assert!(
            scheduler.fits(Load::Machine, &[Load::Background]) && scheduler.fits(Load::Background, &[Load::Machine])
        );
        assert!(!scheduler.fits(Load::Background, &[Load::Background]));
        assert!(scheduler.fits(Load::Slots(9), &[]), "or it would wait for ever");
    }
}

//! Supervises the engines of `cairn dev` as child processes: starts, watches, optionally restarts, and stops them.
//!
//! Each engine has its own process group, so the terminal's Ctrl-C reaches only this program, which then shuts them
//! down gracefully.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::layout::EnginePlan;
use super::{Signals, pidfile};
use crate::error::{CliError, report};
use crate::output::remark;

/// How long engines get to hand over leadership and stop. They are designed to need less than 10 s.
const STOP_TIME: Duration = Duration::from_secs(12);
/// The pause before an engine that died is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// An engine that exits sooner than this after its start counts as a failed start.
const UPTIME_MIN: Duration = Duration::from_secs(5);
/// After this many failed starts in a row, an engine is not restarted.
const FAILED_STARTS_MAX: u32 = 5;
/// How much of the end of an engine's log is searched for its last line.
const LOG_TAIL_BYTES: u64 = 4096;

/// Describes how an engine's process has ended.
pub(super) struct Exit {
    index: usize,
    pub(super) name: String,
    pub(super) how: String,
    pub(super) log: PathBuf,
    pub(super) last_output: String,
}

struct Member {
    plan: EnginePlan,
    /// The engine's process ID, while it runs.
    pid: Option<u32>,
    started: Instant,
    /// When the engine is due to be restarted.
    restart_at: Option<Instant>,
    failed_starts: u32,
}

/// The engine processes of a development cluster.
pub(super) struct Fleet {
    program: PathBuf,
    members: Vec<Member>,
    ends: JoinSet<(usize, io::Result<ExitStatus>)>,
}

impl Fleet {
    pub(super) fn start(program: &Path, plans: &[EnginePlan]) -> Result<Self, CliError> {
        let member = |plan: &EnginePlan| Member {
            plan: plan.clone(),
            pid: None,
            started: Instant::now(),
            restart_at: None,
            failed_starts: 0,
        };
        let mut fleet = Self {
            program: program.to_owned(),
            members: plans.iter().map(member).collect(),
            ends: JoinSet::new(),
        };
        for index in 0..fleet.members.len() {
            // If a later engine fails to start, dropping the fleet kills the earlier ones (`kill_on_drop`).
            fleet.spawn(index)?;
        }
        Ok(fleet)
    }

    fn spawn(&mut self, index: usize) -> Result<u32, CliError> {
        let member = &mut self.members[index];
        let plan = &member.plan;
        let failed = |error: io::Error| {
            CliError::failed(
                format!(
                    "engine {} cannot be started with '{}': {error}",
                    plan.name,
                    self.program.display()
                ),
                "",
            )
        };
        let log = File::options()
            .create(true)
            .append(true)
            .open(&plan.log)
            .map_err(failed)?;
        let mut child = Command::new(&self.program)
            .arg("--config")
            .arg(&plan.config)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let pid = child.id().unwrap_or_default();
        pidfile::write(plan, pid);
        member.pid = Some(pid);
        member.started = Instant::now();
        member.restart_at = None;
        self.ends.spawn(async move { (index, child.wait().await) });
        Ok(pid)
    }

    /// The process of an engine, while it has one.
    pub(super) fn pid(&self, index: usize) -> Option<u32> {
        self.members[index].pid
    }

    /// Waits for an engine to end. Never returns while none runs.
    pub(super) async fn next_exit(&mut self) -> Exit {
        let (index, status) = loop {
            match self.ends.join_next().await {
                Some(Ok(end)) => break end,
                // One task that waits for a child has failed. The other tasks still watch their children.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        };
        let member = &mut self.members[index];
        member.pid = None;
        pidfile::remove(&member.plan);
        Exit {
            index,
            name: member.plan.name.clone(),
            how: status.map_or_else(|error| error.to_string(), how_it_ended),
            log: member.plan.log.clone(),
            last_output: last_line(&member.plan.log),
        }
    }

    /// Reports an engine's exit, and schedules its restart if that is wanted. Fails once no engine is left.
    pub(super) fn handle_exit(&mut self, exit: &Exit, restart: bool) -> Result<(), CliError> {
        let member = &mut self.members[exit.index];
        let is_failed_start = member.started.elapsed() < UPTIME_MIN;
        member.failed_starts = if is_failed_start { member.failed_starts + 1 } else { 0 };
        let died = format!("engine {} ended ({})", exit.name, exit.how);
        if !restart {
            let by_hand = format!("{} --config {}", self.program.display(), member.plan.config.display());
            remark(&format!(
                "{died}; --restart would start it again, or by hand: {by_hand}"
            ));
        } else if member.failed_starts >= FAILED_STARTS_MAX {
            remark(&format!(
                "{died} for the {FAILED_STARTS_MAX}th time in a row and is left alone; see {}",
                exit.log.display()
            ));
        } else {
            remark(&format!("{died}; it is started again"));
            member.restart_at = Some(Instant::now() + RESTART_PAUSE);
        }
        if self
            .members
            .iter()
            .all(|member| member.pid.is_none() && member.restart_at.is_none())
        {
            return Err(CliError::failed(
                format!("every engine has exited; the last was {} ({})", exit.name, exit.how),
                format!("see {}; the same command starts them again", exit.log.display()),
            ));
        }
        Ok(())
    }

    /// When the next engine is due to be started again, if one is.
    pub(super) fn next_restart(&self) -> Option<Instant> {
        self.members.iter().filter_map(|member| member.restart_at).min()
    }

    /// Starts the engines that are due.
    pub(super) fn restart_due(&mut self) {
        let now = Instant::now();
        for index in 0..self.members.len() {
            if self.members[index].restart_at.is_none_or(|due| due > now) {
                continue;
            }
            match self.spawn(index) {
                Ok(pid) => remark(&format!(
                    "engine {} runs again as process {pid}",
                    self.members[index].plan.name
                )),
                Err(error) => {
                    remark(&report(&error));
                    self.members[index].restart_at = Some(now + RESTART_PAUSE);
                }
            }
        }
    }

    /// Stops every engine: sends SIGTERM, waits, and kills what is left. A second signal cuts the wait short.
    pub(super) async fn stop(&mut self, signals: &mut Signals) {
        for member in &mut self.members {
            member.restart_at = None;
        }
        self.signal_all(Signal::SIGTERM);
        // An engine that was suspended with SIGSTOP could not handle SIGTERM.
        self.signal_all(Signal::SIGCONT);
        let deadline = Instant::now() + STOP_TIME;
        while self.members.iter().any(|member| member.pid.is_some()) {
            tokio::select! {
                _ = self.next_exit() => {}
                () = signals.any() => break,
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        for member in self.members.iter().filter(|member| member.pid.is_some()) {
            remark(&format!("engine {} does not stop and is killed", member.plan.name));
        }
        self.signal_all(Signal::SIGKILL);
        while self.members.iter().any(|member| member.pid.is_some()) {
            self.next_exit().await;
        }
    }

    /// Signals the processes that have not been reaped, so their IDs cannot have been reused.
    fn signal_all(&self, signal: Signal) {
        for pid in self
            .members
            .iter()
            .filter_map(|member| member.pid)
            .filter_map(|pid| i32::try_from(pid).ok())
        {
            // An error only means that the process has already exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }
}

/// Sleeps until `due`, or forever if it is `None`.
pub(super) async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn how_it_ended(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(number), _) => {
            Signal::try_from(number).map_or_else(|_| format!("signal {number}"), |signal| signal.to_string())
        }
        (None, Some(code)) => format!("exit code {code}"),
        (None, None) => status.to_string(),
    }
}

/// The last non-empty line of a log.
fn last_line(log: &Path) -> String {
    use std::io::{Read, Seek, SeekFrom};
    let tail = || -> io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = fs::metadata(log)?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = tail().unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .lines()
        .rev()
        .map(str::trim)
        .find(|line| !line.is_empty())
        .unwrap_or_default()
        .to_owned()
}

//! Runs other projects' servers as child processes that exit with the benchmark, and pauses one to simulate a hung
//! host.

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cairn_support::KillOnDrop;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a server may take until it answers.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// A process that runs until this is dropped, or until this program ends, however it does.
#[derive(Debug)]
pub(super) struct Server {
    child: KillOnDrop,
    log: PathBuf,
}

impl Server {
    /// Starts `words`, whose output goes to `NAME.log` in `dir`.
    pub(super) fn start(dir: &Path, name: &str, words: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let output = File::create(&log)?;
        // It becomes the program by exec, so that the process stays the same.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .args(words.into_iter().map(Into::into))
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .map(KillOnDrop)
            .with_context(|| format!("cannot start {name}"))?;
        Ok(Self { child, log })
    }

    /// Its process.
    pub(super) fn pid(&self) -> u32 {
        self.child.0.id()
    }

    /// Tries until the server serves.
    pub(super) fn wait_until<T>(&mut self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let ended = self.child.0.try_wait()?;
            if ended.is_some() || start.elapsed() > START_TIME_MAX {
                let log = std::fs::read_to_string(&self.log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(15)..].join("\n");
                bail!("{error:#}\nthe end of {}:\n{end}", self.log.display());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// A process that stands still until this is dropped: its host hangs, and its connections stay.
pub(super) struct Stopped(Pid);

impl Stopped {
    pub(super) fn new(pid: u32) -> Result<Self> {
        let pid = Pid::from_raw(i32::try_from(pid)?);
        kill(pid, Signal::SIGSTOP).context("cannot stop a replica")?;
        Ok(Self(pid))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

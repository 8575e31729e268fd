//! The init process of a namespace: it starts the services, restarts them when they exit, and reaps orphans.
//!
//! It is controlled through files: it leaves a service alone while the directory `off` has a file of its name. So the controlling process
//! needs no socket, need not be its parent, and may die at any time.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};

/// How often it looks. A start is late by half of this on average.
const PERIOD: Duration = Duration::from_millis(50);
/// How long after its start a service may be started again at the soonest.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A program that is to run for as long as its namespace lives.
#[derive(Debug)]
pub(crate) struct Service {
    name: String,
    program: PathBuf,
    args: Vec<String>,
    variables: Vec<(&'static str, String)>,
    needs: Option<PathBuf>,
    running: Option<i32>,
    started: Option<Instant>,
}

impl Service {
    pub(crate) fn new(name: impl Into<String>, program: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            program: program.into(),
            args: Vec::new(),
            variables: Vec::new(),
            needs: None,
            running: None,
            started: None,
        }
    }

    /// Adds arguments, separated by spaces.
    pub(crate) fn args(mut self, args: &str) -> Self {
        self.args.extend(args.split_whitespace().map(str::to_owned));
        self
    }

    /// Adds an argument and a path, which may hold spaces.
    pub(crate) fn path(mut self, arg: &str, path: impl AsRef<Path>) -> Self {
        self.args.push(arg.to_owned());
        self.args.push(path.as_ref().display().to_string());
        self
    }

    /// Adds a program and its arguments, for a service whose own program runs that one.
    pub(crate) fn program(mut self, program: &Path, args: Vec<String>) -> Self {
        self.args.push(program.display().to_string());
        self.args.extend(args);
        self
    }

    pub(crate) fn variable(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    /// Starts it only when this file is there.
    pub(crate) fn needs(mut self, file: impl Into<PathBuf>) -> Self {
        self.needs = Some(file.into());
        self
    }

    fn is_due(&self, off: &Path) -> bool {
        self.running.is_none()
            && self.started.is_none_or(|started| started.elapsed() >= AGAIN_AFTER)
            && !off.join(&self.name).exists()
            && self.needs.as_ref().is_none_or(|file| file.exists())
    }

    fn start(&mut self, logs: &Path) -> Result<()> {
        let log = logs.join(format!("{}.log", self.name));
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .context("cannot open a log")?;
        let mut command = Command::new(&self.program);
        command.args(&self.args).envs(self.variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // A stop from a terminal is for who typed it.
        command.process_group(0);
        self.started = Some(Instant::now());
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        self.running = Some(i32::try_from(child.id())?);
        Ok(())
    }
}

/// Keeps the services running until this process is killed.
pub(crate) fn supervise(mut services: Vec<Service>, off: &Path, logs: &Path) -> Result<()> {
    fs::create_dir_all(logs)?;
    loop {
        step(&mut services, off, logs);
        sleep(PERIOD);
    }
}

fn step(services: &mut [Service], off: &Path, logs: &Path) {
    while let Some(ended) = bury() {
        for service in services.iter_mut().filter(|service| service.running == Some(ended)) {
            service.running = None;
        }
    }
    for service in services.iter_mut().filter(|service| service.is_due(off)) {
        if let Err(error) = service.start(logs) {
            eprintln!("{}: {error:#}", service.name);
        }
    }
}

/// A child that has ended, whether it was started here or left behind by somebody else.
fn bury() -> Option<i32> {
    match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => None,
        Ok(status) => status.pid().map(nix::unistd::Pid::as_raw),
        Err(_) => None,
    }
}

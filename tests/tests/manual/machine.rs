//! A root shell on a machine with its own network, host name, home, `/etc`, `/run` and `/var/lib`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_tests::manual::example::Terminal;
use cairn_tests::{Binaries, Tool, stalls, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);
/// Directories that are the machine's own, at the same path below its home.
const PLACES: [&str; 3] = ["etc", "run", "var/lib"];

pub(crate) struct Machine {
    pub(crate) name: &'static str,
    pub(crate) home: PathBuf,
    network: PathBuf,
    /// Lines that each shell begins with.
    profile: String,
}

/// A program in the background, which is terminated when this is dropped.
pub(crate) struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

impl Terminal for Machine {
    fn shell(&self, script: &str) -> Tool {
        Self::shell(self, script)
    }

    fn dir(&self) -> PathBuf {
        self.home.clone()
    }
}

impl Machine {
    /// Its home is below `dir`, and `network` is the path of its network namespace.
    pub(crate) fn new(name: &'static str, dir: &Path, network: PathBuf) -> Result<Self> {
        let (home, binaries): (PathBuf, Binaries) = (dir.join(name), Binaries::for_tests()?);
        let programs: &Path = binaries.cli.parent().context("a program in no directory")?;
        let mut profile: String = format!(
            "export HOME=\"$PWD\" PATH='{}':/usr/sbin:/usr/bin\nhostname {name}\n",
            programs.display()
        );
        for place in PLACES {
            fs::create_dir_all(home.join(place).join("cairn"))?;
            profile += &format!("mount --no-mtab --bind {place} /{place}\n");
        }
        Ok(Self {
            name,
            home,
            network,
            profile,
        })
    }

    /// Sets a variable for all later commands.
    pub(crate) fn assign(&mut self, assignment: &str) {
        self.profile += &format!("{assignment}\n");
    }

    pub(crate) fn shell(&self, line: &str) -> Tool {
        Tool::new("nsenter")
            .arg(format!("--net={}", self.network.display()))
            .args("unshare --mount --uts --propagation private env -i sh -euc".split(' '))
            .arg(format!("{}{line}", self.profile))
            .dir(&self.home)
            .timeout(TIMEOUT)
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn run(&self, line: &str) -> Result<String> {
        Ok(stalls::ok(|| self.shell(line))?.stdout)
    }

    pub(crate) fn wait_until_healthy(&self) -> Result<()> {
        wait::until("the cluster is healthy", TIMEOUT, || self.run("cairn status")).map(drop)
    }

    /// An NBD client's attachment ends shortly after the client has exited.
    pub(crate) fn wait_until_detached(&self, volume: &str) -> Result<()> {
        let probe: String = format!("cairn volume show {volume} | grep 'Attached to: *nobody'");
        wait::until("the volume is detached", TIMEOUT, || self.run(&probe)).map(drop)
    }

    /// Starts a command whose output goes to the file `log` in the home directory.
    pub(crate) fn start(&self, line: &str) -> Result<Daemon> {
        self.shell(&format!("exec {line} >>log 2>&1")).start().map(Daemon)
    }
}

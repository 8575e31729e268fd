//! Finding processes by what they were started as, and ending them. No file remembers an id, so none can be out of date.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::wait;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long the kernel may take to end a killed process and all in its namespace.
const END_LIMIT: Duration = Duration::from_secs(60);

/// A process of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Process(i32);

impl Process {
    /// The process that was started with exactly these arguments, whatever its program's path was.
    pub(crate) fn with_args(args: &[String]) -> Option<Self> {
        all().find(|process| process.line().is_some_and(|line| line.get(1..) == Some(args)))
    }

    /// Its child that runs the program of this name.
    pub(crate) fn child(self, program: &str) -> Option<Self> {
        all().find(|process| {
            process.parent() == Some(self)
                && process
                    .line()
                    .and_then(|line| Some(line.first()?.rsplit('/').next()? == program))
                    .unwrap_or(false)
        })
    }

    /// The path of one of its namespaces, such as `net`.
    pub(crate) fn namespace(self, kind: &str) -> String {
        format!("/proc/{}/ns/{kind}", self.0)
    }

    /// Its id on this machine.
    pub(crate) fn id(self) -> i32 {
        self.0
    }

    /// Sends a signal. A process that has ended already is no error.
    pub(crate) fn signal(self, signal: Signal) -> Result<()> {
        match kill(Pid::from_raw(self.0), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("{signal} to process {}", self.0)),
        }
    }

    /// Kills it, and with it all in its namespace if it is the first there, and waits until it is gone.
    pub(crate) fn end(self) -> Result<()> {
        self.signal(Signal::SIGKILL)?;
        wait::until(&format!("process {} ends", self.0), END_LIMIT, || {
            // A zombie has no command line any more, but its namespace may still be in use.
            ensure!(!fs::exists(format!("/proc/{}", self.0))?, "it is still there");
            Ok(())
        })
    }

    /// Its table of mounts, as the kernel writes it.
    pub(crate) fn mounts(self) -> std::io::Result<String> {
        fs::read_to_string(format!("/proc/{}/mountinfo", self.0))
    }

    /// Its command line; `None` once it has ended.
    fn line(self) -> Option<Vec<String>> {
        let bytes = fs::read(format!("/proc/{}/cmdline", self.0)).ok()?;
        let text = String::from_utf8_lossy(bytes.strip_suffix(&[0])?).into_owned();
        Some(text.split('\0').map(str::to_owned).collect())
    }

    fn parent(self) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0)).ok()?;
        // The second field is the program's name in parentheses and may hold anything.
        let (_, rest) = stat.rsplit_once(')')?;
        rest.split_whitespace().nth(1)?.parse().ok().map(Self)
    }
}

/// All processes that can be seen from here, those of inner namespaces among them.
pub(crate) fn all() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Process))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_is_found_by_its_arguments_and_by_its_parent() {
        let args = ["31.41592".to_owned()];
        assert_eq!(Process::with_args(&args), None);
        let mut child = Command::new("sleep").args(&args).spawn().unwrap();
        let this = Process(i32::try_from(std::process::id()).unwrap());
        // Until it has become `sleep`, the child carries this program's command line.
        let found = wait::until("sleep runs", Duration::from_secs(10), || {
            Process::with_args(&args).context("not there")
        })
        .unwrap();
        assert_eq!(found.0.unsigned_abs(), child.id());
        assert_eq!(this.child("sleep"), Some(found));
        found.signal(Signal::SIGKILL).unwrap();
        child.wait().unwrap();
        assert_eq!(Process::with_args(&args), None);
        found.end().unwrap();
    }
}

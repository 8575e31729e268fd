//! A cluster's `cairn` commands written as one line, and waits for their answers. A line has a space between arguments and none inside them.

use std::panic::Location;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::command::Ran;
use crate::{Cluster, Tool, stalls, wait};

impl Cluster {
    /// The `cairn` command with the arguments in `line`.
    pub fn command(&self, line: &str) -> Tool {
        self.cairn().args(line.split(' '))
    }

    /// As [`Self::command`], told the addresses of these engines only.
    pub fn command_to(&self, engines: &[usize], line: &str) -> Tool {
        self.cairn_to(engines).args(line.split(' '))
    }

    /// Runs a command that must succeed, with `-o json`.
    pub fn typed(&self, line: &str) -> Result<Value> {
        self.json(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a command that must succeed. It is repeated while it blames a stall: see [`stalls`].
    pub fn ok(&self, line: &str) -> Result<Ran> {
        stalls::ok(|| self.command(line))
    }

    /// Runs a command that must be refused with `words`. It is repeated while it blames a stall.
    pub fn refused(&self, line: &str, words: &str) -> Result<()> {
        stalls::refused(words, || self.command(line)).map(drop)
    }

    /// Runs a command once. It must fail and say `words`.
    pub fn fails_with(&self, line: &str, words: &str) -> Result<()> {
        self.command(line).run()?.failed_with(words)
    }

    /// Repeats a command until its standard output satisfies `holds`, whatever its exit code.
    #[track_caller]
    pub fn await_output(&self, line: &str, limit: Duration, holds: impl Fn(&str) -> bool) -> Result<()> {
        wait::until(
            &format!("`{line}` says what {} expects", Location::caller()),
            limit,
            || {
                let said: String = self.command(line).run()?.stdout;
                ensure!(holds(&said), "{said}");
                Ok(())
            },
        )
    }

    /// Repeats a command until it succeeds with JSON that satisfies `holds`.
    #[track_caller]
    pub fn await_json(&self, line: &str, limit: Duration, holds: impl Fn(&Value) -> bool) -> Result<()> {
        wait::until(
            &format!("`{line}` says what {} expects", Location::caller()),
            limit,
            || {
                let said: Value = self.typed(line)?;
                ensure!(holds(&said), "{said}");
                Ok(())
            },
        )
    }

    /// Waits until the volume, as `cairn volume show` has it, satisfies `holds`.
    #[track_caller]
    pub fn await_volume(&self, name: &str, limit: Duration, holds: impl Fn(&Value) -> bool) -> Result<()> {
        self.await_json(&format!("volume show {name}"), limit, holds)
    }
}

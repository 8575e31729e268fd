//! A cluster's `cairn` commands written as one line, with a space between arguments and none inside them.

use anyhow::Result;
use serde_json::Value;

use crate::command::Ran;
use crate::{Cluster, Tool, stalls};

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
}

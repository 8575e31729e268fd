//! The commit that is checked out.

use std::fmt;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use cairn_support::root;
use cairn_tests::Tool;
use serde::{Deserialize, Serialize};

/// More than a long form runs.
const SEEDS_PER_DAY: u64 = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Commit {
    pub(super) id: String,
    /// Whether the work tree differs from it.
    pub(super) is_dirty: bool,
}

impl Commit {
    pub(super) fn current() -> Result<Self> {
        let git = |args: [&str; 2]| Tool::new("git").args(args).dir(root()).ok();
        Ok(Self {
            id: git(["rev-parse", "HEAD"])?.stdout.trim().to_owned(),
            is_dirty: !git(["status", "--porcelain"])?.stdout.is_empty(),
        })
    }

    /// Each commit gets other seeds, and each day too, so that nightly runs of an unchanged branch find something new.
    pub(super) fn first_seed(&self) -> Result<u64> {
        let day: u64 = UNIX_EPOCH.elapsed()?.as_secs() / 86_400;
        let digits: &str = self.id.get(..8).context("the commit's id is too short")?;
        Ok(u64::from_str_radix(digits, 16)? + day * SEEDS_PER_DAY)
    }
}

impl fmt::Display for Commit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{:.10}{}",
            self.id,
            if self.is_dirty { " with changes" } else { "" }
        )
    }
}

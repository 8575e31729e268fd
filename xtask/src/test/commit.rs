//! The commit that is checked out.

use std::fmt;

use anyhow::{Context, Result};
use cairn_support::root;
use cairn_tests::Tool;
use serde::{Deserialize, Serialize};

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

    /// Each commit gets other seeds, and a second run the same.
    pub(super) fn first_seed(&self) -> Result<u64> {
        Ok(u64::from_str_radix(
            self.id.get(..8).context("the commit's id is too short")?,
            16,
        )?)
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

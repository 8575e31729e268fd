//! Backward compatibility: clusters stored by earlier releases open intact, and the documented names still exist.
//!
//! `tests/released` has a folder for each release:
//! - `killed.tar.xz`, `stopped.tar.xz`: the directory of a cluster that its `cairn dev` made, after a kill and after an orderly end;
//! - `full.tar.xz`, if there is one: the same, killed after writes until ENOSPC. Its volume `aged` was written at random, and each block
//!   holds its offset;
//! - `states.tar.xz`, if there is one: two clusters and their bucket, see [`states`];
//! - `exports.txt`: the SHA-256 of each of its exports.
//!
//! Only the previous release has a list of its documented names, see [`surface`].
#![forbid(unsafe_code)]

mod chart;
mod kubernetes;
mod references;
mod states;
mod stored;
mod surface;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The folder of each release.
fn releases() -> Result<Vec<PathBuf>> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let entries = std::fs::read_dir(&all).with_context(|| format!("no releases in {}", all.display()))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

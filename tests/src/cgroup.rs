//! The files of control groups, in version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Where control groups are mounted.
pub const ROOT: &str = "/sys/fs/cgroup";

/// Whether all controllers share one hierarchy.
#[must_use]
pub fn is_version_2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// The directory of a group. `controller` is its name in version 1.
#[must_use]
pub fn group(controller: &str, name: &str) -> PathBuf {
    Path::new(ROOT)
        .join(if is_version_2() { "" } else { controller })
        .join(name)
}

/// Writes one file of a group.
pub fn write(group: &Path, file: &str, value: &str) -> Result<()> {
    let path: PathBuf = group.join(file);
    fs::write(&path, value).with_context(|| format!("cannot write '{value}' to {}", path.display()))
}

//! Lists the files that a cluster has written.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

/// Every regular file below a directory. Symbolic links are not followed.
pub fn below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => all.extend(below(&entry.path())?),
            kind if kind.is_file() => all.push(entry.path()),
            _ => {}
        }
    }
    Ok(all)
}

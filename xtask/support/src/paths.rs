//! Where sources and builds are, and the file operations that several commands share.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::progress;

/// The root of the source tree.
pub fn root() -> &'static Path {
    let own: &Path = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).unwrap_or(own)
}

/// Where the build and the commands' files go.
pub fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The sorted paths of a folder's entries.
pub fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let listing: fs::ReadDir = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let mut paths: Vec<PathBuf> = listing.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    paths.sort();
    Ok(paths)
}

/// Writes indented JSON to the file that a `--json` flag names, if it names one.
pub fn write_json(path: Option<&Path>, value: &Value) -> Result<()> {
    let Some(path) = path else { return Ok(()) };
    fs::write(path, format!("{value:#}\n")).with_context(|| format!("cannot write {}", path.display()))
}

/// Makes the folder, and locks it against other processes until the file is dropped or this process ends.
pub(crate) fn lock(dir: &Path) -> Result<File> {
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let file: File = File::create(dir.join("lock"))?;
    if file.try_lock().is_err() {
        progress::during(&format!("wait for another process in {}", dir.display()), |_| {
            Ok(file.lock()?)
        })?;
    }
    Ok(file)
}

//! The previous release, which today's programs must work with. `cargo xtask test` builds it.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::binaries::{Binaries, caches};

/// The commit of the previous release. After each release, change it and `cairn_api::features::OLDEST_RULES`.
pub const COMMIT: &str = "b09c0de9a17c8c1987202285fe0bdaefbd524dea";
/// Names the folder of its programs, for tests that run with or without them.
pub const DIR_VARIABLE: &str = "CAIRN_PREVIOUS_BIN_DIR";
/// The folder of a release's source tree, below [`dir_of`].
pub const SOURCE: &str = "source";
/// The folder of its programs.
pub const PROGRAMS: &str = "bin";

/// Where this machine keeps the release with this commit.
pub fn dir_of(commit: &str) -> Result<PathBuf> {
    Ok(caches()?.join("releases").join(commit))
}

/// Its programs.
pub fn binaries() -> Result<Binaries> {
    Binaries::in_dir(&built(PROGRAMS)?)
}

/// Its source tree.
pub fn source() -> Result<PathBuf> {
    built(SOURCE)
}

fn built(folder: &str) -> Result<PathBuf> {
    let path: PathBuf = dir_of(COMMIT)?.join(folder);
    ensure!(
        path.is_dir(),
        "{} is not there: `cargo xtask test --only upgrade` builds the previous release",
        path.display()
    );
    Ok(path)
}

//! Programs from conda-forge, on machines that have micromamba. Elsewhere they are built from source.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use cairn_tests::Tool;
use sha2::{Digest as _, Sha256};

use crate::{caches, hex, progress};

/// If this is set to anything but an empty text, nothing is taken from conda-forge.
pub const FROM_SOURCE_VARIABLE: &str = "CAIRN_FROM_SOURCE";
/// In a prefix whose installation has finished.
const COMPLETE: &str = "complete";

/// The folder with the programs of these packages, each given as `NAME=VERSION`; they are installed once a machine. `None` if the caller
/// has to build them: there is no micromamba, or it failed, which is then printed.
pub fn programs(packages: &[&str]) -> Result<Option<PathBuf>> {
    required(packages).or_else(|error| {
        println!("building them from source instead, because {error:#}");
        Ok(None)
    })
}

/// The same for programs that cannot be built: `None` if this machine takes nothing from conda-forge, and an error if that fails.
pub fn required(packages: &[&str]) -> Result<Option<PathBuf>> {
    let refusal: OsString = std::env::var_os(FROM_SOURCE_VARIABLE).unwrap_or_default();
    if !refusal.is_empty() {
        return Ok(None);
    }
    let home: PathBuf = caches()?.join("conda");
    let prefix: PathBuf = home.join(hex(&Sha256::digest(packages.join(" "))[..8]));
    if !prefix.join(COMPLETE).exists() {
        if Tool::new("micromamba").arg("--version").ok().is_err() {
            return Ok(None);
        }
        let title: String = format!("install from conda-forge: {}", packages.join(", "));
        progress::during(&title, |_| install(&home, &prefix, packages))?;
    }
    Ok(Some(prefix.join("bin")))
}

fn install(home: &Path, prefix: &Path, packages: &[&str]) -> Result<()> {
    let _lock: fs::File = crate::paths::lock(home)?;
    if prefix.join(COMPLETE).exists() {
        return Ok(());
    }
    if prefix.exists() {
        fs::remove_dir_all(prefix)?;
    }
    Tool::new("micromamba")
        .args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
            "--prefix",
        ])
        .arg(prefix)
        .args(packages)
        .env("MAMBA_ROOT_PREFIX", home.join("root"))
        .timeout(Duration::from_secs(1800))
        .ok()?;
    Ok(fs::write(prefix.join(COMPLETE), packages.join("\n"))?)
}

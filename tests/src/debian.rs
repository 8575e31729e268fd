//! Unpacks Debian packages of any release and architecture into a directory, without installing them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::binaries::caches;
use crate::command::Tool;

/// Its backports have NFS-Ganesha 9. Version 6.5 refuses to reopen a new read-only file, which breaks `git clone`.
pub const GANESHA_RELEASE: &str = "trixie";
/// NFS-Ganesha, and its module for local filesystems.
pub const GANESHA_PACKAGES: [&str; 2] = ["nfs-ganesha", "nfs-ganesha-vfs"];

/// Replaces `root` with the packages and their dependencies. An empty `release` is this machine's.
pub fn unpack(root: &Path, architecture: &str, release: &str, packages: &[&str]) -> Result<()> {
    eprintln!("unpacking for {architecture}: {}", packages.join(", "));
    Tool::new("bash")
        .args(["-euo", "pipefail", "-c", include_str!("unpack.sh"), "unpack"])
        .arg(root)
        .args([architecture, release])
        .args(packages)
        .timeout(Duration::from_secs(1800))
        .ok()
        .map(drop)
}

/// The root of NFS-Ganesha for this machine, which is fetched once.
pub fn ganesha() -> Result<PathBuf> {
    let dir: PathBuf = caches()?.join(format!("ganesha-{GANESHA_RELEASE}-backports"));
    fs::create_dir_all(&dir)?;
    let lock: File = File::open(&dir)?;
    lock.lock()?;
    let [root, new]: [PathBuf; 2] = ["root", "new"].map(|name| dir.join(name));
    if !root.is_dir() {
        let architecture: String = Tool::new("dpkg").arg("--print-architecture").ok()?.stdout;
        unpack(&new, architecture.trim(), GANESHA_RELEASE, &GANESHA_PACKAGES)?;
        fs::rename(&new, &root)?;
        fs::remove_dir_all(dir.join("new.apt"))?;
    }
    Ok(root)
}

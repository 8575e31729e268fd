//! Unpacks Debian packages of any release and architecture into a directory, without installing them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::binaries::caches;
use crate::command::Tool;

/// Its own NFS-Ganesha 6.5 refuses to reopen a new read-only file, which breaks `git clone`. Its backports have a later one.
pub const GANESHA_RELEASE: &str = "trixie";
/// NFS-Ganesha, its module for local filesystems, and its RPC library. Cairn's safety depends on their internals, so a change of these
/// needs the long forms of the NFS suite. Debian signs its packages' checksums, and never uses a version twice.
pub const GANESHA: [(&str, &str); 3] = [
    ("nfs-ganesha", "15.13-4~bpo13+1"),
    ("nfs-ganesha-vfs", "15.13-4~bpo13+1"),
    ("libntirpc15.11", "15.11-3~bpo13+2"),
];
/// When Debian had those versions.
const GANESHA_TIME: &str = "20270103T081433Z";
/// Debian's archive as it was at the time that follows this.
const ARCHIVE: &str = "http://snapshot.debian.org/archive/debian/";
/// The environment variable with another one, such as a mirror of it. It replaces all times.
const ARCHIVE_VARIABLE: &str = "CAIRN_DEBIAN_ARCHIVE";

/// Replaces `root` with the packages and their dependencies. An empty `release` is this machine's. A package may be `NAME=VERSION`.
pub fn unpack(root: &Path, architecture: &str, release: &str, packages: &[&str]) -> Result<()> {
    eprintln!("unpacking for {architecture}: {}", packages.join(", "));
    unpack_as_of(GANESHA_TIME, root, architecture, release, packages)
}

/// The same for versions that Debian had at any of these times, which spaces separate.
pub fn unpack_as_of(times: &str, root: &Path, architecture: &str, release: &str, packages: &[&str]) -> Result<()> {
    let snapshots = times
        .split(' ')
        .chain([GANESHA_TIME])
        .map(|time| format!("{ARCHIVE}{time} "));
    let archives: String = std::env::var(ARCHIVE_VARIABLE).unwrap_or_else(|_| snapshots.collect());
    Tool::new("bash")
        .args(["-euo", "pipefail", "-c", include_str!("unpack.sh"), "unpack"])
        .arg(root)
        .args([architecture, release, &archives])
        .args(packages)
        .timeout(Duration::from_secs(1800))
        .ok()
        .map(drop)
}

/// Replaces `root` with the pinned NFS-Ganesha, and with no other.
pub fn unpack_ganesha(root: &Path, architecture: &str) -> Result<()> {
    let pinned: [String; 3] = GANESHA.map(|(name, version)| format!("{name}={version}"));
    unpack(
        root,
        architecture,
        GANESHA_RELEASE,
        &pinned.each_ref().map(String::as_str),
    )
    .with_context(|| {
        format!(
            "neither this machine's sources nor Debian's archive have {}: name another archive in {ARCHIVE_VARIABLE}",
            pinned[0]
        )
    })
}

/// The root of NFS-Ganesha for this machine, which is fetched once. If the pinned one cannot be had, this is the newest, and a skip.
pub fn ganesha() -> Result<PathBuf> {
    let dir: PathBuf = caches()?.join(format!("ganesha-{}", GANESHA.map(|(_, version)| version).join("_")));
    fs::create_dir_all(&dir)?;
    let lock: File = File::open(&dir)?;
    lock.lock()?;
    let [pinned, newest, new]: [PathBuf; 3] = ["pinned", "newest", "new"].map(|name| dir.join(name));
    if !pinned.is_dir() && !newest.is_dir() {
        let architecture: String = Tool::new("dpkg").arg("--print-architecture").ok()?.stdout;
        let root: &Path = match unpack_ganesha(&new, architecture.trim()) {
            Ok(()) => &pinned,
            Err(error) => {
                eprintln!("{error:#}");
                unpack(
                    &new,
                    architecture.trim(),
                    GANESHA_RELEASE,
                    &[GANESHA[0].0, GANESHA[1].0],
                )?;
                &newest
            }
        };
        fs::rename(&new, root)?;
        fs::remove_dir_all(dir.join("new.apt"))?;
    }
    if pinned.is_dir() {
        return Ok(pinned);
    }
    cairn_skip::skip(&format!(
        "NFS-Ganesha is not the version that releases have: remove {} to look for that again",
        dir.display()
    ));
    Ok(newest)
}

//! The Debian that files are taken from: this machine's, or packages of any architecture that were unpacked into a folder.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_tests::{Tool, debian};

/// A Debian system, by its root folder.
#[derive(Debug)]
pub struct System(PathBuf);

impl System {
    pub(crate) fn host() -> Self {
        Self("/".into())
    }

    /// Of the newest versions that this machine's release of Debian has.
    pub fn unpack(root: &Path, architecture: &str, packages: &[&str]) -> Result<Self> {
        debian::unpack(root, architecture, "", packages)?;
        Self::open(root)
    }

    /// Of packages that are unpacked already.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        Ok(Self(root.canonicalize()?))
    }

    /// Where one of its files is on this machine.
    pub fn file(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// The inverse of [`Self::file`]: the path within the system of a file on this machine.
    pub(super) fn inside(&self, file: &Path) -> Result<PathBuf> {
        Ok(Path::new("/").join(file.strip_prefix(&self.0)?))
    }

    pub(crate) fn dpkg_query(&self) -> Tool {
        Tool::new("dpkg-query").arg("--admindir").arg(self.file("var/lib/dpkg"))
    }
}

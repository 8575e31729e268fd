//! A tiny filesystem, for tests that fill one.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::Tool;

/// A small filesystem of its own, for as long as this lives.
#[derive(Debug)]
pub struct SmallFilesystem(PathBuf);

impl SmallFilesystem {
    /// One of 8 MiB.
    pub fn mount(at: &Path) -> Result<Self> {
        fs::create_dir_all(at)?;
        let mount = Tool::new("mount").args(["-t", "tmpfs", "-o", "size=8M", "none"]);
        mount.arg(at).ok()?;
        Ok(Self(at.to_owned()))
    }

    fn other_log(&self) -> PathBuf {
        self.0.join("other.log")
    }

    /// Somebody's log takes all that is left.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::create(self.other_log())?;
        while file.write_all(&[0; 4096]).is_ok() {}
        Ok(())
    }

    /// That log is removed.
    pub fn free_space(&self) -> Result<()> {
        Ok(fs::remove_file(self.other_log())?)
    }
}

impl Drop for SmallFilesystem {
    fn drop(&mut self) {
        // An engine may have files open there.
        let _ = Tool::new("umount").arg("--lazy").arg(&self.0).run();
    }
}

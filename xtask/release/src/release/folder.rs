//! The folder of a release: what its files are called, and their checksums.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use cairn_tests::Tool;

const SUMS: &str = "SHA256SUMS";

/// A release on disk.
pub struct Folder {
    /// Where its files are.
    pub dir: PathBuf,
    /// The version in their names.
    pub version: String,
}

impl Folder {
    /// `PROGRAM_VERSION_END`.
    pub fn file(&self, program: &str, end: &str) -> PathBuf {
        self.dir.join(format!("{program}_{}_{end}", self.version))
    }

    /// The image for all platforms, in OCI layout.
    pub fn image(&self) -> PathBuf {
        self.file("cairn", "image.tar")
    }

    /// The archives of Cairn's image and of the one for shared filesystems, each with its tag.
    pub fn images(&self) -> [(PathBuf, String); 2] {
        ["", crate::image::ganesha::SUFFIX].map(|suffix| {
            (
                self.file("cairn", &format!("image{suffix}.tar")),
                format!("{}{suffix}", self.version),
            )
        })
    }

    /// As Helm would call it.
    pub(super) fn chart(&self) -> PathBuf {
        self.dir.join(format!("cairn-{}.tgz", self.version))
    }

    /// The chart as a registry stores it, in OCI layout.
    pub fn chart_archive(&self) -> PathBuf {
        self.file("cairn", "chart.tar")
    }

    /// As krew wants it.
    pub(super) fn krew(&self) -> PathBuf {
        self.dir.join("cairn.yaml")
    }

    fn names(&self) -> Result<Vec<String>> {
        let mut names: Vec<String> = fs::read_dir(&self.dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<Result<_>>()?;
        names.sort();
        Ok(names)
    }

    /// Makes or empties it, unless it holds anything else than this release.
    pub(super) fn clear(&self) -> Result<()> {
        fs::create_dir_all(&self.dir).with_context(|| format!("cannot make {}", self.dir.display()))?;
        let (names, start): (Vec<String>, String) = (self.names()?, format!("cairn_{}_", self.version));
        if let Some(name) = names.iter().find(|name| {
            *name != SUMS
                && !name.trim_start_matches("kubectl-").starts_with(&start)
                && ![self.chart(), self.krew()].contains(&self.dir.join(name))
        }) {
            bail!(
                "{} holds {name}, which is no part of this release: name an empty folder with --output",
                self.dir.display()
            );
        }
        Ok(names.iter().try_for_each(|name| fs::remove_file(self.dir.join(name)))?)
    }

    /// Writes the checksums of its files.
    pub fn seal(&self) -> Result<()> {
        Ok(fs::write(
            self.dir.join(SUMS),
            Tool::new("sha256sum").args(self.names()?).dir(&self.dir).ok()?.stdout,
        )?)
    }

    pub(super) fn verify(&self) -> Result<()> {
        Tool::new("sha256sum")
            .args(["--check", SUMS])
            .dir(&self.dir)
            .ok()
            .map(drop)
            .with_context(|| {
                format!(
                    "{} holds no whole release: run this without --try first",
                    self.dir.display()
                )
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_is_cleared_and_a_changed_one_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder {
            dir: dir.path().to_owned(),
            version: "1.0.0".to_owned(),
        };
        fs::write(folder.image(), "a").unwrap();
        folder.seal().and_then(|()| folder.verify()).unwrap();
        fs::write(folder.image(), "b").unwrap();
        assert!(folder.verify().is_err());
        fs::write(dir.path().join("thesis"), "").unwrap();
        assert!(folder.clear().is_err() && folder.image().exists());
        fs::remove_file(dir.path().join("thesis")).unwrap();
        assert!(folder.clear().is_ok() && !folder.image().exists());
    }
}

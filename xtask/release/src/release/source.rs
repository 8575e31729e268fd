//! What git has: the tree of the last commit with the release's version in it, and the notes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use cairn_support::root;
use cairn_tests::Tool;

pub(super) struct Source {
    pub(super) dir: PathBuf,
    /// The time of the commit.
    pub(super) unix_s: u64,
}

fn git(repository: &Path, args: &[&str]) -> Result<String> {
    Ok(Tool::new("git")
        .args(args)
        .dir(repository)
        .ok()?
        .stdout
        .trim()
        .to_owned())
}

/// In the first line that begins with `start`, replaces the rest of the line with `end`.
pub(super) fn set(file: &Path, start: &str, end: &str) -> Result<()> {
    let text: String = fs::read_to_string(file)?;
    let line: &str = text.lines().find(|line| line.starts_with(start)).unwrap_or_default();
    ensure!(
        !line.is_empty(),
        "{} has no line that begins with `{start}`",
        file.display()
    );
    Ok(fs::write(
        file,
        text.replacen(&format!("\n{line}"), &format!("\n{start}{end}"), 1),
    )?)
}

/// Files that have not changed since the last build keep their times, so that they are not compiled again.
pub(super) fn export(work: &Path, version: &str) -> Result<Source> {
    if !git(root(), &["status", "--porcelain"])?.is_empty() {
        println!("warning: what is not committed is no part of the release");
    }
    let (fresh, dir) = (tempfile::tempdir()?, work.join("source"));
    Tool::new("bash")
        .args(["-o", "pipefail", "-c", r#"git archive HEAD | tar -x -C "$0""#])
        .arg(fresh.path())
        .dir(root())
        .ok()?;
    set(&fresh.path().join("Cargo.toml"), "version = ", &format!("{version:?}"))?;
    Tool::new("cargo")
        .args(["update", "--workspace"])
        .dir(fresh.path())
        .ok()?;
    fs::create_dir_all(&dir)?;
    Tool::new("rsync")
        .args(["-rlpc", "--delete"])
        .arg(fresh.path().join(""))
        .arg(&dir)
        .ok()?;
    Ok(Source {
        dir,
        unix_s: git(root(), &["log", "-1", "--format=%ct"])?.parse()?,
    })
}

/// The section of the changelog for this version, without its heading. A release candidate has that of its release.
pub(super) fn changes<'a>(changelog: &'a str, version: &str) -> Result<&'a str> {
    let release: &str = version.split_once('-').map_or(version, |(release, _)| release);
    let (_, changes): (&str, &str) = changelog
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'))
        .find(|(heading, _)| heading.split(' ').next() == Some(release))
        .with_context(|| format!("CHANGELOG.md has no section `## {release}`: write it, and commit it"))?;
    Ok(changes.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_the_version_s_section_of_the_changelog() {
        let changelog = "# Changelog\n\n## 1.0.10 (unreleased)\n\n### New\n\n- Ten\n\n## 1.0.1\n\n- One\n";
        assert_eq!(changes(changelog, "1.0.10-rc.1").unwrap(), "### New\n\n- Ten\n");
        assert_eq!(changes(changelog, "1.0.1").unwrap(), "- One\n");
        assert!(changes(changelog, "1.0.0").is_err());
    }

    #[test]
    fn the_changelog_has_this_version() {
        let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
        assert!(changes(&changelog, env!("CARGO_PKG_VERSION")).is_ok());
    }
}

//! The version of each Debian package that a release unpacks for its images.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use cairn_support::root;
use cairn_tests::{Tool, debian};

use super::toolchain::{PLATFORMS, Platform};
use crate::image::{self, System};

/// After its comment and the times, each line is `SET ARCHITECTURE NAME=VERSION`.
const FILE: &str = "xtask/release/debian.pins";
const COMMENT: &str = "# Written by `cargo xtask release --update-pins`.";
const TIME: &str = "time ";
/// The programs are linked with this machine's C library, and run with the image's.
const RELEASE: &str = "bookworm";

/// Packages that are unpacked together, with all that they depend on.
#[derive(Clone, Copy)]
pub(super) enum Set {
    Tools,
    Ganesha,
}

impl Set {
    fn prefix(self, architecture: &str) -> String {
        match self {
            Self::Tools => format!("tools {architecture} "),
            Self::Ganesha => format!("ganesha {architecture} "),
        }
    }

    fn pinned<'a>(self, file: &'a str, architecture: &str) -> Vec<&'a str> {
        let prefix: String = self.prefix(architecture);
        file.lines().filter_map(|line| line.strip_prefix(&prefix)).collect()
    }

    /// Replaces `dir` with exactly the packages that `source` pins.
    pub(super) fn unpack(self, source: &Path, dir: &Path, architecture: &str) -> Result<System> {
        let file: String = fs::read_to_string(source.join(FILE))?;
        let time: Option<&str> = file.lines().find_map(|line| line.strip_prefix(TIME));
        let pinned: Vec<&str> = self.pinned(&file, architecture);
        let release: &str = match self {
            Self::Tools => "",
            Self::Ganesha => debian::GANESHA_RELEASE,
        };
        println!("unpacking for {architecture}: {} pinned packages", pinned.len());
        let time: &str = time.context("the pins have no time")?;
        debian::unpack_as_of(time, dir, architecture, release, &pinned).context(
            "neither this machine's sources nor Debian's archive have the pinned packages: name another archive in \
             CAIRN_DEBIAN_ARCHIVE, or run `cargo xtask release --update-pins`",
        )?;
        let found: Vec<String> = versions(dir)?;
        let others: Vec<&String> = Vec::from_iter(found.iter().filter(|own| !pinned.contains(&own.as_str())));
        ensure!(others.is_empty(), "{FILE} does not pin {others:?}");
        System::open(dir)
    }
}

/// `NAME=VERSION` of each package in `dir`.
fn versions(dir: &Path) -> Result<Vec<String>> {
    let query: Tool = System::open(dir)?.dpkg_query();
    let listed: String = query
        .args(["--show", "--showformat=${Package}=${Version}\n"])
        .ok()?
        .stdout;
    Ok(listed.lines().map(str::to_owned).collect())
}

pub(super) fn check_machine() -> Result<()> {
    let system: String = fs::read_to_string("/etc/os-release")?;
    ensure!(
        system
            .lines()
            .any(|line| line.strip_prefix("VERSION_CODENAME=") == Some(RELEASE)),
        "a release is built on Debian {RELEASE}, whose packages it pins; `cargo xtask image` builds on others"
    );
    Ok(())
}

/// A time as `date` reads it, in the form of the archive's addresses.
fn time(text: &str) -> Result<String> {
    let said: String = Tool::new("date")
        .args(["-u", "-d", text, "+%Y%m%dT%H%M%SZ"])
        .ok()?
        .stdout;
    Ok(said.trim().to_owned())
}

/// When Debian's archive had what apt's lists in `dir` have. A mirror may lag by days, and a version that was replaced meanwhile is in no
/// snapshot of the present. The archive takes a snapshot within six hours. A suite that has not changed for a month is in any of them.
fn mirror_times(dir: &Path) -> Result<BTreeSet<String>> {
    let (mut times, oldest): (BTreeSet<String>, String) = (BTreeSet::new(), time("30 days ago")?);
    for list in fs::read_dir(dir)? {
        let path: PathBuf = list?.path();
        if path.to_string_lossy().ends_with("Release") {
            let release: String = fs::read_to_string(&path)?;
            let date: Option<&str> = release.lines().find_map(|line| line.strip_prefix("Date: "));
            times.extend(date.map(|date| time(&format!("{date} + 6 hours"))).transpose()?);
        }
    }
    Ok(times.split_off(&oldest))
}

/// Pins the newest versions, except for NFS-Ganesha itself.
pub(super) fn update(work: &Path) -> Result<()> {
    check_machine()?;
    let (mut times, mut pins): (BTreeSet<String>, String) = ([time("now")?].into(), String::new());
    let dir: &Path = &work.join("pins");
    for Platform(_, architecture, _) in PLATFORMS.into_iter().filter(|platform| platform.0 == "linux") {
        for set in [Set::Tools, Set::Ganesha] {
            match set {
                Set::Tools => debian::unpack(dir, architecture, "", &image::PACKAGES.map(|package| package.name))?,
                Set::Ganesha => debian::unpack_ganesha(dir, architecture)?,
            }
            times.extend(mirror_times(&dir.with_extension("apt").join("lists"))?);
            pins.extend(versions(dir)?.iter().map(|pin| set.prefix(architecture) + pin + "\n"));
            // The lists of packages are those of one release.
            fs::remove_dir_all(dir.with_extension("apt"))?;
        }
    }
    let times: String = Vec::from_iter(times).join(" ");
    fs::write(root().join(FILE), format!("{COMMENT}\n{TIME}{times}\n{pins}"))?;
    println!("wrote {FILE}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_that_lags_is_pinned_at_its_own_time() {
        let lists: tempfile::TempDir = tempfile::tempdir().unwrap();
        for (name, date) in [
            ("a_dists_security_InRelease", "Fri, 02 Jan 2099 22:59:00 UTC"),
            ("a_dists_stable_InRelease", "Sat, 10 Jun 2023 08:00:00 UTC"),
        ] {
            fs::write(lists.path().join(name), format!("Suite: x\nDate: {date}\n")).unwrap();
        }
        assert_eq!(
            Vec::from_iter(mirror_times(lists.path()).unwrap()),
            ["20990103T045900Z"]
        );
    }

    #[test]
    fn the_pins_have_the_images_tools_and_the_ganesha_that_is_tested() {
        let file: String = fs::read_to_string(root().join(FILE)).unwrap();
        for architecture in ["amd64", "arm64"] {
            let [tools, ganesha]: [Vec<&str>; 2] =
                [Set::Tools, Set::Ganesha].map(|set| set.pinned(&file, architecture));
            for package in image::PACKAGES {
                let start: String = format!("{}=", package.name);
                assert!(tools.iter().any(|pin| pin.starts_with(&start)), "{start}");
            }
            for (name, version) in debian::GANESHA {
                assert!(ganesha.contains(&format!("{name}={version}").as_str()), "{name}");
            }
        }
    }
}

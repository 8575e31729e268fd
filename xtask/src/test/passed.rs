//! Remembers which checks have passed on this machine, by a hash of all that their verdict depends on.
//!
//! That is: the check's definition; every file of the packages whose programs it runs, and of the members below them; the pages that
//! it reads; the lock file and all manifests, which fix the other crates and the profiles; the compiler and the C library; and the
//! environment variables that change a build or a test. A suite of real processes also depends on the test tools, the chart, the
//! kernel and Debian's installed packages. Only a pass without skipped tests is recorded, and a later failure removes it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_support::{caches, hex, root};
use cairn_tests::Tool;
use sha2::{Digest as _, Sha256};

use super::check::{Check, Stage, Work};
use super::workspace::Workspace;
use crate::sim;

/// Inputs of every build, as git's patterns. Any manifest can enable a feature of a shared crate; the last says how the simulator is built.
const COMMON: [&str; 4] = ["Cargo.lock", "*Cargo.toml", ".cargo", "xtask/src/sim.rs"];
/// Further inputs of real processes: in the checkout, and on the machine.
const OF_REAL: [&str; 6] = [
    "LICENSE",
    "xtask",
    "tests/src",
    "tests/kubernetes/tools",
    "charts",
    "crds",
];
const OF_MACHINE: [&str; 2] = ["/proc/version", "/var/lib/dpkg/status"];
/// Files outside a package's folder that its unit tests read.
const READ_BY_UNIT_TESTS: [(&str, &[&str]); 8] = [
    ("cairn-api", &["docs/reference"]),
    ("cairn-cli", &["tests/tests/backups/format-1.tar.xz"]),
    (
        "cairn-core",
        &[
            "docs/internals/recovery-table.md",
            "storage-engine/sim/tests/cluster/checkpoints.rs",
        ],
    ),
    ("cairn-csi", &["docs"]),
    (
        "cairn-engine",
        &["docs/operations/access-control.md", "storage-engine/api/proto"],
    ),
    ("cairn-operator", &["charts", "crds", "docs"]),
    ("cairn-tests", &["docs"]),
    ("xtask", &[".github", "CONTRIBUTING.md"]),
];
/// How the names of the environment variables begin that count.
const VARIABLES: [&str; 6] = [
    "CAIRN_",
    "CARGO_BUILD_",
    "CARGO_ENCODED_RUSTFLAGS",
    "CARGO_PROFILE_",
    "CARGO_TARGET_",
    "RUSTFLAGS",
];

/// The inputs of a check, as the file that exists once they have passed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Inputs(PathBuf);

impl Inputs {
    /// `None` for a check that always runs, or whose inputs cannot be listed, as outside a git checkout.
    pub(super) fn of(check: &Check, workspace: &Workspace) -> Option<Self> {
        let may_skip: bool = match check.stage {
            Stage::First => !check.is_real(),
            Stage::Rest => true,
            Stage::Long => false,
        };
        if !may_skip || check.is_command() {
            return None;
        }
        let machine = OF_MACHINE.iter().filter(|_| check.is_real());
        let machine: String = machine
            .map(|file| fs::read_to_string(file).unwrap_or_default())
            .collect();
        places(check, workspace)
            .and_then(|places| Self::read(places, &format!("{check:?} {machine}")))
            .inspect_err(|error| println!("{} cannot be skipped: {error:#}", check.name))
            .ok()
    }

    /// The files of one package, without its dependencies. They decide whether `cargo xtask check` runs its unit tests.
    pub(super) fn of_package(name: &str, dir: &Path) -> Option<Self> {
        let read = READ_BY_UNIT_TESTS.iter().filter(|(package, _)| *package == name);
        Self::read(
            BTreeSet::from_iter(read.flat_map(|(_, files)| files.iter().map(Path::new)).chain([dir])),
            name,
        )
        .ok()
    }

    fn read(mut places: BTreeSet<&Path>, definition: &str) -> Result<Self> {
        places.extend(COMMON.map(Path::new));
        let counts =
            |(name, _): &(OsString, OsString)| VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start));
        let setting: String = format!(
            "{definition} {} {} {:?}",
            Tool::new("rustc").arg("-vV").dir(root()).ok()?.stdout,
            Tool::new("getconf").arg("GNU_LIBC_VERSION").run()?.stdout,
            BTreeSet::from_iter(std::env::vars_os().filter(counts)),
        );
        Ok(Self(caches()?.join("passed").join(hash(root(), &places, &setting)?)))
    }

    /// The number of tests that passed with these inputs, if they have passed.
    pub(super) fn passed_before(&self) -> Option<u64> {
        fs::read_to_string(&self.0).ok()?.parse().ok()
    }

    pub(super) fn forget(&self) -> Result<()> {
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => Ok(removed?),
        }
    }

    pub(super) fn record(&self, tests: u64) -> Result<()> {
        fs::create_dir_all(self.0.parent().context("a file in no folder")?)?;
        Ok(fs::write(&self.0, tests.to_string())?)
    }
}

/// The files and folders that a check depends on, besides [`COMMON`].
fn places<'a>(check: &Check, workspace: &'a Workspace) -> Result<BTreeSet<&'a Path>> {
    let own: Option<&str> = match check.work {
        Work::Suite(name, _) | Work::Program(name, _) => Some(name),
        Work::Simulator(_) => Some(sim::PROGRAM),
        Work::Command(_) | Work::Unit(_) => None,
    };
    let programs = check.programs.iter().copied().chain(own);
    let packages: Vec<&str> = programs.map(|name| workspace.package_of(name)).collect::<Result<_>>()?;
    let mut places: BTreeSet<&Path> = workspace.folders(&packages)?;
    places.extend(check.pages.iter().copied().map(Path::new));
    if check.is_real() {
        places.extend(OF_REAL.map(Path::new));
    }
    Ok(places)
}

/// Of `setting`, and of the names, contents and executable bits of the files at `places` that git tracks or would track.
fn hash(checkout: &Path, places: &BTreeSet<&Path>, setting: &str) -> Result<String> {
    let list: Tool = Tool::new("git").args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"]);
    let listed: String = list.args(places).dir(checkout).ok()?.stdout;
    let mut hasher: Sha256 = Sha256::new_with_prefix(Sha256::digest(setting));
    for name in BTreeSet::from_iter(listed.split_terminator('\0')) {
        let content: Vec<u8> = match fs::read(checkout.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            read => read.with_context(|| format!("cannot read {name}"))?,
        };
        hasher.update(Sha256::digest(name));
        hasher.update(Sha256::digest(content));
        hasher.update((fs::metadata(checkout.join(name))?.permissions().mode() & 0o100).to_le_bytes());
    }
    Ok(hex(&hasher.finalize()))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::super::plan::CHECKS;
    use super::*;

    #[test]
    fn every_change_of_an_input_and_no_other_changes_the_hash() {
        let checkout: TempDir = tempfile::tempdir().unwrap();
        let path = |name: &str| checkout.path().join(name);
        let git = |args: &[&str]| Tool::new("git").args(args).dir(checkout.path()).ok().unwrap();
        let now = |setting: &str| hash(checkout.path(), &BTreeSet::from([Path::new("core")]), setting).unwrap();
        git(&["init"]);
        fs::create_dir(path("core")).unwrap();
        fs::write(path("core/a.rs"), "1").unwrap();
        let mut seen: BTreeSet<String> = BTreeSet::from([now("")]);
        git(&["add", "."]);
        fs::write(path("README.md"), "").unwrap();
        assert!(seen.contains(&now("")));
        assert!(seen.insert(now("another compiler")));
        fs::write(path("core/a.rs"), "2").unwrap();
        assert!(seen.insert(now("")), "changed");
        fs::set_permissions(path("core/a.rs"), fs::Permissions::from_mode(0o755)).unwrap();
        assert!(seen.insert(now("")), "made executable");
        fs::rename(path("core/a.rs"), path("core/b.rs")).unwrap();
        assert!(seen.insert(now("")), "renamed, and not yet added");
        fs::remove_file(path("core/b.rs")).unwrap();
        assert!(seen.insert(now("")), "removed");
    }

    #[test]
    fn a_suite_depends_on_the_programs_that_it_starts() {
        let workspace: Workspace = Workspace::read().unwrap();
        let depends = |name: &str, file: &str| {
            let check: &Check = CHECKS.iter().find(|check| check.name == name).unwrap();
            places(check, &workspace)
                .unwrap()
                .iter()
                .any(|place| root().join(file).starts_with(root().join(place)))
        };
        for file in [
            "storage-engine/core/src",
            "cli/src",
            "csi-driver/src",
            "tests/tests/backups",
            "xtask/src",
        ] {
            assert!(depends("backups", file), "{file}");
        }
        assert!(!depends("backups", "operator/src") && !depends("backups", "docs"));
        assert!(depends("commands of the manual", "docs"));
        assert!(depends("the chart", "charts/cairn") && !depends("the chart", "storage-engine/core/src"));
        assert!(depends("the budget of instructions", "storage-engine/core/src"));
        assert!(CHECKS.iter().all(|check| places(check, &workspace).is_ok()));
    }

    #[test]
    fn only_what_was_recorded_is_skipped() {
        let cache: TempDir = tempfile::tempdir().unwrap();
        let inputs: Inputs = Inputs(cache.path().join("passed/hash"));
        assert_eq!(inputs.passed_before(), None);
        inputs.record(7).unwrap();
        assert_eq!(inputs.passed_before(), Some(7));
        for _ in 0..2 {
            inputs.forget().unwrap();
            assert_eq!(inputs.passed_before(), None);
        }
    }
}

//! The workspace's packages and targets, as `cargo metadata` lists them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context, Result, ensure};
use cairn_support::cargo;
use serde::{Deserialize, Deserializer};

/// All members.
#[derive(Debug, Deserialize)]
pub(super) struct Workspace {
    packages: Vec<Package>,
}

#[derive(Debug, Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
    targets: Vec<Target>,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    name: String,
    /// Only a member of the workspace has one.
    path: Option<PathBuf>,
}

/// A library, a program, a test program, an example or a benchmark.
#[derive(Debug, Deserialize)]
pub(super) struct Target {
    pub(super) name: String,
    /// `lib`, `bin`, `test`, `example` or `bench`.
    #[serde(deserialize_with = "first")]
    pub(super) kind: String,
    /// Its first file.
    #[serde(rename = "src_path")]
    pub(super) source: PathBuf,
    /// Whether a plain `cargo test` runs its tests.
    #[serde(rename = "test")]
    pub(super) is_tested: bool,
}

fn first<'de, D: Deserializer<'de>>(list: D) -> Result<String, D::Error> {
    Ok(Vec::<String>::deserialize(list)?.into_iter().next().unwrap_or_default())
}

/// What cargo prints for these arguments.
pub(super) fn ask_cargo(args: &[&str]) -> Result<String> {
    let output: Output = cargo::command().args(args).output().context("cannot run cargo")?;
    ensure!(
        output.status.success(),
        "cargo {} failed: {}",
        args.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

impl Workspace {
    pub(super) fn read() -> Result<Self> {
        Ok(serde_json::from_str(&ask_cargo(&[
            "metadata",
            "--no-deps",
            "--format-version=1",
        ])?)?)
    }

    #[cfg(test)]
    pub(super) fn targets(&self) -> impl Iterator<Item = &Target> {
        self.packages.iter().flat_map(|package| &package.targets)
    }

    /// The name and the folder of the package that has the target with this first file.
    pub(super) fn owner(&self, source: &Path) -> Result<(&str, &Path)> {
        let owns = |package: &&Package| package.targets.iter().any(|target| target.source == source);
        let package: &Package = self
            .packages
            .iter()
            .find(owns)
            .with_context(|| format!("no package has {}", source.display()))?;
        Ok((&package.name, package.dir()))
    }

    /// The name of the package that has this program or test program.
    pub(super) fn package_of(&self, program: &str) -> Result<&str> {
        let is_it = |target: &Target| target.name == program && matches!(target.kind.as_str(), "bin" | "test");
        let package: Option<&Package> = self.packages.iter().find(|package| package.targets.iter().any(is_it));
        Ok(&package
            .with_context(|| format!("no package has the program {program}"))?
            .name)
    }

    /// The name and the folder of each package that has unit tests.
    pub(super) fn tested(&self) -> impl Iterator<Item = (&str, &Path)> {
        let tested = self
            .packages
            .iter()
            .filter(|package| package.targets.iter().any(|target| target.is_tested));
        tested.map(|package| (package.name.as_str(), package.dir()))
    }

    /// The folders of these packages and of all members that they depend on, directly or not.
    pub(super) fn folders(&self, names: &[&str]) -> Result<BTreeSet<&Path>> {
        let (mut found, mut open): (BTreeSet<&Path>, Vec<&str>) = (BTreeSet::new(), names.to_vec());
        while let Some(name) = open.pop() {
            let package: Option<&Package> = self.packages.iter().find(|package| package.name == name);
            let package: &Package = package.with_context(|| format!("the workspace has no package {name}"))?;
            if found.insert(package.dir()) {
                let members = package
                    .dependencies
                    .iter()
                    .filter(|dependency| dependency.path.is_some());
                open.extend(members.map(|dependency| dependency.name.as_str()));
            }
        }
        Ok(found)
    }
}

impl Package {
    fn dir(&self) -> &Path {
        self.manifest_path.parent().unwrap_or(&self.manifest_path)
    }
}

#[cfg(test)]
mod tests {
    use cairn_support::root;

    use super::*;

    #[test]
    fn the_inputs_of_the_simulator_include_what_the_core_depends_on() {
        let workspace: Workspace = Workspace::read().unwrap();
        let folders: BTreeSet<&Path> = workspace.folders(&["cairn-sim"]).unwrap();
        let has = |folder: &str| folders.contains(root().join(folder).as_path());
        assert!(has("storage-engine/sim") && has("storage-engine/core") && has("storage-engine/format"));
        assert!(!has("operator"));
    }

    /// A crate whose features differ is compiled twice, with all that depends on it.
    #[test]
    fn tests_enable_no_feature_that_the_demo_lacks() {
        let crates = |edges: &str| -> BTreeSet<String> {
            let tree: String = ask_cargo(&[
                "tree",
                "--workspace",
                "--edges",
                edges,
                "--prefix=none",
                "--format={p} {f}",
            ])
            .unwrap();
            tree.lines()
                .map(|line| line.trim_end_matches(" (*)").to_owned())
                .collect()
        };
        let (without, with): (BTreeSet<String>, BTreeSet<String>) =
            (crates("normal,build"), crates("normal,build,dev"));
        let changed: Vec<&String> = without.difference(&with).collect();
        assert!(
            changed.is_empty(),
            "enable in xtask/features/Cargo.toml what tests add to {changed:#?}"
        );
    }
}

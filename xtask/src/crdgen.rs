//! `cargo xtask crdgen`: generates the CRDs from the operator's types.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_support::cargo;
use cairn_tests::Tool;
use cairn_tests::cluster::scratch_dir;

/// Where they go: for everybody, and for the chart, which can only hold what is in its own folder.
const FOLDERS: [&str; 2] = ["crds", "charts/cairn/files/crds"];

pub(crate) fn run(root: &Path) -> Result<()> {
    write(root)?;
    println!("wrote the definitions to {}", FOLDERS.join(" and "));
    Ok(())
}

/// Fails if [`run`] would change a file.
pub(crate) fn check(root: &Path) -> Result<()> {
    let fresh: PathBuf = scratch_dir("crds")?;
    write(&fresh)?;
    for folder in FOLDERS {
        for entry in fs::read_dir(fresh.join(folder))? {
            let file: PathBuf = Path::new(folder).join(entry?.file_name());
            ensure!(
                fs::read(root.join(&file)).ok() == Some(fs::read(fresh.join(&file))?),
                "{} is out of date: run `cargo xtask crdgen`",
                file.display()
            );
        }
    }
    Ok(fs::remove_dir_all(fresh)?)
}

/// Asks the operator for them, so that this program need not be built with all that the operator needs.
fn write(root: &Path) -> Result<()> {
    FOLDERS
        .iter()
        .try_for_each(|folder| fs::create_dir_all(root.join(folder)))?;
    let operator: PathBuf = cargo::build(&["cairn-operator"])?.join("cairn-operator");
    Tool::new(operator)
        .arg("definitions")
        .args(FOLDERS)
        .dir(root)
        .ok()
        .map(drop)
}

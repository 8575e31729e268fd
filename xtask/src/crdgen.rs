//! `cargo xtask crdgen`: generates the CRDs from the operator's types.

use std::path::Path;

use anyhow::Result;
use cairn_support::cargo;
use cairn_tests::Tool;

/// Where they go: for everybody, and for the chart, which can only hold what is in its own folder.
const FOLDERS: [&str; 2] = ["crds", "charts/cairn/files/crds"];

/// Asks the operator for them, so that this program need not be built with all that the operator needs.
pub(crate) fn run(root: &Path) -> Result<()> {
    Tool::new(cargo::build(&["cairn-operator"])?.join("cairn-operator"))
        .arg("definitions")
        .args(FOLDERS)
        .dir(root)
        .ok()?;
    println!("wrote the definitions to {}", FOLDERS.join(" and "));
    Ok(())
}

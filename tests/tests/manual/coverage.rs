//! Checks that no task page shows an output that is not tested.

use std::fs;

use anyhow::{Result, ensure};

use crate::example::docs;
use crate::transcript::FENCE;

const SCRIPTS: [&str; 4] = [
    include_str!("local.rs"),
    include_str!("nodes.rs"),
    include_str!("standalone.rs"),
    include_str!("volumes.rs"),
];
/// This page shows the output of `e2fsck`, which depends on the installed version.
const EXEMPT: &str = "operations/filesystem-repair.md";

#[test]
fn every_page_with_outputs_is_run() -> Result<()> {
    for folder in ["kubernetes", "operations", "standalone", "start"] {
        for entry in fs::read_dir(docs().join(folder))? {
            let path: String = format!("{folder}/{}", entry?.file_name().to_string_lossy());
            let is_page: bool = docs()
                .join(&path)
                .extension()
                .is_some_and(|extension| extension == "md");
            if is_page && path != EXEMPT && fs::read_to_string(docs().join(&path))?.contains(FENCE) {
                ensure!(
                    SCRIPTS.iter().any(|script| script.contains(&path)),
                    "no test runs the example in docs/{path}"
                );
            }
        }
    }
    Ok(())
}

//! Checks that each task page shows an output, and that each output is tested.

use std::fs;

use anyhow::{Result, ensure};
use cairn_tests::manual::example::{commands, docs};

const STANDALONE_SCRIPTS: [&str; 5] = [
    include_str!("differences.rs"),
    include_str!("local.rs"),
    include_str!("nodes.rs"),
    include_str!("standalone.rs"),
    include_str!("volumes.rs"),
];
const KUBERNETES_SCRIPTS: [&str; 5] = [
    include_str!("../../kubernetes/src/scenarios/cloudnative_pg.rs"),
    include_str!("../../kubernetes/src/scenarios/examples/mistakes.rs"),
    include_str!("../../kubernetes/src/scenarios/examples/first_steps.rs"),
    include_str!("../../kubernetes/src/scenarios/examples/nodes.rs"),
    include_str!("../../kubernetes/src/scenarios/examples/volumes.rs"),
];
/// This page shows the output of `e2fsck`, which depends on the installed version.
const EXEMPT: &str = "operations/filesystem-repair.md";
/// Pages that explain or list, and describe no task.
const EXPLANATIONS: [&str; 8] = [
    "kubernetes/csi-driver.md",
    "operations/security.md",
    "start/comparison.md",
    "start/concepts.md",
    "start/glossary.md",
    "start/platforms.md",
    "start/requirements.md",
    "start/sizing.md",
];
/// The first needs a container engine, and the second shows screenshots instead.
const WITHOUT_OUTPUTS: [&str; 2] = ["start/from-source.md", "operations/dashboard.md"];

#[test]
fn every_task_page_has_an_example_that_is_run() -> Result<()> {
    for folder in ["kubernetes", "operations", "standalone", "start"] {
        for entry in fs::read_dir(docs().join(folder))? {
            let path: String = format!("{folder}/{}", entry?.file_name().to_string_lossy());
            if docs().join(&path).extension().is_none_or(|extension| extension != "md") || path == EXEMPT {
                continue;
            }
            let commands: Vec<(String, bool)> = commands(&path)?;
            for (command, has_output) in &commands {
                let is_for_kubernetes: bool = command.starts_with("kubectl ") || command.starts_with("helm ");
                let is_silent: bool = !is_for_kubernetes || command.contains(" > ");
                ensure!(*has_output || is_silent, "docs/{path} shows no output of `{command}`");
            }
            if !commands.is_empty() {
                let has_page = |script: &&str| script.contains(&format!("{path:?}"));
                let uses_kubectl: bool = commands.iter().any(|(command, _)| command.starts_with("kubectl "));
                let is_run: bool =
                    KUBERNETES_SCRIPTS.iter().any(has_page) || !uses_kubectl && STANDALONE_SCRIPTS.iter().any(has_page);
                ensure!(is_run, "no test runs the example in docs/{path}");
            } else {
                let is_listed: bool = EXPLANATIONS.contains(&&*path) || WITHOUT_OUTPUTS.contains(&&*path);
                ensure!(is_listed, "docs/{path} has no worked example in a `console` block");
            }
        }
    }
    Ok(())
}

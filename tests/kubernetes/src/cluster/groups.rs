//! The control groups below which a node's kubelet makes those of its pods.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cairn_tests::cgroup::{ROOT, is_version_2};
use cairn_tests::wait;

use super::plan::{Node, Plan, group_prefix};

/// How long the kernel may take to let go of a group whose processes were killed.
const EMPTY_LIMIT: Duration = Duration::from_secs(30);

/// The name of a node's group.
pub(crate) fn name(plan: &Plan, node: &Node) -> String {
    format!("{}{}", group_prefix(&plan.dir), node.name())
}

/// Makes a group in each hierarchy that there is.
pub(crate) fn make(name: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        let group = hierarchy.join(name);
        fs::create_dir_all(&group).with_context(|| format!("cannot make {}", group.display()))?;
        // Version 1 takes no process into a group before these are set.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if hierarchy.join(file).exists() {
                fs::write(group.join(file), fs::read(hierarchy.join(file))?)?;
            }
        }
    }
    Ok(())
}

/// Removes the groups whose names begin with `prefix`, with all below them. Their processes must have been killed.
pub(crate) fn remove(prefix: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        for entry in fs::read_dir(&hierarchy)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                let group = entry.path();
                wait::until("control groups are let go", EMPTY_LIMIT, || remove_tree(&group))?;
            }
        }
    }
    Ok(())
}

/// Groups are removed from the bottom up, and the kernel removes their files.
fn remove_tree(group: &Path) -> Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    fs::remove_dir(group).with_context(|| group.display().to_string())
}

/// One folder with version 2; one for each controller with version 1, where several names may lead to the same one.
fn hierarchies() -> Result<Vec<PathBuf>> {
    if is_version_2() {
        return Ok(vec![PathBuf::from(ROOT)]);
    }
    let entries = fs::read_dir(ROOT).with_context(|| format!("{ROOT}: are control groups mounted?"))?;
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    if found.is_empty() {
        bail!("{ROOT} is empty: control groups must be mounted");
    }
    Ok(found)
}

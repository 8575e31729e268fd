//! The references of what runs only in a cluster, held against its sources: conditions and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};

/// The text of all files below a path, without their tests.
fn sources(path: &Path) -> Result<String> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| sources(&entry?.path())).collect();
    }
    Ok(fs::read_to_string(path)?
        .split("#[cfg(test)]\nmod tests {")
        .take(1)
        .collect())
}

/// The string literals that follow a mark.
fn after<'a>(text: &'a str, mark: &str) -> BTreeSet<&'a str> {
    text.split(mark)
        .skip(1)
        .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
        .collect()
}

/// The page, if every reason that needs somebody has a remedy, and every remedy a reason.
pub(crate) fn conditions(root: &Path) -> Result<String> {
    let (code, remedies): (String, String) = (
        sources(&root.join("operator/src"))?,
        fs::read_to_string(root.join("operator/remedies.txt"))?,
    );
    let (mut open, mut tables): (BTreeSet<&str>, BTreeMap<&str, BTreeSet<String>>) =
        (after(&code, "State::Bad,"), BTreeMap::new());
    ensure!(open.len() > 10, "only {open:?} were found");
    for line in remedies.lines().filter(|line| !line.starts_with('#')) {
        let [reason, kinds, remedy] = line.split(" | ").collect::<Vec<&str>>()[..] else {
            bail!("not three fields: {line}")
        };
        ensure!(
            code.contains(&format!("{reason:?}")),
            "the operator never says {reason}"
        );
        open.remove(reason);
        for kind in kinds.split(' ') {
            tables
                .entry(kind)
                .or_default()
                .insert(format!("| `{reason}` | {remedy} |\n"));
        }
    }
    ensure!(open.is_empty(), "operator/remedies.txt lacks {open:?}");
    let mut text: String =
        "# Conditions\n\nThe reasons that need somebody, as `kubectl get cairn -o wide` and events show them.\n"
            .to_owned();
    for (kind, rows) in tables.into_iter().rev() {
        text += &format!(
            "\n## {kind}\n\n| reason | what to do |\n|---|---|\n{}",
            String::from_iter(rows)
        );
    }
    Ok(text)
}

#[test]
fn the_references_have_each_metric_of_operator_and_driver() -> Result<()> {
    let root: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let code: String = sources(&root.join("operator/src"))? + &sources(&root.join("csi-driver/src"))?;
    let names: BTreeSet<&str> = &after(&code, ".register(") | &after(&code, ".register_with_unit(");
    let page: String = fs::read_to_string(root.join("docs/reference/kubernetes-metrics.md"))?;
    ensure!(
        names.iter().all(|name| page.contains(name)) && page.matches("\n| `").count() == names.len(),
        "kubernetes-metrics.md should have {names:?}"
    );
    Ok(())
}

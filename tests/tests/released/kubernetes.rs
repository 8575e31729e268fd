//! The references of what runs only in a cluster, held against its sources: conditions and metrics.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_tests::files;
use serde_json::Value;

/// The text of all files below a path, without their tests.
fn sources(path: &Path) -> Result<String> {
    let mut code = String::new();
    for file in files::below(path)? {
        code.extend(fs::read_to_string(file)?.split("#[cfg(test)]\nmod tests {").next());
    }
    Ok(code)
}

/// The string literals that follow a mark.
fn after<'a>(text: &'a str, mark: &str) -> BTreeSet<&'a str> {
    text.split(mark).skip(1).filter_map(literal).collect()
}

/// The string literal with which a text begins.
fn literal(text: &str) -> Option<&str> {
    text.trim_start().strip_prefix('"')?.split('"').next()
}

/// The page, if every reason that needs somebody has a runbook, and every runbook's reason exists. `all` is what `cairn runbook` prints.
pub(crate) fn runbooks(root: &Path, all: &Value) -> Result<String> {
    let code: String = sources(&root.join("operator/src"))?;
    let mut open: BTreeSet<&str> = after(&code, "State::Bad,");
    // The reason is the second argument.
    let calls = code.split("Finding::bad(").skip(1);
    open.extend(calls.filter_map(|call| literal(call.split_once(',')?.1)));
    ensure!(open.len() > 10, "only {open:?} were found");
    let mut page: String =
        "# Runbooks\n\nEvery problem that `cairn status`, the dashboard, an alert, a condition or an event may name.\n\
                            `cairn runbook ID` prints the same. On Kubernetes, type `kubectl cairn` for `cairn`.\n"
            .to_owned();
    for one in all["runbooks"].as_array().into_iter().flatten() {
        let [id, severity, sentence, command, advice] =
            ["id", "severity", "sentence", "command", "advice"].map(|field| one[field].as_str().unwrap_or_default());
        page += &format!("\n## {id}\n\n{sentence}\n\n    {command}\n\n{advice}\n\n- Severity: {severity}\n");
        let (reason, resources): (&str, Vec<String>) = (
            one["reason"].as_str().unwrap_or(id),
            serde_json::from_value(one["resources"].clone())?,
        );
        if !resources.is_empty() {
            ensure!(
                code.contains(&format!("{reason:?}")),
                "the operator never says {reason}"
            );
            open.remove(reason);
            page += &format!(
                "- Reason `{reason}` in the conditions and events of: {}\n",
                resources.join(", ")
            );
        }
        match one["alert"]["for"].as_str() {
            Some("" | "0m") => page += &format!("- Alert `Cairn{id}`\n"),
            Some(time) => page += &format!("- Alert `Cairn{id}`, after {time}\n"),
            None => {}
        }
    }
    ensure!(open.is_empty(), "storage-engine/client/problems.toml lacks {open:?}");
    Ok(page)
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

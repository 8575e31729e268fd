//! The names that the manual shows, and that programs may have been written against: one line for each command, flag, JSON field, metric,
//! setting, field of a custom resource, value and object of the chart, and parameter of a storage class.
//!
//! `surface.txt` has those of the previous release. A line may be taken out only with an upgrade step in the changelog. The control API
//! has to last only for a rolling upgrade, which the suite `upgrade` checks.
//!
//! A new release gets its list from `cargo test --workspace --test released -- --ignored --nocapture` on its commit.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, Tool, metrics};
use serde_json::Value;

/// The names of the previous release.
const RELEASED: &str = include_str!("surface.txt");
/// The source that describes the settings.
const SETTINGS: &str = "storage-engine/engine/src/config/default.toml";
/// The kinds of the chart's objects that users refer to by name.
const NAMED_KINDS: [&str; 4] = ["CSIDriver", "DaemonSet", "Deployment", "StorageClass"];
const TIMEOUT: Duration = Duration::from_secs(120);

/// What is asked for JSON, in this order.
const QUESTIONS: [&str; 18] = [
    "volume create data --size 16MiB --iops 500",
    "snapshot create data --name one",
    "volume clone data@one copy",
    "volume list",
    "volume show copy",
    "volume export data",
    "volume limit data --iops none",
    "volume resize data --size 20MiB",
    "snapshot list data",
    "snapshot show data@one",
    "snapshot diff data one",
    "cluster status",
    "disk list",
    "disk scrub",
    "key status",
    "volume detach data",
    "volume delete copy",
    "snapshot delete data@one",
];

#[test]
fn nothing_that_was_released_is_missing() -> Result<()> {
    let present: BTreeSet<String> = surface()?;
    let missing: Vec<&str> = RELEASED.lines().filter(|line| !present.contains(*line)).collect();
    ensure!(
        missing.is_empty(),
        "missing since the previous release:\n{}",
        missing.join("\n")
    );
    Ok(())
}

#[test]
#[ignore = "prints the list of this commit, for a release"]
fn print_the_list() -> Result<()> {
    surface()?.iter().for_each(|line| println!("{line}"));
    Ok(())
}

fn surface() -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    kubernetes(&source, &mut lines)?;
    settings(&fs::read_to_string(source.join(SETTINGS))?, &mut lines);
    with_fresh(&ClusterOptions::default(), |cluster| {
        commands(cluster, &[], &mut lines)?;
        cluster.await_json("disk list", TIMEOUT, |list| list["disks"][0]["health"].is_object())?;
        for question in QUESTIONS {
            let answer = cluster.typed(question);
            let name = question.split(' ').take(2).collect::<Vec<_>>().join(" ");
            let answer: Value = answer.with_context(|| question.to_owned())?;
            fields(&format!("json {name}."), &answer, &mut lines);
        }
        let engine = &cluster.engines[0].config;
        let (_, page) = metrics::get(engine.at(engine.metrics), "/metrics")?;
        let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        lines.extend(names.filter_map(|line| Some(format!("metric {}", line.split(' ').next()?))));
        Ok(())
    })?;
    Ok(lines)
}

/// A command's help, and that of all below it.
fn commands(cluster: &Cluster, path: &[&str], lines: &mut BTreeSet<String>) -> Result<()> {
    let help = Tool::new(&cluster.binaries().cli).args(path).arg("--help").ok()?.stdout;
    let name = [&["cairn"], path].concat().join(" ");
    lines.insert(format!("command {name}"));
    for option in help.lines().map(str::trim_start).filter(|line| line.starts_with('-')) {
        let flag = option.split([' ', ',', '=']).find(|part| part.starts_with("--"));
        lines.extend(flag.map(|flag| format!("flag {name} {flag}")));
    }
    subcommands(&help).try_for_each(|below| commands(cluster, &[path, &[below]].concat(), lines))
}

/// The commands that a help text lists.
pub(crate) fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    sections
        .filter(|(heading, _)| heading.ends_with(':') && heading.to_lowercase().contains("commands"))
        .flat_map(|(_, rows)| rows.lines())
        .filter_map(|row| row.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
}

/// All fields of a value, by their paths. `prefix` stands before each.
fn fields(prefix: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            for (key, inner) in object {
                lines.insert(format!("{prefix}{key}"));
                fields(&format!("{prefix}{key}."), inner, lines);
            }
        }
        Value::Array(items) => {
            let prefix: String = format!("{}[].", prefix.trim_end_matches('.'));
            for item in items {
                fields(&prefix, item, lines);
            }
        }
        _ => {}
    }
}

/// The fields of custom resources, the chart's values and objects, and the parameters of storage classes.
fn kubernetes(source: &Path, lines: &mut BTreeSet<String>) -> Result<()> {
    let read = |path: &str| fs::read_to_string(source.join(path)).with_context(|| format!("cannot read {path}"));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for file in fs::read_dir(source.join("crds"))? {
        let definition: Value = serde_saphyr::from_str(&fs::read_to_string(file?.path())?)?;
        let kind: String = text(&definition["spec"]["names"]["kind"]);
        for version in definition["spec"]["versions"].as_array().into_iter().flatten() {
            let name: String = format!("crd {kind}/{}", text(&version["name"]));
            let parts: &Value = &version["schema"]["openAPIV3Schema"]["properties"];
            properties(&name, &parts["spec"], lines);
            properties(&format!("{name} status"), &parts["status"], lines);
        }
    }
    let values: Value = serde_saphyr::from_str(&read("charts/cairn/values.yaml")?)?;
    fields("value ", &values, lines);
    let objects: Vec<Value> = serde_saphyr::from_multiple(&read("charts/rendered.yaml")?)?;
    for object in objects {
        let kind: String = text(&object["kind"]);
        if NAMED_KINDS.contains(&kind.as_str()) {
            lines.insert(format!("object {kind} {}", text(&object["metadata"]["name"])));
        }
    }
    // A test of the driver writes the table that follows the page's first comment.
    let page: String = read("docs/kubernetes/storage-classes.md")?;
    let table: &str = page.split("<!--").nth(1).context("no table of parameters")?;
    let names = table
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next());
    lines.extend(names.map(|name| format!("parameter {name}")));
    Ok(())
}

/// All fields that a schema declares, by their paths and with their types.
fn properties(path: &str, schema: &Value, lines: &mut BTreeSet<String>) {
    for (key, inner) in schema["properties"].as_object().into_iter().flatten() {
        lines.insert(format!("{path}.{key} {}", inner["type"].as_str().unwrap_or("any")));
        properties(&format!("{path}.{key}"), inner, lines);
    }
    if let Some(items) = schema.get("items") {
        properties(&format!("{path}[]"), items, lines);
    }
}

/// Sections and keys; those that are commented out are there for those who want them.
fn settings(text: &str, lines: &mut BTreeSet<String>) {
    let mut section = "";
    for line in text.lines() {
        let line = line.strip_prefix('#').unwrap_or(line);
        if line.starts_with('[') {
            section = line.trim();
        } else if let Some((key, _)) = line.split_once(" = ").filter(|(key, _)| !key.contains(' ')) {
            lines.insert(format!("setting {section} {key}").replace("  ", " "));
        }
    }
}

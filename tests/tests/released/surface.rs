//! What programs may have been written against: one line for each command, flag, JSON field, metric, call and field of the control API, and
//! setting. None of a release's list may be missing.
//!
//! A new release gets its list from `cargo test --workspace --test released -- --ignored --nocapture` on its commit.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, Tool, metrics, schema};
use serde_json::Value;

/// Where the sources are that describe the control API and the settings.
const PROTOCOL: &str = "storage-engine/api/proto/control.proto";
const SETTINGS: &str = "storage-engine/engine/src/config/default.toml";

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
    let present = surface()?;
    for release in super::releases()? {
        let list = release.join("surface.txt");
        let released = fs::read_to_string(&list).with_context(|| format!("no {}", list.display()))?;
        let missing: Vec<&str> = released.lines().filter(|line| !present.contains(*line)).collect();
        ensure!(
            missing.is_empty(),
            "missing since {}:\n{}",
            release.display(),
            missing.join("\n")
        );
    }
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
    lines.extend(schema::declarations(&fs::read_to_string(source.join(PROTOCOL))?));
    settings(&fs::read_to_string(source.join(SETTINGS))?, &mut lines);
    with_fresh(&ClusterOptions::default(), |cluster| {
        commands(cluster, &[], &mut lines)?;
        for question in QUESTIONS {
            let answer = cluster.json(&question.split(' ').collect::<Vec<_>>());
            let name = question.split(' ').take(2).collect::<Vec<_>>().join(" ");
            fields(&name, &answer.with_context(|| question.to_owned())?, &mut lines);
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

/// All fields of an answer, by their paths.
fn fields(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            for (key, inner) in object {
                let path = format!("{path}.{key}");
                lines.insert(format!("json {path}"));
                fields(&path, inner, lines);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| fields(&format!("{path}[]"), item, lines)),
        _ => {}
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

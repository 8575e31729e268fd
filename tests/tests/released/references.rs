//! The pages of the manual that are made of what programs say of themselves: commands, metrics, settings, resources and Helm values.
//!
//! `cargo xtask references` writes them; this suite refuses those that are out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, Tool, metrics};

use crate::chart;

/// With this in the environment the pages are written, not looked at.
const WRITES: &str = "CAIRN_UPDATE";
const MADE: &str = "<!-- Made by `cargo xtask references`. -->\n";

#[test]
fn references_are_fresh() -> Result<()> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let settings = fs::read_to_string(source.join("storage-engine/engine/src/config/default.toml"))?;
    let mut pages = vec![("docs/reference/configuration.md", configuration(&settings))];
    let values: String = chart::values(&fs::read_to_string(source.join("charts/cairn/values.yaml"))?);
    pages.push(("docs/reference/helm-values.md", format!("{MADE}{values}")));
    let resources: String = chart::resources(&source.join("crds"))?;
    pages.push(("docs/reference/custom-resources.md", format!("{MADE}{resources}")));
    // Engines with certificates have metrics of those, too.
    let options = ClusterOptions::default().certified();
    with_fresh(&options, |cluster| {
        let mut text = format!("{MADE}# Commands\n");
        commands(&cluster.binaries().cli, &[], &mut text)?;
        pages.push(("docs/reference/commands.md", text));
        let mut text: String = format!("{MADE}# Flags of the daemons\n");
        for name in ["cairn-engine", "cairn-csi", "cairn-operator"] {
            commands(&cluster.binaries().cli.with_file_name(name), &[], &mut text)?;
        }
        pages.push(("docs/reference/daemons.md", text));
        cluster.typed("volume create data --size 16MiB")?;
        Client::connect(&cluster.engines[0].nbd_tcp(), "data")?.read(0, 4096)?;
        let runbooks: String = crate::kubernetes::runbooks(&source, &cluster.typed("runbook")?)?;
        pages.push(("docs/runbooks.md", format!("{MADE}{runbooks}")));
        pages.push((
            "charts/cairn/files/alerts.yaml",
            cluster.cairn().arg("alerts").ok()?.stdout,
        ));
        let mut scrapes = Vec::new();
        for engine in &cluster.engines {
            scrapes.push(metrics::get(engine.config.at(engine.config.metrics), "/metrics")?.1);
        }
        pages.push(("docs/reference/metrics.md", measured(&scrapes)));
        Ok(())
    })?;
    for (name, text) in pages {
        let page = source.join(name);
        if std::env::var_os(WRITES).is_some() {
            fs::write(&page, text)?;
        } else {
            let is_fresh = fs::read_to_string(&page).is_ok_and(|there| there == text);
            ensure!(is_fresh, "{name} is out of date: run `cargo xtask references`");
        }
    }
    Ok(())
}

/// What a command says of itself, and then all below it. What every command takes is told once.
fn commands(program: &Path, path: &[&str], text: &mut String) -> Result<()> {
    let help = Tool::new(program).args(path).arg("--help").ok()?.stdout;
    let mut part: &str = "";
    let mut told = String::new();
    for line in help.lines() {
        if line.ends_with(':') && !line.starts_with(' ') {
            part = line;
        }
        if part != "Global options:" || path.is_empty() || line.starts_with("Examples:") {
            writeln!(told, "{}", line.trim_end())?;
        }
    }
    let name = [&[&*program.file_name().unwrap_or_default().to_string_lossy()], path]
        .concat()
        .join(" ");
    write!(text, "\n## {name}\n\n```text\n{}\n```\n", told.trim_end())?;
    crate::surface::subcommands(&help).try_for_each(|name| commands(program, &[path, &[name]].concat(), text))
}

/// The labels of metrics that have no sample in a healthy test cluster, by the start of their names.
const RARE_LABELS: [(&str, &[&str]); 5] = [
    ("cairn_disk_", &["disk"]),
    ("cairn_disk_nvme_", &["path"]),
    ("cairn_node_isolated", &["peer"]),
    ("cairn_quota_", &["resource", "tenant"]),
    ("cairn_volume_", &["volume"]),
];

/// The metrics of engines, by their names.
fn measured(scrapes: &[String]) -> String {
    let (mut kinds, mut rows) = (BTreeMap::new(), BTreeMap::new());
    let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in scrapes.iter().flat_map(|scrape| scrape.lines()) {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kinds.insert(name, kind);
        } else if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            rows.insert(name, help);
        } else if let Some((name, rest)) = line.split_once('{') {
            let inside = rest.split_once('}').map_or("", |(inside, _)| inside);
            let names = inside.split(',').filter_map(|label| label.split('=').next());
            labels.entry(name).or_default().extend(names);
        }
    }
    let mut text = format!(
        "{MADE}# Metrics\n\nWhat an engine reports at `/metrics`. [Monitoring](../operations/monitoring.md) has alerts and dashboards.\n\n\
         | metric | kind | labels | what it is |\n|---|---|---|---|\n"
    );
    for (name, help) in rows {
        let kind = kinds.get(name).copied().unwrap_or("unknown");
        let shown = if kind == "counter" {
            format!("{name}_total")
        } else {
            name.to_owned()
        };
        let mut found: BTreeSet<&str> = BTreeSet::new();
        let samples = labels.iter().filter(|(sample, _)| sample.starts_with(name));
        samples.for_each(|(_, names)| found.extend(names.iter().copied().filter(|label| *label != "le")));
        let rare = RARE_LABELS.iter().filter(|(prefix, _)| name.starts_with(prefix));
        found.extend(rare.flat_map(|(_, names)| names.iter().copied()));
        let found: Vec<&str> = found.into_iter().collect();
        // The format ends each description with a full stop.
        let help = help.trim_end_matches('.');
        text += &format!("| `{shown}` | {kind} | {} | {help} |\n", found.join(", "));
    }
    text
}

/// The settings of an engine, by section. What stands above a key explains it, and those right behind it.
fn configuration(settings: &str) -> String {
    let mut text = format!("{MADE}# Configuration of an engine\n\n");
    let (mut said, mut is_table) = (Vec::new(), false);
    for line in settings.lines().chain([""]) {
        let bare = line.strip_prefix('#').unwrap_or(line);
        let key = bare.split_once(" = ").filter(|(key, _)| !key.contains(' '));
        if let Some((key, value)) = key {
            if !is_table {
                text += "| key | default, or an example | |\n|---|---|---|\n";
            }
            let sign = if line.starts_with('#') { "" } else { "**" };
            let meaning = said.join(" ").replace('|', "\\|");
            text += &format!("| {sign}`{key}`{sign} | `{value}` | {meaning} |\n");
            (said, is_table) = (Vec::new(), true);
        } else if bare.starts_with('[') {
            let blank = if is_table { "\n" } else { "" };
            text += &format!("{blank}## {bare}\n\n");
            if !said.is_empty() {
                text += &format!("{}\n\n", said.join(" "));
            }
            (said, is_table) = (Vec::new(), false);
        } else if bare.trim().is_empty() {
            if !said.is_empty() {
                text += &format!("{}\n\n", said.join(" "));
            }
            said = Vec::new();
        } else {
            said.push(bare.trim());
        }
    }
    text.trim_end().to_owned() + "\n"
}

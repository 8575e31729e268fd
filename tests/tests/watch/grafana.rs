//! Every expression of the chart's dashboards has an answer on real engines.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::prometheus::Prometheus;
use cairn_tests::{ClusterOptions, wait};
use serde_json::Value;

use crate::scene::{TIMEOUT, create_claimed, load, named_file};

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Those of its panels and of its variables.
fn expressions(dashboard: &Value) -> Result<Vec<String>> {
    let mut found: Vec<String> = Vec::new();
    for panel in items(&dashboard["panels"]) {
        let words: [&Value; 3] = [
            &panel["title"],
            &panel["description"],
            &panel["fieldConfig"]["defaults"]["unit"],
        ];
        ensure!(
            words.iter().all(|word| word.is_string()) && panel["datasource"]["uid"] == "${datasource}",
            "{panel}"
        );
        found.extend(
            items(&panel["targets"])
                .iter()
                .filter_map(|target| target["expr"].as_str().map(str::to_owned)),
        );
    }
    for variable in items(&dashboard["templating"]["list"])
        .iter()
        .filter(|variable| variable["type"] == "query")
    {
        let (function, rest) = variable["query"]
            .as_str()
            .and_then(|query| query.strip_suffix(')')?.split_once('('))
            .context("no query")?;
        found.push(match (function, rest.split_once(", ")) {
            ("label_values", Some((metric, label))) => format!(r#"{metric}{{{label}!=""}}"#),
            _ => rest.to_owned(),
        });
    }
    Ok(found)
}

#[test]
fn every_expression_has_an_answer() -> Result<()> {
    let mut all: Vec<String> = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/cairn/files/grafana"))? {
        all.extend(expressions(&serde_json::from_slice(&fs::read(entry?.path())?)?)?);
    }
    ensure!(all.len() > 30, "only {all:?}");
    with_fresh(&ClusterOptions::default(), |cluster| {
        create_claimed(cluster, "v", "shop/\"da\\ta\"\n", 16 << 20)?;
        cluster.typed("volume limit v --iops 50")?;
        let (prometheus, load) = (
            Prometheus::start(&named_file("CAIRN_PROMETHEUS")?, cluster, true)?,
            load(cluster, 0, "v", 0)?,
        );
        for expression in &all {
            let expression: String = expression
                .replace("$__rate_interval", "1m")
                .replace("$job", "cairn-engines")
                .replace("$volume", "v");
            wait::until_true(&expression, TIMEOUT, || {
                Ok(prometheus
                    .query(&expression)?
                    .iter()
                    .any(|series| series["value"][1] != "NaN"))
            })?;
        }
        println!("{} expressions have an answer", all.len());
        load.stop().map(drop)
    })
}

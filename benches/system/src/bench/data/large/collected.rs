//! What long and random writes cost on a disk that garbage collection has aged, in the proportions of 4 TiB.

use anyhow::Result;
use cairn_support::progress;
use serde_json::{Map, Value};

use crate::bench::data::core::{measure, number};
use crate::bench::data::{Report, Stage};

/// Of 8 MiB each.
const SEGMENTS: &str = "1024";
/// The JSON's keys, and the most that they should be at 80%.
const KEYS: [(&str, Option<f64>); 13] = [
    ("sequential_written", Some(1.5)),
    ("sequential_read", Some(0.9)),
    ("sequential_ios_per_mib", Some(20.0)),
    ("sequential_mib_per_s", None),
    ("sequential_longest_ms", None),
    ("burst_written", Some(1.15)),
    ("growth_written", None),
    ("growth_mib_per_s", None),
    ("growth_longest_ms", None),
    ("database_written", Some(2.8)),
    ("database_read", None),
    ("uniform_written", Some(3.9)),
    ("uniform_read", None),
];
const HEAD: [&str; 4] = ["full, %", "figure", "measured", "goal"];
const NOTE: &str = "Bytes on the disk for each byte of the client, on 8 GiB that were filled in random order and overwritten three times. \
     sequential: a third of the data, until the pool is full again. burst: 2.5% of the capacity after idle time. growth: a twelfth of it, \
     without idle time. Times are those of a modelled disk of 1 GiB/s. The same in every run.";

pub(super) fn run(stage: &Stage) -> Result<Report> {
    stage.core_bench()?;
    let mut report: Report = Report::new("a disk aged by garbage collection", &HEAD, NOTE);
    for &percent in &stage.large.fill_percent {
        let object: Value = progress::during(&format!("large: ageing a disk that is {percent}% full"), |_| {
            figures(stage, percent)
        })?;
        for (key, goal) in KEYS {
            let value: f64 = number(&object, key)?;
            let verdict = |most: f64| format!("{most}: {}", if value <= most { "met" } else { "MISSED" });
            let verdict: String = goal.filter(|_| percent == 80).map(verdict).unwrap_or_default();
            report
                .rows
                .push(vec![percent.to_string(), key.to_owned(), value.to_string(), verdict]);
        }
        report.json.push(object);
    }
    Ok(report)
}

fn figures(stage: &Stage, percent: u64) -> Result<Value> {
    let mut object: Map<String, Value> = Map::from_iter([("fill_percent".to_owned(), percent.into())]);
    for pattern in ["uniform", "database"] {
        let found: Vec<Value> = measure(stage, &["collected", pattern, SEGMENTS, &percent.to_string()])?;
        object.extend(found.iter().filter_map(Value::as_object).flat_map(Map::clone));
    }
    Ok(object.into())
}

//! Prints the progress while seeds run, and the summary and failures afterwards.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use cairn_sim::campaign::Summary;
use cairn_sim::check::Violation;
use cairn_sim::coverage::{Feature, Meetings};
use cairn_sim::run::Watch;
use cairn_sim::scenario::Scenario;
use cairn_sim::shrink::{shrink, to_json};
use strum::VariantArray;

pub(crate) fn progress(summary: &Summary, elapsed: Duration) {
    let (runs, failed, (ms, slowest)) = (summary.runs, summary.failures.len(), &summary.slowest);
    let (seconds, minutes): (u64, u64) = (elapsed.as_secs(), summary.simulated_s / 60);
    println!(
        "{runs} runs in {seconds} s, {minutes} simulated minutes, the slowest {ms} ms ({slowest}): {failed} failed"
    );
}

fn meetings(title: &str, rows: &BTreeMap<impl Debug, Meetings>) {
    let names: Vec<String> = Feature::VARIANTS
        .iter()
        .map(|feature| format!("{:>8}", format!("{feature:?}")))
        .collect();
    println!("{title}\n{:18}{}", "", names.concat());
    for (name, row) in rows {
        let cells: Vec<String> = row.values().map(|runs| format!("{runs:>8}")).collect();
        println!("  {:16}{}", format!("{name:?}"), cells.concat());
    }
}

/// What many runs came to.
pub(crate) fn summary(summary: &Summary, elapsed: Duration) {
    println!("rows of the recovery table (docs/internals/recovery-table.md), by recoveries that met them:");
    for (row, count) in &summary.rows.0 {
        println!("{count:>12}  {}", row.name());
    }
    let never: Vec<&str> = summary.rows.never().map(|row| row.name()).collect();
    println!("rows that were never met: {never:?}\nwhat happened:");
    for (what, count) in &summary.counts {
        println!("{count:>12}  {what}");
    }
    println!("checkpoints and collection: {:?}", summary.space);
    meetings("runs in which a feature met a fault:", &summary.coverage.faults);
    meetings(
        "runs in which two features met in one volume:",
        &summary.coverage.features,
    );
    println!("pairs of features that never met: {:?}", summary.coverage.missing());
    progress(summary, elapsed);
}

pub(crate) fn violation(run: &str, violation: &Violation) {
    println!("\n{run} fails: {:?} at {}", violation.check, violation.place);
    for line in violation.message.lines().take(40) {
        println!("  {line}");
    }
}

/// Looks for the smallest scenario that fails in the same way, and prints it.
pub(crate) fn smallest(scenario: &Scenario, watch: Watch, found: &Violation) {
    let (smallest, found): (Scenario, Violation) = shrink(scenario, watch, found);
    violation(&format!("with {} faults, it still", smallest.faults.len()), &found);
    println!(
        "save this to a file and replay it with --scenario FILE:\n{}",
        to_json(&smallest)
    );
}

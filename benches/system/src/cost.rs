//! `cargo xtask cost`: counts the instructions of the core's operations with callgrind, and checks them against a
//! budget.
//!
//! The counts do not depend on a machine's speed or load, but on its compiler, C library and architecture. If those
//! differ from the budget's, the counts are only shown.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, GCC, VALGRIND};
use cairn_support::{product, root, table, target_dir};
use cairn_tests::Tool;
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::callgrind;

const BUDGET: &str = "benches/budget.json";
/// Percent above the budget that pass.
const SLACK: u64 = 3;
/// Percent that idle volumes may add to an operation.
const IDLE_SLACK: u64 = 5;
/// A function is recorded if it has this part of an operation's instructions, as a divisor.
const NAMED_PART: u64 = 100;

#[derive(Debug, Default, Args)]
pub(crate) struct Options {
    /// Write the counts as the new budget; say why in the commit
    #[arg(long)]
    record: bool,
}

#[derive(Serialize, Deserialize)]
struct Budget {
    toolchain: String,
    operations: BTreeMap<String, Cost>,
}

/// Instructions of one operation.
#[derive(Serialize, Deserialize, Default)]
struct Cost {
    total: u64,
    functions: BTreeMap<String, u64>,
}

impl Cost {
    /// Of callgrind's profile of so many operations. The line behind a call repeats what the callee has.
    fn parse(profile: &str, count: u64) -> Self {
        let (mut own, mut function, mut lines): (BTreeMap<&str, u64>, &str, _) = (BTreeMap::new(), "", profile.lines());
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("fn=") {
                function = name;
            } else if line.starts_with("calls=") {
                lines.next();
            } else if line.starts_with(|first: char| first.is_ascii_digit()) {
                *own.entry(function).or_default() += line
                    .split(' ')
                    .nth(1)
                    .and_then(|number| number.parse().ok())
                    .unwrap_or(0);
            }
        }
        let total: u64 = own.values().sum();
        own.retain(|_, cost| *cost * NAMED_PART >= total);
        Self {
            total: total / count,
            functions: own
                .into_iter()
                .map(|(name, cost)| (name.to_owned(), cost / count))
                .collect(),
        }
    }

    /// Says by how much it is too much, and where.
    fn excess(&self, allowed: &Self, percent: u64) -> Option<String> {
        let growth = |name: &str, cost: u64| cost.saturating_sub(allowed.functions.get(name).copied().unwrap_or(0));
        let mut grown: Vec<(u64, &String)> = self
            .functions
            .iter()
            .map(|(name, cost)| (growth(name, *cost), name))
            .filter(|(more, _)| *more > 0)
            .collect();
        grown.sort_unstable();
        let lines: Vec<String> = grown
            .iter()
            .rev()
            .take(5)
            .map(|(more, name)| format!("\n    +{more} {name}"))
            .collect();
        (self.total * 100 > allowed.total * (100 + percent)).then(|| {
            format!(
                "{} instructions instead of {}{}",
                self.total,
                allowed.total,
                lines.concat()
            )
        })
    }
}

fn measure() -> Result<Budget> {
    apt::ensure(&[GCC, VALGRIND])?;
    let program: PathBuf = product::build_cost()?;
    let profiles: PathBuf = target_dir().join("cost");
    fs::create_dir_all(&profiles)?;
    let ran = callgrind::command(&profiles)
        .args([
            "--toggle-collect=cairn_cost::measured",
            "--dump-after=cairn_cost::measured",
        ])
        .arg(program)
        .timeout(Duration::from_secs(1800))
        .ok()?;
    let mut operations: BTreeMap<String, Cost> = BTreeMap::new();
    for (number, line) in (1..).zip(ran.stdout.lines()) {
        let ((count, name), path) = (
            line.split_once(' ').context("no count")?,
            profiles.join(format!("callgrind.{number}")),
        );
        let cost = Cost::parse(&fs::read_to_string(&path)?, count.parse()?);
        ensure!(cost.total > 0, "nothing was counted of {name}");
        fs::rename(path, profiles.join(name.replace(", ", "-").replace(' ', "-")))?;
        operations.insert(name.to_owned(), cost);
    }
    let (compiler, library) = (
        Tool::new("rustc").arg("--version").ok()?,
        Tool::new("getconf").arg("GNU_LIBC_VERSION").ok()?,
    );
    Ok(Budget {
        toolchain: [compiler.stdout.trim(), library.stdout.trim(), std::env::consts::ARCH].join(", "),
        operations,
    })
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (found, none): (Budget, Cost) = (measure()?, Cost::default());
    if options.record {
        fs::write(root().join(BUDGET), serde_json::to_string_pretty(&found)? + "\n")?;
    }
    let budget: Budget = serde_json::from_slice(&fs::read(root().join(BUDGET))?).context(BUDGET)?;
    let is_comparable: bool = found.toolchain == budget.toolchain;
    let (mut rows, mut failures): (Vec<Vec<String>>, Vec<String>) = Default::default();
    for (name, cost) in &found.operations {
        let allowed: &Cost = budget.operations.get(name).unwrap_or(&none);
        rows.push(vec![name.clone(), cost.total.to_string(), allowed.total.to_string()]);
        failures.extend(
            cost.excess(allowed, SLACK)
                .filter(|_| is_comparable)
                .map(|excess| format!("{name}: {excess}")),
        );
        let alone: Option<&Cost> = name
            .strip_suffix(", 1000 volumes")
            .filter(|name| *name != "idle tick")
            .and_then(|name| found.operations.get(name));
        failures.extend(
            alone
                .and_then(|alone| cost.excess(alone, IDLE_SLACK))
                .map(|excess| format!("{name}, against one volume: {excess}")),
        );
    }
    table::print(&["operation", "instructions", "budget"], &rows);
    ensure!(
        failures.is_empty(),
        "{}\nProfiles are in target/cost. If this is meant: `cargo xtask cost --record`",
        failures.join("\n")
    );
    if !is_comparable {
        cairn_skip::skip(&format!(
            "the budget is for {}; this is {}",
            budget.toolchain, found.toolchain
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_three_percent_fails_and_names_what_grew() {
        let cost = |inner: u64| {
            Cost::parse(
                &format!(
                    "summary: 9\nfn=outer\n0 900\ncfn=inner\ncalls=1 0\n0 {inner}\n7 100\n\nfn=inner\n0 {inner}\n"
                ),
                2,
            )
        };
        assert_eq!(cost(1060).excess(&cost(1000), SLACK), None);
        assert_eq!(
            cost(1062).excess(&cost(1000), SLACK).unwrap(),
            "1031 instructions instead of 1000\n    +31 inner"
        );
    }
}

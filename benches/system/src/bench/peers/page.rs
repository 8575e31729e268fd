//! Generates one run's full report, and its summary at the top of `docs/reference/performance.md`. That page's later sections are
//! preserved.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cairn_support::{root, table};

use super::STALL;
use crate::bench::report::{self, AGE_HEAD, DETAILS_HEAD, Row, System, find};
use crate::bench::workload::{self, Schedule};
use crate::bench::{Options, SEGMENT_MIB, State};

/// The texts, with names in braces for what a run fills in.
const PAGE: &str = include_str!("page.md.in");
const REPORT: &str = include_str!("report.md.in");

/// The workloads of the summary, each with its title there.
const SUMMARY: [(&str, &str); 12] = [
    ("randwrite-4k-qd1", "4 KiB random writes, queue depth 1"),
    ("randwrite-4k-qd32", "4 KiB random writes, queue depth 32"),
    ("randread-4k-qd1", "4 KiB random reads, queue depth 1"),
    ("randread-4k-qd32", "4 KiB random reads, queue depth 32"),
    ("database-write-8k-qd1", "a database's 8 KiB writes, each with a flush"),
    ("database-read-8k-qd4", "its 8 KiB reads at the same time"),
    ("write-1m-qd8", "sequential overwrites"),
    (
        "write-1m-qd8-growth",
        "sequential writes of new data, from 80% to 90% full",
    ),
    ("write-1m-qd8-snapshots", "sequential writes with hourly snapshots"),
    ("read-1m-qd8", "sequential reads"),
    (
        "read-1m-qd8-overwritten",
        "sequential reads of randomly overwritten data",
    ),
    (
        "read-1m-qd8-overwritten-3000-iops",
        "the same with one replica, on a disk capped at 3,000 IOPS",
    ),
];

/// Whose figures a column has.
type Subject = (System, State);
/// A column's title, and the two subjects whose IOPS it divides.
type Ratio = (String, Subject, Subject);

/// What follows this has the figures of other commands.
const KEPT_FROM: &str = "\n## Instructions\n";

/// Writes both pages.
pub(in crate::bench) fn write(rows: &[Row], stolen_percent: f64, options: &Options) -> Result<()> {
    let page: PathBuf = root().join("docs/reference/performance.md");
    let before: String = fs::read_to_string(&page).unwrap_or_default();
    let kept: &str = before.find(KEPT_FROM).map_or("", |start| &before[start..]);
    let parts: Vec<(&str, String)> = parts(rows, stolen_percent, options)?;
    let report: PathBuf = root().join("docs/internals/benchmark-report.md");
    for (path, template, rest) in [(page, PAGE, kept), (report, REPORT, "")] {
        let text: String = parts
            .iter()
            .fold(template.to_owned(), |text, (name, part)| text.replace(name, part));
        fs::write(&path, text + rest).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn parts(rows: &[Row], stolen_percent: f64, options: &Options) -> Result<Vec<(&'static str, String)>> {
    let load = |pick: fn(f64, f64) -> f64| rows.iter().map(|row| row.load_average).reduce(pick).unwrap_or_default();
    let rate = |row: &Row| match row.workload.contains("-1m-") {
        true => format!("{:.0} MiB/s", row.figures.mib_per_s),
        false => format!("{:.0}", row.figures.iops),
    };
    let latency = |row: &Row| format!("{:.0} / {:.0}", row.figures.p50_us, row.figures.p99_us);
    let cpu = |row: &Row| format!("{:.0}", row.cpu_us_per_io);
    let [fresh, aged]: [[Subject; 3]; 2] =
        [State::Fresh, State::Aged].map(|state| System::REPLICATED.map(|system| (system, state)));
    let with_raw: Vec<Subject> = [&[(System::Raw, State::Fresh)], &fresh[..]].concat();
    let mut aged_ratios: Vec<Ratio> = cairn_over(&aged);
    aged_ratios.push(("cairn aged / fresh".to_owned(), aged[0], fresh[0]));
    let mut details: Vec<Vec<String>> = report::aged_details(rows);
    details.retain(|line| line[1] != System::Before.name());
    let stalls: Vec<Vec<String>> = fresh
        .iter()
        .filter_map(|subject| find(rows, STALL, *subject))
        .map(|row| {
            vec![
                row.system.name().to_owned(),
                format!("{:.0}", row.figures.longest_us / 1000.0),
            ]
        })
        .collect();
    let all: Vec<(&str, &str)> = workload::names().map(|name| (name, name)).collect();
    Ok(vec![
        (
            "{summary}",
            by_workload(rows, &SUMMARY, &[fresh, aged].concat(), &[], rate),
        ),
        ("{command}", command(options)),
        ("{machine}", machine()?),
        ("{load}", format!("{:.1} to {:.1}", load(f64::min), load(f64::max))),
        ("{steal}", format!("{stolen_percent:.1}")),
        (
            "{fresh rates}",
            by_workload(rows, &all, &with_raw, &cairn_over(&with_raw), rate),
        ),
        ("{aged rates}", by_workload(rows, &all, &aged, &aged_ratios, rate)),
        (
            "{latency}",
            by_workload(rows, &all, &[&with_raw[..], &aged].concat(), &[], latency),
        ),
        ("{cpu}", by_workload(rows, &all, &[fresh, aged].concat(), &[], cpu)),
        (
            "{stalls}",
            table::markdown(&["system", "longest write stall, ms"], &stalls),
        ),
        ("{details}", table::markdown(&DETAILS_HEAD, &details)),
        ("{ages}", table::markdown(&AGE_HEAD, &report::ages(rows))),
    ])
}

fn command(options: &Options) -> String {
    let Schedule { seconds, rounds } = options.schedule();
    let disks: String = options
        .disk_mib
        .map_or_else(String::new, |mib| format!(" --disk-mib {mib}"));
    let ageing: String = options
        .age_percent
        .map_or_else(String::new, |percent| format!(" --age-percent {percent}"));
    let segments: String = match options.segment_mib {
        SEGMENT_MIB => String::new(),
        mib => format!(" --segment-mib {mib}"),
    };
    let before: &str = if options.before.is_some() { " --before DIR" } else { "" };
    format!("cargo xtask bench --peers --docs --seconds {seconds} --rounds {rounds}{ageing}{disks}{segments}{before}")
}

fn title((system, state): Subject) -> String {
    match state {
        State::Fresh => system.name().to_owned(),
        State::Aged => format!("{} aged", system.name()),
    }
}

/// Cairn over each of the other systems, in the same state.
fn cairn_over(subjects: &[Subject]) -> Vec<Ratio> {
    subjects
        .iter()
        .filter(|(system, _)| *system != System::Cairn)
        .map(|&(system, state)| {
            (
                format!("cairn / {}", system.name()),
                (System::Cairn, state),
                (system, state),
            )
        })
        .collect()
}

/// A line for each workload, and a column for each subject and each ratio.
fn by_workload(
    rows: &[Row],
    workloads: &[(&str, &str)],
    subjects: &[Subject],
    ratios: &[Ratio],
    cell: impl Fn(&Row) -> String,
) -> String {
    let titles: Vec<String> = subjects.iter().copied().map(title).collect();
    let mut head: Vec<&str> = vec!["workload"];
    head.extend(titles.iter().map(String::as_str));
    head.extend(ratios.iter().map(|ratio| ratio.0.as_str()));
    let line = |&(name, title): &(&str, &str)| {
        let iops = |subject: Subject| find(rows, name, subject).map(|row| row.figures.iops);
        let mut cells: Vec<String> = vec![title.to_owned()];
        cells.extend(
            subjects
                .iter()
                .map(|subject| find(rows, name, *subject).map_or_else(String::new, &cell)),
        );
        cells.extend(
            ratios
                .iter()
                .map(|(_, above, below)| Some(format!("{:.2}", iops(*above)? / iops(*below)?)))
                .map(Option::unwrap_or_default),
        );
        cells
    };
    let is_measured = |(name, _): &&(&str, &str)| subjects.iter().any(|subject| find(rows, name, *subject).is_some());
    table::markdown(&head, &Vec::from_iter(workloads.iter().filter(is_measured).map(line)))
}

/// What it ran on.
fn machine() -> Result<String> {
    let processors = fs::read_to_string("/proc/cpuinfo")?;
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .unwrap_or_default();
    let count = processors.lines().filter(|line| line.starts_with("processor")).count();
    let memory = fs::read_to_string("/proc/meminfo")?;
    let kib = memory.split_whitespace().nth(1).context("no memory in /proc/meminfo")?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let version = kernel.trim().split('-').next().unwrap_or_default();
    let (model, gib) = (model.trim_start_matches([':', ' ', '\t']), kib.parse::<u64>()? >> 20);
    Ok(format!("{count} CPUs ({model}), {gib} GiB of memory, Linux {version}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_workloads_that_are_measured() {
        for (name, _) in SUMMARY {
            assert!(workload::names().any(|known| known == name), "{name}");
        }
    }
}

//! `cargo xtask faults`: clusters of real processes under random faults and a checked load, for as long as one likes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_support::apt::{self, GCC, IPROUTE, NFTABLES, UTIL_LINUX};
use cairn_support::{product, table, write_json};
use cairn_tests::chaos::{self, Figures};
use clap::Args;

/// Long enough for the timeouts of clients and connections to expire meanwhile.
const OUTAGE_MAX: Duration = Duration::from_secs(45);

/// What `cargo xtask faults` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask faults --minutes 20\n  cargo xtask faults --seed 41 --minutes 1\n  \
    cargo xtask faults --minutes 60 --json faults.json\n\n\
    Needs to run as root: every engine gets a network of its own, which is cut and slowed down."
)]
pub(crate) struct Options {
    /// How long to go on. At least one round is run, and none is begun that could not end in time.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// The first round's seed; each further round has the next.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Tells what happened in every round, and every stall, not only where something was wrong.
    #[arg(long)]
    story: bool,
    /// Writes the figures to this file, as a JSON object.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Fails if a kind of fault, or an event that the run counts, never happened.
    #[arg(long)]
    complete: bool,
    /// Instead of rounds: their kills and stops on one cluster that Prometheus watches. Fails if an alert fires.
    #[arg(long, conflicts_with_all = ["json", "story", "complete"])]
    alerts: bool,
}

/// Runs the rounds and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    apt::ensure(&[GCC, IPROUTE, NFTABLES, UTIL_LINUX])?;
    let binaries = product::build_release()?;
    let start = Instant::now();
    let time = Duration::from_secs(options.minutes * 60);
    let tell = |line: &str| println!("[{:5.1} min] {line}", start.elapsed().as_secs_f64() / 60.0);
    if options.alerts {
        return chaos::pauses::run(&binaries, &apt::of_prometheus("prometheus")?, options.seed, time, tell);
    }
    let wanted = chaos::Options {
        seed: options.seed,
        time: Some(time),
        outage_max: OUTAGE_MAX,
        story: options.story,
        ..chaos::Options::default()
    };
    let figures = chaos::run(&binaries, &wanted, tell)?;
    print(&figures);
    write_json(options.json.as_deref(), &figures.to_json())?;
    let missing: Vec<&str> = figures.missing();
    ensure!(
        !options.complete || missing.is_empty(),
        "the run had none of these: {}",
        missing.join("; ")
    );
    Ok(())
}

fn print(figures: &Figures) {
    let rows: Vec<Vec<String>> = figures
        .by_kind()
        .into_iter()
        .map(|(kind, of_kind)| {
            vec![
                kind.name().to_owned(),
                of_kind.injected.to_string(),
                of_kind.skipped.to_string(),
                format!("{:.2}", of_kind.longest_stall.as_secs_f64()),
                format!("{:.2}", of_kind.longest_recovery.as_secs_f64()),
            ]
        })
        .collect();
    println!();
    let head = [
        "fault",
        "injected",
        "not possible then",
        "longest stall s",
        "longest recovery s",
    ];
    table::print(&head, &rows);
    println!();
    figures.lines().iter().for_each(|line| println!("{line}"));
}

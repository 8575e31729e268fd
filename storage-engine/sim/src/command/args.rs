//! The simulator's command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_sim::campaign::Plan;
use clap::Parser;
use serde::Serialize;

/// Run whole clusters in simulation, with faults drawn from seeds, and check everything that clients were told.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask sim", bin_name = "cargo xtask sim")]
#[command(after_help = "Examples:\n  \
    cargo xtask sim                          a hundred seeds\n  \
    cargo xtask sim --minutes 120 --start 1  two hours of them\n  \
    cargo xtask sim --seed 7 --trace         one, with everything that happens in it\n  \
    cargo xtask sim --control-plane          a hundred of clusters that repair themselves\n  \
    cargo xtask sim --scenario found.json    one that was made smaller")]
pub(crate) struct Arguments {
    /// Let the real catalogue and planner run the clusters, while nodes and disks are lost, return, are drained and retire.
    #[arg(long, conflicts_with = "scenario")]
    pub(crate) control_plane: bool,

    /// Run on used, unevenly and nearly filled disks, where garbage collection never rests.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane"])]
    pub(crate) aged: bool,

    /// Run recovery points and reverts under faults.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane", "aged"])]
    pub(crate) reverts: bool,

    /// Run hibernating volumes under faults.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane", "aged", "reverts"])]
    pub(crate) idle: bool,

    /// Run on capped links and disks, and check efficiency. With --trace, print each seed's figures.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane", "aged", "reverts", "idle"])]
    pub(crate) capped: bool,

    /// Corrupt the last copies of blocks during everything that copies them, and the structures that a start reads.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane", "aged", "reverts", "idle", "capped"])]
    pub(crate) lost: bool,

    /// Run volumes with two replicas and a witness, and destroy any one node at any step.
    #[arg(long, conflicts_with_all = ["scenario", "control_plane", "aged", "reverts", "idle", "capped", "lost"])]
    pub(crate) witness: bool,

    /// How many seeds; 100 unless a time is given.
    #[arg(long)]
    pub(crate) seeds: Option<u64>,

    /// The first seed.
    #[arg(long, default_value_t = 1)]
    pub(crate) start: u64,

    /// These seeds, too, before the others.
    #[arg(long, value_name = "SEED", value_delimiter = ',')]
    pub(crate) also: Vec<u64>,

    /// Begin no seed after so many minutes.
    #[arg(long)]
    pub(crate) minutes: Option<f64>,

    /// Seeds at once.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    pub(crate) jobs: usize,

    /// Stop at so many failures.
    #[arg(long, default_value_t = 10)]
    pub(crate) failures: usize,

    /// Write one JSON object about the whole run to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Run this seed only.
    #[arg(long, conflicts_with_all = ["seeds", "also", "minutes", "scenario"])]
    pub(crate) seed: Option<u64>,

    /// Run the scenario in this file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "also", "minutes"])]
    pub(crate) scenario: Option<PathBuf>,

    /// Test the checks: give every core one seeded fault after the other, and ask that each is caught within so many seeds.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "SEEDS", num_args = 0..=1, default_missing_value = "300", conflicts_with_all = ["aged", "reverts", "idle", "capped", "lost", "witness"])]
    pub(crate) mutants: Option<u64>,

    /// With --mutants: begin with the seed that caught each fault before, so that most of the hunting is spared.
    #[cfg(feature = "mutations")]
    #[arg(long, requires = "mutants")]
    pub(crate) known: bool,

    /// Only this seeded fault; with --seed, in that run.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["aged", "reverts", "idle", "capped", "lost", "witness"])]
    pub(crate) mutant: Option<String>,

    /// Print what happens in the seed or scenario.
    #[arg(long)]
    pub(crate) trace: bool,

    /// Do not look for a smaller scenario that fails as well.
    #[arg(long)]
    pub(crate) no_shrink: bool,
}

impl Arguments {
    /// Which seeds are asked for.
    pub(crate) fn plan(&self) -> Plan {
        Plan {
            also: self.also.clone(),
            start: self.start,
            seeds: self
                .seeds
                .unwrap_or(if self.minutes.is_some() { u64::MAX } else { 100 }),
            time: self.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0)),
            jobs: self.jobs,
            failures_max: self.failures,
        }
    }

    /// Writes what a run came to, if that is asked for.
    pub(crate) fn write_json(&self, summary: &impl Serialize) -> Result<()> {
        if let Some(path) = &self.json {
            let text = serde_json::to_string_pretty(summary)?;
            std::fs::write(path, text + "\n").with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(())
    }
}

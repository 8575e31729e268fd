//! The section `large`: disks of a terabyte and more that are 80% full and aged, as a [`model`] and under a real [`engine`], and a
//! smaller one that garbage collection has aged itself ([`collected`]).

mod cluster;
mod collected;
mod engine;
mod model;

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::{Report, Stage};

/// The section's flags.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Section `large`")]
pub(in crate::bench) struct LargeOptions {
    /// Runs only this part.
    #[arg(long, value_enum, requires = "suite")]
    part: Option<Part>,
    /// The sizes of the modelled disks.
    #[arg(long, value_name = "TB,...", value_delimiter = ',', default_value = "1,8,30", requires = "suite", value_parser = clap::value_parser!(u64).range(1..=30))]
    model_tb: Vec<u64>,
    /// The length of the real engine's load, during which elections are counted.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, requires = "suite", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    load_seconds: u32,
    /// That load's limit for writes, and for reads. The sparse file grows by about 15 KiB with each write.
    #[arg(long, value_name = "IOPS", default_value_t = 500, requires = "suite", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    load_iops: u32,
    /// How full the disk is that garbage collection ages, in percent of its capacity.
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', default_value = "80", requires = "suite", value_parser = clap::value_parser!(u64).range(10..=90))]
    fill_percent: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The core on modelled disks.
    Model,
    /// The core on a disk that its garbage collection has aged.
    Collected,
    /// A real engine on a sparse file of 1 TiB.
    Engine,
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let parts = Part::value_variants().iter();
    let chosen = parts.filter(|part| stage.large.part.is_none_or(|only| only == **part));
    chosen
        .map(|part| match part {
            Part::Model => model::run(stage),
            Part::Collected => collected::run(stage),
            Part::Engine => engine::run(stage),
        })
        .collect()
}

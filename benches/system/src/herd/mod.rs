//! `cargo xtask herd`: what many real engines and many idle volumes cost.
//!
//! Each cluster grows through the volume counts, and is measured at each ([`stages`]). CPU time, memory and traffic come from the
//! kernel, and the calls are those of the previous release, so `CAIRN_BIN_DIR` can name its programs.

mod sockets;
mod stages;

use std::ops::Range;
use std::path::PathBuf;
use std::thread::sleep;

use anyhow::{Result, ensure};
use cairn_support::apt::{self, IPROUTE};
use cairn_support::{product, progress, table, write_json};
use cairn_tests::Binaries;
use clap::{Args, value_parser};
use serde::Serialize;
use serde_json::{Value, json};

use stages::{Creation, Herd, Idle, SETTLE};

/// Creations are measured in batches of so many.
const BATCH: u32 = 1000;
/// Larger clusters idle for so much of their CPU time that a twin would mostly measure that.
const TWIN_ENGINES_MAX: u8 = 10;
/// Two clusters take turns after so many creations.
const TURN: u32 = 100;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The sizes of the clusters. With 3, each engine has a replica of every volume.
    #[arg(long, value_delimiter = ',', default_value = "3,10,30,100", value_parser = value_parser!(u8).range(3..=100))]
    engines: Vec<u8>,
    /// The numbers of volumes, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "1000,10000", value_parser = value_parser!(u32).range(100..=20_000))]
    volumes: Vec<u32>,
    /// For so long idle engines are measured. Their rarest task runs once a minute.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(5..=3600))]
    idle_s: u64,
    /// Write all rows there, and the worst figures at the largest number of volumes.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Serialize)]
struct Row {
    engines: u8,
    volumes: u32,
    idle: Idle,
    /// CPU time of all engines for each creation of the last batch, and its ratio to the first batch's.
    create_cpu_ms: f64,
    create_ratio_in_sequence: f64,
    /// The former, less what idle engines take in as long. It is a difference of large numbers if idling fills the machine.
    create_cpu_ms_without_idling: f64,
    /// `create_cpu_ms` of each batch so far.
    create_cpu_ms_by_batch: Vec<f64>,
    /// The last batch to the first of a [twin](beside_twin), for clusters that get one.
    create_ratio: Option<f64>,
    /// These two need an engine outside the meta group.
    change_bytes: Option<f64>,
    rebuild: Option<stages::Rebuild>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(
        options.volumes.is_sorted_by(|one, next| one < next),
        "--volumes is {:?}: name them in ascending order",
        options.volumes
    );
    apt::ensure(&[IPROUTE])?;
    let binaries: Binaries = product::build_release()?;
    let mut rows: Vec<Row> = Vec::new();
    let result: Result<()> = options
        .engines
        .iter()
        .try_for_each(|engines| measure(&binaries, *engines, options, &mut rows));
    print(&rows);
    result?;
    let largest = rows.iter().filter(|row| Some(&row.volumes) == options.volumes.last());
    let worst = |of: fn(&Row) -> Option<f64>| largest.clone().filter_map(of).reduce(f64::max);
    let mut summary: Value = json!({
        "idle_core_percent": worst(|row| (row.engines == 3).then_some(row.idle.core_percent_max)),
        "idle_memory_mib": worst(|row| (row.engines == 3).then_some(row.idle.memory_mib_max)),
        "change_bytes": worst(|row| row.change_bytes),
        "create_ratio": worst(|row| row.create_ratio).or_else(|| worst(|row| Some(row.create_ratio_in_sequence))),
        "engines_with_twin": Vec::from_iter(largest.clone().filter_map(|row| row.create_ratio.and(Some(row.engines)))),
        "create_ratio_in_sequence": worst(|row| Some(row.create_ratio_in_sequence)),
    });
    println!("{summary:#}");
    summary["rows"] = json!(rows);
    write_json(options.json.as_deref(), &summary)
}

fn measure(binaries: &Binaries, engines: u8, options: &Options, rows: &mut Vec<Row>) -> Result<()> {
    let mut herd: Herd = progress::during(&format!("{engines} engines"), |_| Herd::start(binaries, engines))?;
    let (mut made, mut batches): (u32, Vec<Creation>) = (0, Vec::new());
    for &volumes in &options.volumes {
        let mut create_ratio: Option<f64> = None;
        while made < volumes {
            let end: u32 = volumes.min(made + BATCH);
            batches.push(progress::during(&format!("{end} volumes"), |_| {
                if made == 0 || end < volumes || engines > TWIN_ENGINES_MAX {
                    return herd.create(made..end);
                }
                let (each, ratio): (Creation, f64) = beside_twin(&herd, &Herd::start(binaries, engines)?, made..end)?;
                create_ratio = Some(ratio);
                Ok(each)
            })?);
            println!("    {:.1} ms of CPU time each", batches[batches.len() - 1].cpu_ms);
            made = end;
        }
        let last: Creation = batches[batches.len() - 1];
        let idle: Idle = progress::during("idle", |_| herd.idle(options.idle_s))?;
        let outsider: Option<usize> = herd.outsider()?;
        let change_bytes: Option<f64> = outsider
            .map(|engine| progress::during("changes", |_| herd.change_bytes(engine)))
            .transpose()?;
        let rebuild: Option<stages::Rebuild> = outsider
            .map(|engine| progress::during("rebuild", |_| herd.rebuild(engine)))
            .transpose()?;
        rows.push(Row {
            engines,
            volumes,
            create_cpu_ms_without_idling: last.cpu_ms - last.elapsed_ms * idle.core_percent_sum / 100.0,
            idle,
            create_cpu_ms: last.cpu_ms,
            create_cpu_ms_by_batch: batches.iter().map(|batch| batch.cpu_ms).collect(),
            create_ratio_in_sequence: last.cpu_ms / batches[0].cpu_ms,
            create_ratio,
            change_bytes,
            rebuild,
        });
        print(&rows[rows.len() - 1..]);
    }
    Ok(())
}

/// What each of these creations took, and their ratio to as many in a new cluster. The two take turns, because a virtual
/// machine's speed can drift more between the first batch and the last than the cost grows. The ratio is of all CPU time from one
/// quiet moment to the next, so it includes deferred work and idling.
fn beside_twin(herd: &Herd, twin: &Herd, numbers: Range<u32>) -> Result<(Creation, f64)> {
    let settled = || {
        sleep(SETTLE);
        anyhow::Ok([herd.cpu_us()?, twin.cpu_us()?])
    };
    let (before, mut own): ([f64; 2], Creation) = (settled()?, Creation::default());
    for first in numbers.clone().step_by(TURN as usize) {
        let turn: Range<u32> = first..numbers.end.min(first + TURN);
        let (each, share): (Creation, f64) = (herd.create(turn.clone())?, turn.len() as f64 / numbers.len() as f64);
        own.cpu_ms += each.cpu_ms * share;
        own.elapsed_ms += each.elapsed_ms * share;
        twin.create(turn)?;
    }
    let after: [f64; 2] = settled()?;
    Ok((own, (after[0] - before[0]) / (after[1] - before[1])))
}

fn print(rows: &[Row]) {
    let cells = |row: &Row| {
        vec![
            row.engines.to_string(),
            row.volumes.to_string(),
            format!("{:.2}, {:.2}", row.idle.core_percent, row.idle.core_percent_max),
            format!("{:.0}", row.idle.packets_per_s),
            format!("{:.0}", row.idle.memory_mib_max),
            row.change_bytes
                .map_or_else(|| "-".to_owned(), |bytes| format!("{bytes:.0}")),
            format!("{:.1}", row.create_cpu_ms),
            format!("{:.1}", row.create_cpu_ms_without_idling),
            row.create_ratio
                .map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}")),
            format!("{:.2}", row.create_ratio_in_sequence),
            row.rebuild.as_ref().map_or_else(
                || "-".to_owned(),
                |own| format!("{} in {:.0} s", own.replicas, own.seconds),
            ),
        ]
    };
    let head: [&str; 11] = [
        "engines",
        "volumes",
        "idle CPU %: median, max",
        "packets/s",
        "MiB",
        "bytes a change",
        "CPU ms a creation",
        "without idling",
        "last / first, in turns",
        "in sequence",
        "replicas rebuilt",
    ];
    table::print(&head, &Vec::from_iter(rows.iter().map(cells)));
}

//! One core on modelled disks of 1 to 30 TB that are 80% full and aged.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, VALGRIND};
use cairn_support::progress;
use serde_json::Value;

use crate::bench::data::core::{measure, number};
use crate::bench::data::{Report, Stage};
use crate::callgrind;

const MAP_BYTES: u64 = 4 << 30;
/// The table's columns are the JSON's keys.
const KEYS: [&str; 7] = [
    "disk_tb",
    "turn_instructions_max",
    "turn_cpu_ms_max",
    "start_read_mib",
    "memory_beyond_setting_mib",
    "write_amplification",
    "disk_reads_per_read",
];
const NOTE: &str = "Random requests of 4 KiB, with 4 GiB for block maps. A turn is the work of the disk's thread between two waits; only its \
     time depends on the machine. The start follows a power failure just before a checkpoint ends.";

pub(super) fn run(stage: &Stage) -> Result<Report> {
    stage.core_bench()?;
    apt::ensure(&[VALGRIND])?;
    let file: String = stage.dir.join("aged.img").display().to_string();
    let mut report: Report = Report::new("large, aged disks", &KEYS, NOTE);
    for &terabytes in &stage.large.model_tb {
        let (disk_bytes, map_bytes): (String, String) =
            ((terabytes * 1_000_000_000_000).to_string(), MAP_BYTES.to_string());
        let objects: Vec<Value> = progress::during(&format!("large: {terabytes} TB"), |_| {
            measure(stage, &["large", &disk_bytes, &map_bytes, &file])
        })?;
        let instructions: u64 = progress::during(&format!("large: {terabytes} TB, under callgrind"), |_| {
            longest_turn(stage, &["turns", &disk_bytes, &map_bytes, &file])
        })?;
        for mut object in objects {
            object["disk_tb"] = terabytes.into();
            object["turn_instructions_max"] = instructions.into();
            let cells: Vec<String> = KEYS
                .iter()
                .map(|key| Ok(number(&object, key)?.to_string()))
                .collect::<Result<_>>()?;
            report.add(cells, object);
        }
    }
    Ok(report)
}

/// The instructions of the longest turn. Callgrind counts each turn from 0, and writes a profile of those that took long.
fn longest_turn(stage: &Stage, arguments: &[&str]) -> Result<u64> {
    let profiles: PathBuf = stage.dir.join("turns");
    fs::create_dir_all(&profiles)?;
    callgrind::command(&profiles)
        .args([
            "--instr-atstart=no",
            "--toggle-collect=*Solo<*>::turn",
            "--zero-before=cairn_benches::solo::Solo<D>::step_timed",
        ])
        .arg("--dump-before=cairn_bench_core::long_turn")
        .arg(stage.core_bench()?)
        .args(arguments)
        .timeout(Duration::from_secs(3600))
        .ok()?;
    let mut longest: u64 = 0;
    for file in fs::read_dir(&profiles)? {
        let profile: String = fs::read_to_string(file?.path())?;
        let turns: u64 = callgrind::calls(&profile, ">::turn");
        ensure!(
            turns <= 1,
            "callgrind has added up {turns} turns: --zero-before matches no function"
        );
        longest = longest.max(callgrind::total(&profile).unwrap_or(0));
    }
    fs::remove_dir_all(&profiles)?;
    Some(longest)
        .filter(|longest| *longest > 0)
        .context("callgrind has counted no turn")
}

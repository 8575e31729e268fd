//! The section `large`: one core on modelled disks of 1 to 30 TB that are 80% full and aged.

use anyhow::Result;
use cairn_support::progress;
use serde_json::Value;

use super::core::{measure, number};
use super::{Report, Stage};

const TERABYTES: [u64; 3] = [1, 8, 30];
const MAP_BYTES: u64 = 4 << 30;
/// The table's columns are the JSON's keys.
const KEYS: [&str; 6] = [
    "disk_tb",
    "turn_cpu_ms_max",
    "start_read_mib",
    "memory_beyond_setting_mib",
    "write_amplification",
    "disk_reads_per_read",
];
const NOTE: &str = "Random requests of 4 KiB, with 4 GiB for block maps. A turn is the work of the disk's thread between two waits; only its \
     time depends on the machine. The start follows a power failure just before a checkpoint ends.";

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    stage.core_bench()?;
    let file: String = stage.dir.join("aged.img").display().to_string();
    let mut report: Report = Report::new("large, aged disks", &KEYS, NOTE);
    for terabytes in TERABYTES {
        let objects: Vec<Value> = progress::during(&format!("large: {terabytes} TB"), |_| {
            measure(
                stage,
                &[
                    "large",
                    &(terabytes * 1_000_000_000_000).to_string(),
                    &MAP_BYTES.to_string(),
                    &file,
                ],
            )
        })?;
        for mut object in objects {
            object["disk_tb"] = terabytes.into();
            let cells: Vec<String> = KEYS
                .iter()
                .map(|key| Ok(number(&object, key)?.to_string()))
                .collect::<Result<_>>()?;
            report.add(cells, object);
        }
    }
    Ok(vec![report])
}

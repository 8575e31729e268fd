//! Block map benchmarks: recovery of large maps and of many volumes at startup, and requests when a map exceeds its
//! memory limit.

use anyhow::Result;
use cairn_support::progress;
use serde_json::Value;

use super::core::{measure, number};
use super::{Report, Stage};

const NOTE: &str = "From the start of a core to the end of its recovery from a checkpoint, on a disk in memory whose reads take \
     no time, in a process of its own: the median of five. sequential: written in order by 1 MiB, scattered: one by one in no \
     order. user mode: the same without the kernel, which clears the memory. read: what a disk would have to read. resident: by how \
     much the process grew. Maps of more than 256 MiB are not read.";
const HEAD: [&str; 9] = [
    "layout",
    "blocks",
    "seconds",
    "user mode",
    "us / 1000 blocks",
    "read MiB",
    "frames of the log",
    "resident MiB",
    "bytes / block",
];
/// The last is 191 GiB of data. What is scattered takes long to be written.
const SEQUENTIAL: &str = "1000000,5000000,10000000,25000000,50000000";
const SCATTERED: &str = "1000000,5000000,10000000";
const VOLUMES: &str = "10000";
/// Bytes for the map: as many as it needs, half of that, an eighth.
const MEMORY: [u64; 3] = [0, 16 << 20, 4 << 20];

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    stage.core_bench()?;
    let dir = stage.dir.display().to_string();
    let mut maps = Report::new("start of a disk with one volume", &HEAD, NOTE);
    for (layout, points) in [("sequential", SEQUENTIAL), ("scattered", SCATTERED)] {
        let objects = progress::during(&format!("map: volumes that grow, {layout}"), |_| {
            measure(stage, &["map", layout, points, &dir])
        })?;
        for object in objects {
            maps.add(row(&object, layout)?, object);
        }
    }
    let mut volumes = Report::new(
        "start of a disk with many volumes",
        &["volumes", "seconds", "read MiB", "resident MiB", "KiB / volume"],
        "Each has one replica and 64 KiB of data.",
    );
    let objects = progress::during("map: 10,000 volumes", |_| measure(stage, &["volumes", VOLUMES, &dir]))?;
    for object in objects {
        let (count, resident) = (number(&object, "volumes")?, number(&object, "resident_bytes")?);
        let cells = vec![
            format!("{count}"),
            format!("{:.2}", number(&object, "seconds")?),
            mib(number(&object, "read_bytes")?),
            mib(resident),
            format!("{:.1}", resident / count / 1024.0),
        ];
        volumes.add(cells, object);
    }
    Ok(vec![maps, volumes, paging(stage)?])
}

fn paging(stage: &Stage) -> Result<Report> {
    let mut report = Report::new(
        "requests to a volume whose map does not fit into its memory",
        &[
            "map_memory",
            "request",
            "places",
            "map MiB",
            "IOPS",
            "p50 us",
            "p99 us",
            "leaves read / request",
            "disk bytes / byte",
        ],
        "8 GiB, written block by block in no order: 32 MiB of map. 32 requests of 4 KiB under way. Latencies are of a modelled disk, 1 \
         GiB/s and 60 us, the processor's time not counted. zipf: exponent 0.99.",
    );
    for limit in MEMORY {
        let objects = progress::during(&format!("map: {} of memory for the map", memory(limit)), |_| {
            measure(stage, &["paging", &limit.to_string()])
        })?;
        for object in objects {
            let is_write = object["write"].as_bool().unwrap_or_default();
            let per_byte = number(&object, "disk_bytes")? / 4096.0;
            let cells = vec![
                memory(limit),
                if is_write { "write" } else { "read" }.to_owned(),
                object["pattern"].as_str().unwrap_or_default().to_owned(),
                mib(number(&object, "map_bytes")?),
                format!("{}", number(&object, "iops")?),
                format!("{:.0}", number(&object, "p50_us")?),
                format!("{:.0}", number(&object, "p99_us")?),
                format!("{:.2}", number(&object, "leaves_read")?),
                if is_write {
                    format!("{per_byte:.2}")
                } else {
                    String::new()
                },
            ];
            report.add(cells, object);
        }
    }
    Ok(report)
}

fn memory(limit: u64) -> String {
    match limit {
        0 => "no limit".to_owned(),
        limit => format!("{} MiB", limit >> 20),
    }
}

fn row(object: &Value, layout: &str) -> Result<Vec<String>> {
    let (blocks, seconds) = (number(object, "blocks")?, number(object, "seconds")?);
    let resident = number(object, "resident_bytes")?;
    Ok(vec![
        layout.to_owned(),
        format!("{} M", blocks / 1e6),
        format!("{seconds:.2}"),
        format!("{:.2}", number(object, "user_seconds")?),
        format!("{:.1}", seconds * 1e9 / blocks),
        mib(number(object, "read_bytes")?),
        format!("{}", number(object, "frames")?),
        mib(resident),
        format!("{:.1}", resident / blocks),
    ])
}

fn mib(bytes: f64) -> String {
    format!("{:.0}", bytes / f64::from(1 << 20))
}

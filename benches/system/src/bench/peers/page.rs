//! Generates the comparison in `docs/reference/performance.md`: one run's figures and their caveats. The page's later
//! sections are preserved.

use std::fs;

use anyhow::{Context, Result};
use cairn_support::{root, table};

use super::STALL;
use crate::bench::report::{Row, System};
use crate::bench::workload::WORKLOADS;

const SYSTEMS: [System; 4] = [System::Raw, System::Cairn, System::Ceph, System::Longhorn];

const NOT_COMPARABLE: &str = "\
- **What a reply means.** Raw: the write is on the disk (`O_DSYNC`). Cairn: on the media of a majority. Ceph: on the media of all replicas. \
Longhorn: in the memory of its replicas' kernels; its protocol has no flush, and a power failure takes what was not written back.
- **The way to the client.** Cairn: fio's NBD engine on a unix socket. Ceph: its own library inside fio, whose processor time is not \
counted. Longhorn: its controller's socket, spoken to by the benchmark; in real use there is a target for iSCSI in between.
- **One machine.** All replicas and the client share its processors and one disk. A system that needs much processor time looks worse here than \
on machines of its own, and three replicas that flush one disk wait for each other.
- **Hosts that meter.** A host may stop a virtual machine for ten or twenty milliseconds in each tenth of a second, once that has used the \
processor time it is given. The 99th percentile of a system that keeps all processors busy is the host's then, while the raw disk, which \
needs little, shows nothing of it. `randwrite-4k-qd32-8000` leaves some time over, and so shows the system's own.
- **Caches.** Ceph keeps what it has read in memory. Cairn and Longhorn leave that to the client's kernel, which is not part of this.
";

/// What follows this has the figures of other commands.
const KEPT_FROM: &str = "\n## Instructions\n";

/// Writes the page.
pub(in crate::bench) fn write(rows: &[Row], stolen_percent: f64, seconds: u32, rounds: u32) -> Result<()> {
    let path = root().join("docs/reference/performance.md");
    let before: String = fs::read_to_string(&path).unwrap_or_default();
    let kept: &str = before.find(KEPT_FROM).map_or("", |start| &before[start..]);
    fs::write(&path, page(rows, stolen_percent, seconds, rounds)? + kept)
        .with_context(|| format!("cannot write {}", path.display()))
}

fn page(rows: &[Row], stolen_percent: f64, seconds: u32, rounds: u32) -> Result<String> {
    let load: Vec<f64> = rows.iter().map(|row| row.load_average).collect();
    let (least, most) = (
        load.iter().copied().fold(f64::MAX, f64::min),
        load.iter().copied().fold(0.0, f64::max),
    );
    let throughput = |row: &Row| match row.workload.contains("-1m-") {
        true => format!("{:.0} MiB/s", row.figures.mib_per_s),
        false => format!("{:.0}", row.figures.iops),
    };
    let latency = |row: &Row| format!("{:.0} / {:.0}", row.figures.p50_us, row.figures.p99_us);
    let processor = |row: &Row| match row.system {
        System::Raw => String::new(),
        _ => format!("{:.0}", row.cpu_us_per_io),
    };
    let stalls: String = SYSTEMS
        .iter()
        .filter_map(|system| find(rows, STALL, *system))
        .map(|row| format!("| {} | {:.0} |\n", row.system.name(), row.figures.longest_us / 1000.0))
        .collect();
    Ok(format!(
        "# Performance\n\n\
         Down to [instructions](#instructions), made by `cargo xtask bench --peers --docs --seconds {seconds} --rounds {rounds}`; do not edit.\n\n\
         The raw disk, Cairn, Ceph and Longhorn in one run, in turn, three replicas each, on one machine: {}. The load average was {least:.1} \
         to {most:.1}, most of it the benchmark itself; the host kept {stolen_percent:.1} % of the processors' time for others.\n\n\
         ## IOPS and throughput\n\n{}\n\
         `randwrite-4k-qd32-8000` asks for no more than 8,000 a second. `read-1m-qd8-overwritten` reads from beginning to end what the random writes \
         before it have left; Cairn puts it in order while it is read, so that each round finds more of it in one piece.\n\n\
         ## Latency\n\nMedian and 99th percentile, in microseconds.\n\n{}\n\
         ## Processor time\n\nOf all servers together, in microseconds for each request.\n\n{}\n\
         ## When a replica hangs\n\n\
         A replica's process (in Cairn, a follower's) is stopped under random writes of 4 KiB at depth 8. The longest that the client waited \
         for a write:\n\n| system | ms |\n| --- | ---: |\n{stalls}\n\
         ## What is not comparable\n\n{NOT_COMPARABLE}",
        machine()?,
        by_workload(rows, true, throughput),
        by_workload(rows, false, latency),
        by_workload(rows, false, processor),
    ))
}

fn find<'a>(rows: &'a [Row], workload: &str, system: System) -> Option<&'a Row> {
    rows.iter().find(|row| row.workload == workload && row.system == system)
}

/// A line for each workload and a column for each system; with ratios, how many times as much Cairn does.
fn by_workload(rows: &[Row], has_ratios: bool, cell: impl Fn(&Row) -> String) -> String {
    let ratios: &[System] = if has_ratios { &SYSTEMS } else { &[] };
    let ratios = ratios.iter().filter(|system| **system != System::Cairn);
    let compared: Vec<String> = ratios
        .clone()
        .map(|system| format!("cairn / {}", system.name()))
        .collect();
    let mut head = vec!["workload"];
    head.extend(SYSTEMS.iter().map(|system| system.name()));
    head.extend(compared.iter().map(String::as_str));
    let mut lines = Vec::new();
    for workload in &WORKLOADS {
        let row = |system| find(rows, workload.name, system);
        let own = row(System::Cairn).map_or(0.0, |row| row.figures.iops);
        let mut cells = vec![workload.name.to_owned()];
        cells.extend(
            SYSTEMS
                .iter()
                .map(|system| row(*system).map_or_else(String::new, &cell)),
        );
        cells.extend(ratios.clone().map(|system| {
            let other = row(*system).map_or(f64::NAN, |row| row.figures.iops);
            format!("{:.2}", own / other)
        }));
        lines.push(cells);
    }
    table::markdown(&head, &lines)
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
    Ok(format!(
        "{count} processors ({model}), {gib} GiB of memory, Linux {version}"
    ))
}

//! Benchmark of IOPS and bandwidth limits: their accuracy over ten seconds, a change under load, and fairness between
//! two unlimited volumes.

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, anyhow, ensure};
use cairn_support::progress;
use cairn_tests::Cluster;
use cairn_tests::fio::Figures;
use serde_json::json;

use super::{Report, Stage, job, round};

/// Space is not reclaimed yet, so it holds every byte of the section.
const DISK_BYTES: u64 = 4 << 30;
const VOLUME_BYTES: u64 = 64 << 20;
/// The period over which a limit's accuracy is promised.
const SECONDS: u32 = 10;

/// What `cairn volume limit` is given.
#[derive(Clone, Copy)]
enum Limit {
    Iops(u32),
    MibPerS(u32),
}

/// Each limit, with fio's pattern, block size and queue depth.
const CASES: [(Limit, (&str, &str, u32)); 5] = [
    (Limit::Iops(100), ("randwrite", "4k", 32)),
    (Limit::Iops(1000), ("randwrite", "4k", 32)),
    (Limit::Iops(2000), ("randread", "16k", 32)),
    (Limit::MibPerS(10), ("randwrite", "64k", 16)),
    (Limit::MibPerS(50), ("randread", "1M", 8)),
];

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let cluster = stage.cluster("limits", DISK_BYTES)?;
    for name in ["limited", "large", "small"] {
        cluster.create_volume(name, VOLUME_BYTES)?;
    }
    // What is read later has to be there, and the leaders where the volumes are used.
    for name in ["limited", "small"] {
        let fill = job(&cluster, 0, name, ("write", "1M", 8), VOLUME_BYTES, 3);
        progress::during(&format!("limits: filling {name}"), |_| fill.run())?;
    }
    Ok(vec![accuracy(&cluster)?, change(&cluster)?, fairness(stage, &cluster)?])
}

fn limit(cluster: &Cluster, flags: &[&str]) -> Result<()> {
    let lifted = ["--iops", "none", "--bandwidth", "none"];
    for flags in [&lifted[..], flags] {
        cluster.cairn().args(["volume", "limit", "limited"]).args(flags).ok()?;
    }
    Ok(())
}

fn accuracy(cluster: &Cluster) -> Result<Report> {
    let mut report = Report::new(
        "accuracy of limits over 10 s",
        &["limit", "load", "allowed", "measured", "deviation %"],
        "allowed: requests or MiB a second. A burst of 100 ms, which is one in a hundred over ten seconds, is part of measured.",
    );
    for (case, workload) in CASES {
        let (rw, block_size, depth) = workload;
        let (flag, value): (&str, String) = match case {
            Limit::Iops(iops) => ("--iops", iops.to_string()),
            Limit::MibPerS(mib) => ("--bandwidth", format!("{mib}MiB")),
        };
        let words = format!("{flag} {value}");
        limit(cluster, &[flag, &value])?;
        let figures = progress::during(&format!("limits: {words}, {rw} {block_size} qd{depth}"), |_| {
            job(cluster, 0, "limited", workload, VOLUME_BYTES, SECONDS).run()
        })?;
        let (allowed, measured) = match case {
            Limit::Iops(iops) => (f64::from(iops), figures.iops),
            Limit::MibPerS(mib) => (f64::from(mib), figures.mib_per_s),
        };
        let deviation = (measured / allowed - 1.0) * 100.0;
        report.add(
            vec![
                words.clone(),
                format!("{rw} {block_size} qd{depth}"),
                format!("{allowed:.0}"),
                format!("{measured:.1}"),
                format!("{deviation:+.1}"),
            ],
            json!({
                "limit": words, "load": format!("{rw}-{block_size}-qd{depth}"), "allowed": allowed,
                "measured": round(measured), "deviation_percent": round(deviation),
            }),
        );
    }
    Ok(report)
}

/// The IOPS limit for the first five seconds of a load, and the limit for the rest.
const CHANGES: [(u32, u32); 2] = [(500, 2000), (2000, 500)];

fn change(cluster: &Cluster) -> Result<Report> {
    let mut report = Report::new(
        "a limit changed while it is waited for",
        &["change", "command ms", "allowed", "measured", "deviation %"],
        "allowed: requests in 10 s, by the moment at which the command returned. A burst of 100 ms is part of measured.",
    );
    for (before, after) in CHANGES {
        limit(cluster, &["--iops", &before.to_string()])?;
        let what = format!("{before} to {after} IOPS");
        let (figures, changed_unix_ms, took) = progress::during(&format!("limits: {what}"), |_| {
            thread::scope(|scope| {
                let workload = ("randwrite", "4k", 32);
                let running = scope.spawn(move || job(cluster, 0, "limited", workload, VOLUME_BYTES, SECONDS).run());
                thread::sleep(Duration::from_secs(5));
                let command = Instant::now();
                let iops = after.to_string();
                cluster
                    .cairn()
                    .args(["volume", "limit", "limited", "--iops", &iops])
                    .ok()?;
                let (changed, took) = (UNIX_EPOCH.elapsed()?, command.elapsed());
                let figures = running.join().map_err(|_| anyhow!("fio's thread panicked"))??;
                anyhow::Ok((figures, changed.as_secs_f64() * 1000.0, took.as_secs_f64() * 1000.0))
            })
        })?;
        let first = (changed_unix_ms - figures.began_unix_ms as f64) / 1000.0;
        let allowed = f64::from(before) * first + f64::from(after) * (f64::from(SECONDS) - first);
        let measured = figures.iops * f64::from(SECONDS);
        let deviation = (measured / allowed - 1.0) * 100.0;
        report.add(
            vec![
                what.clone(),
                format!("{took:.0}"),
                format!("{allowed:.0}"),
                format!("{measured:.0}"),
                format!("{deviation:+.1}"),
            ],
            json!({
                "change": what, "command_ms": round(took), "allowed": round(allowed), "measured": round(measured),
                "deviation_percent": round(deviation),
            }),
        );
    }
    limit(cluster, &["--iops", "none"])?;
    Ok(report)
}

/// A volume with one request at a time beside one with as many as its connection takes, on the same disks.
fn fairness(stage: &Stage, cluster: &Cluster) -> Result<Report> {
    let mut report = Report::new(
        "two volumes on one disk, without limits",
        &["small (qd1)", "beside", "IOPS", "p50 us", "p99 us", "large MiB/s"],
        "large: 1 MiB requests, 128 of them under way. All engines and both loads share the machine.",
    );
    let seconds = stage.seconds;
    for (small, large) in [("randwrite", "write"), ("randread", "read")] {
        let measure = || job(cluster, 0, "small", (small, "4k", 1), VOLUME_BYTES, seconds).run();
        let alone = progress::during(&format!("limits: small {small} alone"), |_| measure())?;
        let (beside, other) = progress::during(&format!("limits: small {small} beside large {large}"), |_| {
            thread::scope(|scope| {
                let workload = (large, "1M", 128);
                let other = scope.spawn(move || job(cluster, 0, "large", workload, VOLUME_BYTES, seconds + 2).run());
                thread::sleep(Duration::from_secs(1));
                let beside = measure()?;
                let other = other.join().map_err(|_| anyhow!("fio's thread panicked"))??;
                anyhow::Ok((beside, other))
            })
        })?;
        ensure!(beside.requests > 0, "the small volume got nothing beside the large one");
        for (what, figures, large_mib_per_s) in [("nothing", alone, None), (large, beside, Some(other.mib_per_s))] {
            add(&mut report, small, what, &figures, large_mib_per_s);
        }
    }
    Ok(report)
}

fn add(report: &mut Report, small: &str, beside: &str, figures: &Figures, large_mib_per_s: Option<f64>) {
    report.add(
        vec![
            small.to_owned(),
            beside.to_owned(),
            format!("{:.0}", figures.iops),
            format!("{:.0}", figures.p50_us),
            format!("{:.0}", figures.p99_us),
            large_mib_per_s.map_or_else(String::new, |rate| format!("{rate:.1}")),
        ],
        json!({
            "small": small, "beside": beside, "iops": round(figures.iops), "p50_us": round(figures.p50_us),
            "p99_us": round(figures.p99_us), "large_mib_per_s": large_mib_per_s.map(round),
        }),
    );
}

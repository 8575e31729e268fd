//! Runs the same workloads alternately with and without encryption, for the sections on encrypted volumes and on TLS
//! links.

use anyhow::Result;
use cairn_support::progress;
use cairn_tests::Cluster;
use cairn_tests::fio::Figures;
use serde_json::json;

use super::{Report, Stage, job, round};

/// How much of each volume is used.
pub(super) const VOLUME_BYTES: u64 = 256 << 20;
pub(super) const ROUNDS: u32 = 4;
/// Requests, their size, and how many are under way.
const LOADS: [(&str, &str, u32); 6] = [
    ("randwrite", "4k", 1),
    ("randwrite", "4k", 32),
    ("randread", "4k", 1),
    ("randread", "4k", 32),
    ("write", "1M", 8),
    ("read", "1M", 8),
];

/// A volume, and the cluster that has it.
pub(super) type Place<'a> = (&'a Cluster, &'a str);

/// Measures both, the plain one first. `section` is what progress is shown for.
pub(super) fn compare(
    stage: &Stage,
    section: &str,
    title: &'static str,
    note: &'static str,
    places: [Place<'_>; 2],
) -> Result<Report> {
    for (cluster, volume) in places {
        let fill = job(cluster, 0, volume, ("write", "1M", 8), VOLUME_BYTES, 3);
        progress::during(&format!("{section}: filling the volume '{volume}'"), |_| fill.run())?;
    }
    let mut report = Report::new(
        title,
        &[
            "load",
            "plain p50 us",
            "encrypted",
            "ratio",
            "plain MiB/s",
            "encrypted",
            "ratio",
        ],
        note,
    );
    let seconds = stage.seconds.min(3);
    for (rw, size, depth) in LOADS {
        let name = format!("{rw} {size} qd{depth}");
        if !stage.loads.is_empty() && !stage.loads.iter().any(|wanted| name.contains(wanted)) {
            continue;
        }
        let mut rounds = [Vec::new(), Vec::new()];
        for round in 1..=stage.rounds {
            // Whoever comes second finds a busier machine: they take turns at that.
            let mut turns: Vec<_> = places.into_iter().zip(&mut rounds).collect();
            if round % 2 == 0 {
                turns.reverse();
            }
            for ((cluster, volume), measured) in turns {
                let title = format!("{section}: {rw} {size} qd{depth} on '{volume}', round {round}");
                measured.push(progress::during(&title, |_| {
                    job(cluster, 0, volume, (rw, size, depth), VOLUME_BYTES, seconds).run()
                })?);
            }
        }
        let [plain_us, secret_us] = rounds.each_ref().map(|round| median(round, |figures| figures.p50_us));
        let [plain_rate, secret_rate] = rounds
            .each_ref()
            .map(|round| median(round, |figures| figures.mib_per_s));
        // Of neighbours in time, since the machine is not the same for long.
        let pairs = rounds[1].iter().zip(&rounds[0]);
        let ratio =
            |figure: fn(&Figures) -> f64| middle(pairs.clone().map(|(secret, plain)| figure(secret) / figure(plain)));
        let (times, rates) = (ratio(|figures| figures.p50_us), ratio(|figures| figures.mib_per_s));
        report.add(
            vec![
                name,
                format!("{plain_us:.0}"),
                format!("{secret_us:.0}"),
                format!("{times:.2}"),
                format!("{plain_rate:.1}"),
                format!("{secret_rate:.1}"),
                format!("{rates:.2}"),
            ],
            json!({
                "load": format!("{rw}-{size}-qd{depth}"), "plain_p50_us": round(plain_us),
                "encrypted_p50_us": round(secret_us), "ratio_p50": times, "plain_mib_per_s": round(plain_rate),
                "encrypted_mib_per_s": round(secret_rate), "ratio_mib_per_s": rates,
            }),
        );
    }
    Ok(report)
}

fn median(rounds: &[Figures], figure: impl Fn(&Figures) -> f64) -> f64 {
    middle(rounds.iter().map(figure))
}

fn middle(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or_default()
}

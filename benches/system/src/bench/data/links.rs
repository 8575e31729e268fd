//! TLS benchmark: alternates workloads between a cluster with TLS between its engines and one without.

use anyhow::Result;
use cairn_support::progress;
use cairn_tests::fio::Figures;
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::json;

use super::{Report, Stage, job, median, round};

const DISK_BYTES: u64 = 4 << 30;
/// The volume of each cluster.
const VOLUMES: [&str; 2] = ["plain", "tls"];
/// How much of each volume is used.
const VOLUME_BYTES: u64 = 256 << 20;
/// Requests, their size, and how many are under way.
const LOADS: [(&str, &str, u32); 6] = [
    ("randwrite", "4k", 1),
    ("randwrite", "4k", 32),
    ("randread", "4k", 1),
    ("randread", "4k", 32),
    ("write", "1M", 8),
    ("read", "1M", 8),
];

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let [plain, tls] = [cluster(stage, VOLUMES[0], false)?, cluster(stage, VOLUMES[1], true)?];
    let report = compare(stage, [(&plain, VOLUMES[0]), (&tls, VOLUMES[1])])?;
    Ok(vec![report])
}

fn cluster(stage: &Stage, volume: &str, is_certified: bool) -> Result<Cluster> {
    let options = ClusterOptions {
        is_certified,
        ..stage.options(volume, DISK_BYTES)
    };
    let binaries = stage.binaries()?;
    progress::during(&format!("links: starting three engines, {volume}"), |_| {
        let cluster = Cluster::start(binaries, &options)?;
        cluster.create_volume(volume, VOLUME_BYTES)?;
        Ok(cluster)
    })
}

/// Measures two clusters, each with its volume. The plain one is first.
fn compare(stage: &Stage, places: [(&Cluster, &str); 2]) -> Result<Report> {
    for (cluster, volume) in places {
        let fill = job(cluster, 0, volume, ("write", "1M", 8), VOLUME_BYTES, 3);
        progress::during(&format!("links: filling the volume '{volume}'"), |_| fill.run())?;
    }
    let mut report = Report::new(
        "a load on a cluster whose links are encrypted beside one whose links are plain",
        &[
            "load",
            "plain p50 us",
            "encrypted",
            "ratio",
            "plain MiB/s",
            "encrypted",
            "ratio",
        ],
        "TLS 1.3 with AES-128-GCM on the links between engines; two clusters of three engines on one machine, one of which rests \
         while the other is measured. They take turns; the medians are shown, and of the ratios of neighbours.",
    );
    let seconds = stage.seconds.min(3);
    for (rw, size, depth) in LOADS {
        let name = format!("{rw} {size} qd{depth}");
        if !stage.loads.is_empty() && !stage.loads.iter().any(|wanted| name.contains(wanted)) {
            continue;
        }
        let mut rounds: [Vec<Figures>; 2] = Default::default();
        for round in 1..=stage.rounds {
            // Whoever comes second finds a busier machine: they take turns at that.
            let mut turns: Vec<_> = places.into_iter().zip(&mut rounds).collect();
            if round % 2 == 0 {
                turns.reverse();
            }
            for ((cluster, volume), measured) in turns {
                let title = format!("links: {rw} {size} qd{depth} on '{volume}', round {round}");
                measured.push(progress::during(&title, |_| {
                    job(cluster, 0, volume, (rw, size, depth), VOLUME_BYTES, seconds).run()
                })?);
            }
        }
        let medians = |figure: fn(&Figures) -> f64| rounds.each_ref().map(|own| median(own.iter().map(figure)));
        let [plain_us, secret_us] = medians(|figures| figures.p50_us);
        let [plain_rate, secret_rate] = medians(|figures| figures.mib_per_s);
        // Of neighbours in time, since the machine is not the same for long.
        let pairs = rounds[1].iter().zip(&rounds[0]);
        let ratio =
            |figure: fn(&Figures) -> f64| median(pairs.clone().map(|(secret, plain)| figure(secret) / figure(plain)));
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

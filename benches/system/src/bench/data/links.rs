//! TLS benchmark: alternates workloads between a cluster with TLS between its engines and one without.

use anyhow::Result;
use cairn_support::progress;
use cairn_tests::{Cluster, ClusterOptions};

use super::beside::{self, VOLUME_BYTES};
use super::{Report, Stage};

const DISK_BYTES: u64 = 4 << 30;
/// The volume of each cluster.
const VOLUMES: [&str; 2] = ["plain", "tls"];

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let [plain, tls] = [cluster(stage, VOLUMES[0], false)?, cluster(stage, VOLUMES[1], true)?];
    let report = beside::compare(
        stage,
        "links",
        "a load on a cluster whose links are encrypted beside one whose links are plain",
        "TLS 1.3 with AES-128-GCM on the links between engines; two clusters of three engines on one machine, one of which rests \
         while the other is measured. They take turns; the medians are shown, and of the ratios of neighbours.",
        [(&plain, VOLUMES[0]), (&tls, VOLUMES[1])],
    )?;
    Ok(vec![report])
}

fn cluster(stage: &Stage, volume: &str, is_certified: bool) -> Result<Cluster> {
    let options = ClusterOptions {
        disk_bytes: stage.disk_bytes.unwrap_or(DISK_BYTES),
        dir: Some(stage.dir.join(volume)),
        is_certified,
        ..ClusterOptions::for_measuring()
    };
    let binaries = stage.binaries()?;
    progress::during(&format!("links: starting three engines, {volume}"), |_| {
        let cluster = Cluster::start(binaries, &options)?;
        cluster.create_volume(volume, VOLUME_BYTES)?;
        Ok(cluster)
    })
}

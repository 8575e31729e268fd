//! Encryption benchmark: alternates workloads between an encrypted and a plain volume of the same cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result};
use cairn_support::progress;
use cairn_tests::{Cluster, ClusterOptions};

use super::beside::{self, VOLUME_BYTES};
use super::{Report, Stage};

const DISK_BYTES: u64 = 4 << 30;
const VOLUMES: [&str; 2] = ["plain", "secret"];

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let cluster = cluster(stage)?;
    let report = beside::compare(
        stage,
        "encryption",
        "a load on an encrypted volume beside a plain one",
        "AES-256-XTS in the gateway; three replicas on one machine. Four rounds of each in turn, the medians of which are \
         shown.",
        VOLUMES.map(|volume| (&cluster, volume)),
    )?;
    Ok(vec![report])
}

/// Three engines that share a master key, and the two volumes.
fn cluster(stage: &Stage) -> Result<Cluster> {
    let options = ClusterOptions {
        disk_bytes: stage.disk_bytes.unwrap_or(DISK_BYTES),
        dir: Some(stage.dir.join("encryption")),
        ..ClusterOptions::for_measuring()
    };
    let binaries = stage.binaries()?;
    progress::during("encryption: starting three engines", |_| {
        let mut cluster = Cluster::prepare(binaries, &options)?;
        let keys = cluster.dir().join("master-keys");
        fs::write(&keys, format!("main 1 {}\n", "a1".repeat(32)))
            .and_then(|()| fs::set_permissions(&keys, fs::Permissions::from_mode(0o600)))
            .with_context(|| format!("cannot write {}", keys.display()))?;
        for engine in &mut cluster.engines {
            engine.config.master_keys = Some(keys.clone());
        }
        cluster.found(options.disk_bytes)?;
        cluster.create_volume(VOLUMES[0], VOLUME_BYTES)?;
        let size = VOLUME_BYTES.to_string();
        let create = ["volume", "create", VOLUMES[1], "--size", &size, "--encrypted"];
        cluster.cairn().args(create).ok()?;
        Ok(cluster)
    })
}

//! Clusters that serve iSCSI, and their exports.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::Value;

pub(crate) const SECRET: &str = "initiator-secret";
pub(crate) const MUTUAL_SECRET: &str = "target-secret";

/// Runs a test on engines with certificates, whose portals are at `host`.
pub(crate) fn with_portals(host: &'static str, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        iscsi_host: Some(host),
        is_certified: true,
        ..ClusterOptions::default()
    };
    with_fresh(&options, work)
}

/// Creates and exports a volume, and returns its target's name.
pub(crate) fn export(cluster: &Cluster, volume: &str, flags: &[&str]) -> Result<String> {
    cluster.create_volume(volume, 128 << 20)?;
    let exported: Value = cluster.json(&[&["volume", "export", volume, "--iscsi"], flags].concat())?;
    Ok(exported["target"].as_str().context("no target")?.to_owned())
}

/// A file for mutual CHAP between `host` and `cairn`, as Windows saves it.
pub(crate) fn chap_file(cluster: &Cluster) -> Result<String> {
    let path: PathBuf = cluster.dir().join("chap.toml");
    let text: String = format!(
        "\u{feff}user = 'host'\r\nsecret = '{SECRET}'\r\nmutual_user = 'cairn'\r\nmutual_secret = '{MUTUAL_SECRET}'"
    );
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

/// The engine that serves a volume's sessions.
pub(crate) fn serving(cluster: &Cluster, volume: &str) -> Result<usize> {
    cairn_tests::wait::until("an engine serves", std::time::Duration::from_secs(60), || {
        let shown: Value = cluster.volume(volume)?;
        let mut engines = cluster.engines.iter();
        engines
            .position(|engine| shown["attached_to"] == format!("iSCSI on {}", engine.config.name))
            .with_context(|| shown.to_string())
    })
}

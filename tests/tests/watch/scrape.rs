//! Prometheus scrapes one port of an engine with TLS, as the chart's monitors do, and without.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_tests::cluster::alone;
use cairn_tests::prometheus::Prometheus;
use cairn_tests::{Binaries, Cluster};
use serde_json::{Value, json};

use crate::scene::named_file;

const NAME: &str = "cairn-metrics";

#[test]
fn prometheus_scrapes_an_engine_with_and_without_tls() -> Result<()> {
    let cluster: Cluster = Cluster::start(&Binaries::for_tests()?, &alone().certified())?;
    let folder: PathBuf = cluster.dir().join("tls/a");

    let config = &cluster.engines[0].config;
    let targets: Value = json!([{"targets": [config.at(config.metrics)]}]);
    let tls: Value = json!({"ca_file": folder.join("authority.pem"), "server_name": NAME});
    let jobs: [Value; 2] = [
        json!({"job_name": "tls", "scheme": "https", "tls_config": tls, "static_configs": targets}),
        json!({"job_name": "plain", "static_configs": targets}),
    ];
    let (program, dir): (PathBuf, &Path) = (named_file("CAIRN_PROMETHEUS")?, cluster.dir());
    let prometheus: Prometheus = Prometheus::of_jobs(&program, &dir.join("prometheus"), &[], &jobs, true)?;
    let builds: Vec<Value> = prometheus.query("cairn_build_info")?;
    ensure!(builds.len() == jobs.len(), "only these were scraped: {builds:?}");
    Ok(())
}

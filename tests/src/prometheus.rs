//! A real Prometheus with Cairn's alerts.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::{Cluster, Running, Tool, metrics, ports, wait};

/// It ends with this value.
#[derive(Debug)]
pub struct Prometheus {
    _process: Running,
    address: SocketAddr,
}

impl Prometheus {
    /// Of a cluster's engines.
    pub fn start(program: &Path, cluster: &Cluster, is_hurried: bool) -> Result<Self> {
        let targets = cluster
            .engines
            .iter()
            .map(|engine| engine.config.at(engine.config.metrics));
        let job: Value = json!({"job_name": "cairn-engines", "static_configs": [{"targets": Vec::from_iter(targets)}]});
        let rules: String = cluster.cairn().arg("alerts").ok()?.stdout;
        let started: Self = Self::of_jobs(program, &cluster.dir().join("prometheus"), &[rules], &[job], is_hurried)?;
        let builds: Vec<Value> = started.query("cairn_build_info")?;
        ensure!(
            builds.len() == cluster.engines.len(),
            "only these are engines: {builds:?}"
        );
        Ok(started)
    }

    /// With the texts of rule files, and scrape configurations whose targets must all answer. One in a hurry looks each second, and its alerts fire
    /// as soon as their expressions hold.
    pub fn of_jobs(program: &Path, dir: &Path, rules: &[String], jobs: &[Value], is_hurried: bool) -> Result<Self> {
        fs::create_dir_all(dir)?;
        for (number, rules) in rules.iter().enumerate() {
            let lines = rules
                .split_inclusive('\n')
                .filter(|line| !is_hurried || !line.trim_start().starts_with("for:"));
            fs::write(dir.join(format!("rules-{number}.yml")), String::from_iter(lines))?;
        }
        let every: &str = if is_hurried { "1s" } else { "15s" };
        let settings: Value = json!({
            "global": {"scrape_interval": every, "evaluation_interval": every}, "rule_files": ["rules-*.yml"], "scrape_configs": jobs,
        });
        fs::write(dir.join("prometheus.yml"), settings.to_string())?;
        let targets: usize = jobs
            .iter()
            .filter_map(|job| job["static_configs"][0]["targets"].as_array())
            .map(Vec::len)
            .sum();
        let address = SocketAddr::from(([127, 0, 0, 1], ports::free()?));
        let line: String = format!(
            r#"exec "$0" --config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address={address} >log 2>&1"#
        );
        let started = Self {
            _process: Running(Tool::new("sh").args(["-c", &line]).arg(program).dir(dir).start()?),
            address,
        };
        wait::until("Prometheus has scraped all targets", Duration::from_secs(120), || {
            ensure!(
                started.query("up == 1")?.len() == targets,
                "these are down: {}\n{}",
                json!(started.query("up == 0")?),
                fs::read_to_string(dir.join("log"))?
            );
            Ok(())
        })?;
        Ok(started)
    }

    /// The series of an expression now.
    pub fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (_, body) = metrics::get(self.address, &format!("/api/v1/query?query={encoded}"))?;
        let told: Value = serde_json::from_str(&body).with_context(|| body.clone())?;
        told["data"]["result"]
            .as_array()
            .cloned()
            .with_context(|| format!("{expression}: {body}"))
    }

    /// The ids of the problems whose alerts were `pending` or `firing` within so long, such as `5s`.
    pub fn alerts(&self, state: &str, within: &str) -> Result<BTreeSet<String>> {
        let found: Vec<Value> = self.query(&format!(r#"max_over_time(ALERTS{{alertstate="{state}"}}[{within}])"#))?;
        Ok(found
            .iter()
            .filter_map(|one| Some(one["metric"]["alertname"].as_str()?.strip_prefix("Cairn")?.to_owned()))
            .collect())
    }
}

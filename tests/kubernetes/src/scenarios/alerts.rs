//! The alerts on snapshots and backups fire for their faults, in a real Prometheus with the chart's rules.
//!
//! No Prometheus Operator runs here: the chart's monitors are turned into jobs as it would do it.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cairn_support::apt;
use cairn_tests::prometheus::Prometheus;
use serde_json::{Value, json};

use super::installation::{NAMESPACE, chart};
use super::plugin::shell;
use super::typing::eventually;
use crate::cluster::Cluster;

/// Of one claim: a schedule that works, one whose class does not exist, and backups to a port of the worker's own pod, where nothing listens.
const FAULTS: &str = "apiVersion: cairn.storage/v1alpha1
kind: SnapshotSchedule
metadata: {name: sound}
spec: {schedule: '* * * * *', claims: {matchLabels: {watched: 'yes'}}, keep: {latest: 1}}
---
apiVersion: cairn.storage/v1alpha1
kind: SnapshotSchedule
metadata: {name: classless}
spec: {schedule: '* * * * *', claims: {matchLabels: {watched: 'yes'}}, snapshotClass: missing}
---
apiVersion: cairn.storage/v1alpha1
kind: BackupTarget
metadata: {name: deaf}
spec: {url: 'http://127.0.0.1:9/bucket'}
---
apiVersion: cairn.storage/v1alpha1
kind: BackupSchedule
metadata: {name: nightly}
spec: {schedule: '@daily', target: deaf, claims: {matchLabels: {watched: 'yes'}}}
";

/// The job that a monitor stands for: the port of that name, of each pod that it selects.
fn job(cluster: &Cluster, monitor: &Value) -> Result<Value> {
    let (name, spec): (&str, &Value) = (
        monitor["metadata"]["name"].as_str().context("no name")?,
        &monitor["spec"],
    );
    let labels = spec["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<String> = labels
        .map(|(label, value)| format!("{label}={}", value.as_str().unwrap_or_default()))
        .collect();
    let (kind, endpoint, job, path): (&str, &Value, String, &str) = if monitor["kind"] == "PodMonitor" {
        let path: &str = r#"{.status.podIP} {.spec.containers[*].ports[?(@.name==PORT)].containerPort}"#;
        (
            "pods",
            &spec["podMetricsEndpoints"][0],
            format!("{NAMESPACE}/{name}"),
            path,
        )
    } else {
        let path: &str = r#"{.endpoints[*].addresses[0]} {.ports[?(@.name==PORT)].port}"#;
        ("endpointslices", &spec["endpoints"][0], name.to_owned(), path)
    };
    let path: String = format!(
        r#"jsonpath={{range .items[*]}}{}{{"\n"}}{{end}}"#,
        path.replace("PORT", &endpoint["port"].to_string())
    );
    let found: String = cluster.typed_words(&["get", kind, "-n", NAMESPACE, "-l", &selector.join(","), "-o", &path])?;
    let targets: Vec<String> = found
        .lines()
        .filter_map(|line| line.rsplit_once(' '))
        .flat_map(|(hosts, port)| hosts.split(' ').map(move |host| format!("{host}:{port}")))
        .collect();
    ensure!(!targets.is_empty(), "the monitor {name} selects nothing");
    let mut job: Value = json!({"job_name": job, "honor_labels": endpoint["honorLabels"] == true, "static_configs": [{"targets": targets}]});
    if let Some(authorization) = endpoint.get("authorization") {
        let tls: &Value = &endpoint["tlsConfig"];
        let authorities = cluster.commands().join(format!("{name}-ca.crt"));
        std::fs::write(&authorities, secret(cluster, &tls["ca"]["secret"])?)?;
        job["scheme"] = endpoint["scheme"].clone();
        job["tls_config"] = json!({"ca_file": authorities, "server_name": tls["serverName"]});
        job["authorization"] = json!({"credentials": secret(cluster, &authorization["credentials"])?});
    }
    Ok(job)
}

/// The text of the Secret's key that a monitor names.
fn secret(cluster: &Cluster, selector: &Value) -> Result<String> {
    let name: &str = selector["name"].as_str().context("no Secret is named")?;
    let key: String = selector["key"].as_str().context("no key is named")?.replace('.', r"\.");
    let read: String = format!("kubectl get secret -n {NAMESPACE} {name} -o 'jsonpath={{.data.{key}}}' | base64 -d");
    let text: String = shell(cluster, &read).ok()?.stdout;
    ensure!(!text.is_empty(), "the Secret {name} lacks {key}");
    Ok(text)
}

/// A Prometheus with the chart's monitors and rules.
fn start(cluster: &Cluster, program: &std::path::Path) -> Result<Prometheus> {
    let kinds = ["PodMonitor", "PrometheusRule", "ServiceMonitor"]
        .map(|kind| format!("--api-versions=monitoring.coreos.com/v1/{kind}"));
    let template = cluster.helm().args(["template", "cairn", "-n", NAMESPACE]);
    let rendered: String = template.args(kinds).arg(chart()).ok()?.stdout;
    let (mut rules, mut jobs): (Vec<String>, Vec<Value>) = Default::default();
    for object in rendered.split("\n---\n") {
        if object.contains("\nkind: PrometheusRule\n") {
            rules.push(object.split_once("\nspec:\n").context("no rules")?.1.to_owned());
        } else if object.contains("\napiVersion: monitoring.coreos.com/v1\n") {
            std::fs::write(cluster.commands().join("monitor.yaml"), object)?;
            let read = shell(cluster, "kubectl label --local -f monitor.yaml read=yes -o json");
            jobs.push(job(cluster, &read.dir(&cluster.commands()).ok()?.json()?)?);
        }
    }
    Prometheus::of_jobs(program, &cluster.commands().join("prometheus"), &rules, &jobs, true)
}

/// Runs `work` in the cluster's network, with a Prometheus that is started for the pods as they are now.
pub(super) fn with_prometheus(cluster: &Cluster, work: impl FnOnce(&Prometheus) -> Result<()> + Send) -> Result<()> {
    let program = apt::of_prometheus("prometheus")?;
    cluster.within(|| work(&eventually("Prometheus scrapes all pods", || start(cluster, &program))?))
}

/// Repeats `fault` until the alert fires.
fn provoke(prometheus: &Prometheus, id: &str, fault: impl Fn() -> Result<()>) -> Result<()> {
    eventually(&format!("the alert {id} fires"), || {
        fault()?;
        let firing: BTreeSet<String> = prometheus.alerts("firing", "3s")?;
        ensure!(firing.contains(id), "{firing:?} do");
        Ok(())
    })
}

pub(crate) fn await_firing(cluster: &Cluster, id: &str) -> Result<()> {
    with_prometheus(cluster, |prometheus| provoke(prometheus, id, || Ok(())))
}

/// While the recorders run. The alerts take minutes to fire, in which `meanwhile` runs. It must not replace the pods of the operator
/// or of the backup worker.
pub(crate) fn prove(cluster: &Cluster, meanwhile: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    with_prometheus(cluster, |prometheus| {
        let fire = |expected: &[&str]| {
            eventually(&format!("these alerts fire: {expected:?}"), || {
                // Those on engines have a test of their own.
                let mut firing: BTreeSet<String> = prometheus.alerts("firing", "3s")?;
                firing.retain(|id| id.starts_with("Backup") || id.starts_with("Snapshots"));
                ensure!(firing.iter().eq(expected), "{firing:?} do");
                Ok(())
            })
        };
        fire(&[])?;
        cluster.typed("label pvc/data-recorder-1 watched=yes")?;
        cluster.apply("faults", FAULTS)?;
        meanwhile()?;
        fire(&[
            "BackupOverdue",
            "BackupTargetNotReady",
            "BackupUnverified",
            "SnapshotsOverdue",
        ])?;
        // Longer than the schedules' period. One snapshot that a busy machine takes late is rightly overdue.
        eventually("only the schedule without a class is overdue", || {
            let late: Vec<Value> =
                prometheus.query(r#"max_over_time(ALERTS{alertname="CairnSnapshotsOverdue"}[70s])"#)?;
            let is_classless =
                |one: &Value| one["metric"]["namespace"] == "default" && one["metric"]["schedule"] == "classless";
            ensure!(late.iter().all(is_classless), "{late:?}");
            Ok(())
        })?;
        cluster.delete("faults")?;
        fire(&[])?;
        cluster.typed("delete volumesnapshots -l cairn.storage/schedule")?;
        cluster.scale("backup", 0)?;
        fire(&["BackupWorkerDown"])?;
        cluster.scale("backup", 1)
    })
}

/// The alert is silent, and fires once its fault is made.
pub(super) fn fires_for(cluster: &Cluster, id: &str, fault: impl Fn() -> Result<()> + Sync) -> Result<()> {
    with_prometheus(cluster, |prometheus| {
        ensure!(
            !prometheus.alerts("firing", "3s")?.contains(id),
            "{id} fires without its fault"
        );
        provoke(prometheus, id, &fault)
    })
}

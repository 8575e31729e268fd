//! Provisioning times: until a PVC is bound, and until a pod with a new volume is ready.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::manifests::{claim, only_claim};
use super::report::Report;
use crate::cluster::Cluster;

/// How many are made, one after the other.
const SAMPLES: usize = 10;
/// How many are made at once.
const AT_ONCE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(620);

pub(crate) fn measure(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let manifest = cluster.commands().join("sample.yaml");
    for sample in 0..SAMPLES {
        let name = format!("sample-{sample}");
        fs::write(&manifest, claim(&name, ""))?;
        let start = Instant::now();
        cluster.kubectl().args(["apply", "-f"]).arg(&manifest).ok()?;
        let wait = |what: &str, condition: &str| {
            let args = ["wait", &format!("{what}/{name}"), condition, "--timeout=600s"];
            cluster.kubectl().args(args).timeout(TIMEOUT).ok()
        };
        wait("pvc", "--for=jsonpath={.status.phase}=Bound")?;
        report.bound_s.push(start.elapsed().as_secs_f64());
        wait("pod", "--for=condition=Ready")?;
        report.pods_s.push(start.elapsed().as_secs_f64());
        let end = ["delete", "--wait=false", "--grace-period=1", "-f"];
        cluster.kubectl().args(end).arg(&manifest).ok()?;
    }
    Ok(())
}

/// How long it takes until so many claims are bound that are made at once.
pub(crate) fn measure_many(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let manifest = cluster.commands().join("many.yaml");
    let claims = (0..AT_ONCE).map(|number| only_claim(&format!("many-{number}"), ""));
    fs::write(&manifest, claims.collect::<Vec<_>>().join("---\n"))?;
    let start = Instant::now();
    cluster.kubectl().args(["apply", "-f"]).arg(&manifest).ok()?;
    let wait = ["wait", "--for=jsonpath={.status.phase}=Bound", "--timeout=600s", "-f"];
    cluster.kubectl().args(wait).arg(&manifest).timeout(TIMEOUT).ok()?;
    report.many_s = start.elapsed().as_secs_f64();
    let end = ["delete", "--wait=false", "-f"];
    cluster.kubectl().args(end).arg(&manifest).ok()?;
    Ok(())
}

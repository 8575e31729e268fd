//! All nodes get a new system image at once and keep their disks, and the cluster recovers automatically.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::wait;
use serde_json::Value;

use super::plugin::shell;
use super::recorders::{Recorders, uptime_ms};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

const POD: &str = "recorder-0";
const TIMEOUT: Duration = Duration::from_secs(400);

/// The ids of all replicas, if every volume is healthy.
fn replicas(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed: Value = serde_json::from_str(&shell(cluster, "kubectl cairn volume list -o json").ok()?.stdout)?;
    let volumes = || listed["volumes"].as_array().into_iter().flatten();
    ensure!(volumes().all(|volume| volume["health"] == "healthy"), "{listed}");
    let all = volumes().flat_map(|volume| volume["replicas"].as_array().into_iter().flatten());
    let ids: Vec<Value> = all.map(|replica| replica["replica_id"].clone()).collect();
    ensure!(!ids.is_empty() && !ids.contains(&Value::Null), "{listed}");
    Ok(ids)
}

pub(super) fn prove(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    let before: Vec<Value> = wait::until("all volumes are healthy", TIMEOUT, || replicas(cluster))?;
    cluster.inflict_on_each(Fault::PowerOff, &cluster.nodes())?;
    cluster.inflict_on_each(Fault::Reinstall, &cluster.nodes())?;
    let (written, since_ms): (u64, u64) = (recorders.written(POD), uptime_ms()?);
    cluster.inflict_on_each(Fault::PowerOn, &cluster.nodes())?;
    let after: Vec<Value> = wait::until("all volumes are healthy again", TIMEOUT, || replicas(cluster))?;
    ensure!(after == before, "replicas were rebuilt: {before:?} became {after:?}");
    recorders.await_start(POD, since_ms)?;
    recorders.await_all()?;
    println!(
        "    all nodes were reinstalled: {} of {written} records were lost, and no replica was rebuilt",
        recorders.lost(POD)
    );
    ensure!(recorders.lost(POD) == 0);
    Ok(())
}

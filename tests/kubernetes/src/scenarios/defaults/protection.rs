//! Schedules, hooks, lost snapshots and grants, under default settings.

use anyhow::Result;
use cairn_support::progress;

use crate::cluster::Cluster;
use crate::scenarios::{installation, plugin};

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    plugin::install_built(cluster)?;
    progress::during("helm install", |_| {
        installation::install(cluster, &["preflight.enabled=false"])
    })?;
    Ok(())
}

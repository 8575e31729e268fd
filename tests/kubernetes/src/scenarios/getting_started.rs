//! The quick start after the installation: a pod writes to a volume, and the data outlives the pod.

use std::fs;

use anyhow::Result;
use cairn_tests::manual::{GETTING_STARTED, Section};

use crate::cluster::Cluster;

/// Starts the pod, whose log must then have so many dates.
fn start_writer(cluster: &Cluster, page: &mut Section, dates: usize) -> Result<()> {
    cluster.run(&page.command("apply")?)?;
    cluster.run(&page.command("wait")?)?;
    cluster.shows(&page.command("logs")?, " UTC ", dates)
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    GETTING_STARTED.follow("2. Create a PVC and a pod", |page| {
        for name in ["pvc.yaml", "pod.yaml"] {
            fs::write(cluster.commands().join(name), page.file()?)?;
        }
        start_writer(cluster, page, 1)
    })?;
    let list: String = GETTING_STARTED.follow("3. Look at the volume", |page| {
        let list: String = page.command("get")?;
        cluster.shows(&list, "default/data", 1)?;
        cluster
            .shows(&page.command("volume show")?, "follower", 2)
            .map(|()| list)
    })?;
    GETTING_STARTED.follow("4. Replace the pod", |page| {
        cluster.run(&page.command("delete")?)?;
        start_writer(cluster, page, 2)
    })?;
    GETTING_STARTED.run("5. Clean up", |line| cluster.run(line))?;
    cluster.shows(&list, "default/data", 0)
}

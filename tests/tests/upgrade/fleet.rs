//! A cluster with TLS and master keys, whose engines run either release.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::{Binaries, Cluster, ClusterOptions, cluster, keys, previous, s3, stalls, wait};
use serde_json::Value;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    Old,
    New,
}

impl Release {
    pub(crate) fn binaries(self) -> Result<Binaries> {
        match self {
            Self::Old => previous::binaries(),
            Self::New => Binaries::for_tests(),
        }
    }
}

/// Leadership follows the clients of the first two engines only, so that clients of the others can watch a leader die.
fn options() -> ClusterOptions {
    ClusterOptions {
        is_certified: true,
        buffers: None,
        iscsi_host: Some("127.0.0.1"),
        settings: "usage_interval_s = 3600\n",
        keep_leadership: vec![2, 3, 4],
        ..ClusterOptions::default()
    }
}

/// Runs a test on three engines of a release, whose command has formatted and joined them.
pub(crate) fn with_cluster(release: Release, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let binaries: Binaries = release.binaries()?;
    let install = |cluster: &mut Cluster| {
        cluster.use_binaries(&binaries);
        cluster.engines.iter_mut().for_each(|engine| engine.install(&binaries));
        Ok(())
    };
    cluster::with(keys::cluster(&options(), install)?, work)
}

/// Runs a command that must succeed, and returns what it prints.
pub(crate) fn cairn(cluster: &Cluster, line: &str) -> Result<String> {
    Ok(stalls::ok(|| {
        s3::as_user(cluster.cairn(), cluster.dir())
            .args(["--timeout", "100s"])
            .args(line.split(' '))
    })?
    .stdout)
}

pub(crate) fn json(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cairn(cluster, &format!("{line} -o json"))?)?)
}

/// Waits until all volumes are healthy, and no replica moves.
pub(crate) fn await_healthy(cluster: &Cluster) -> Result<()> {
    wait::until("all volumes are healthy", TIMEOUT, || {
        let nodes: Value = cluster.typed("node list")?;
        ensure!(nodes["no_leader"].is_null() && nodes["moves"] == 0, "{nodes}");
        for volume in cluster.typed("volume list")?["volumes"]
            .as_array()
            .context("no volumes")?
        {
            ensure!(volume["health"] == "healthy", "{volume}");
        }
        Ok(())
    })
}

/// Waits until all three replicas of a volume take part in a comparison that finds them equal. A difference would last.
pub(crate) fn await_equal(cluster: &Cluster, volume: &str) -> Result<()> {
    wait::until(&format!("the replicas of {volume} are equal"), TIMEOUT, || {
        let said: String = cairn(cluster, &format!("volume verify {volume}"))?;
        ensure!(said.contains("The 3 replicas") && said.contains("are equal"), "{said}");
        Ok(())
    })
}

pub(crate) fn await_detached(cluster: &Cluster, volume: &str) -> Result<()> {
    cluster.await_volume(volume, TIMEOUT, |shown| shown["attached_to"].is_null())
}

/// Does a [`restart`], and waits until all volumes are healthy again.
pub(crate) fn install(
    cluster: &mut Cluster,
    engine: usize,
    release: Release,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    restart(cluster, engine, release, meanwhile)?;
    await_healthy(cluster)
}

/// Restarts an engine with the program of a release, by the manual's steps. `meanwhile` runs while it is down.
pub(crate) fn restart(
    cluster: &mut Cluster,
    engine: usize,
    release: Release,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let name: String = cluster.engines[engine].config.name.clone();
    eprintln!("engine {name} is restarted as {release:?}");
    cairn(cluster, &format!("node drain {name}"))?;
    ensure!(
        cluster.engines[engine].terminate(TIMEOUT)?.0.success(),
        "engine {name} did not stop cleanly"
    );
    meanwhile()?;
    cluster.engines[engine].install(&release.binaries()?);
    cluster.engines[engine].start_ready(TIMEOUT)?;
    cairn(cluster, &format!("node return {name}")).map(drop)
}

/// Loses an engine for good, and waits until its replicas are rebuilt on an empty one of a release. Returns the index of that one.
pub(crate) fn replace(cluster: &mut Cluster, lost: usize, release: Release) -> Result<usize> {
    let (name, command): (String, Binaries) = (cluster.engines[lost].config.name.clone(), cluster.binaries().clone());
    eprintln!("engine {name} is lost, and rebuilt as {release:?}");
    cluster.use_binaries(&release.binaries()?);
    let added: usize = cluster.add_engine(&options())?;
    cluster.use_binaries(&command);
    cluster.engines[lost].kill()?;
    wait::until("the lost node is removed", TIMEOUT, || {
        cairn(cluster, &format!("cluster remove {name}"))
    })?;
    wait::until("its replicas are elsewhere, and it is forgotten", TIMEOUT, || {
        let nodes: Value = cluster.typed("node list")?;
        ensure!(
            nodes["nodes"]
                .as_array()
                .context("no nodes")?
                .iter()
                .all(|node| node["name"] != name),
            "{nodes}"
        );
        Ok(())
    })?;
    await_healthy(cluster).map(|()| added)
}

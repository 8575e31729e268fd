//! A volume gets more replicas, and fewer, while a client writes. Each that is left has everything.

use anyhow::{Result, ensure};
use cairn_tests::Cluster;
use cairn_tests::cluster::with_fresh;

use crate::scene::{self, BLOCKS, GATEWAY, VOLUME};

fn set_replicas(cluster: &Cluster, count: usize) -> Result<()> {
    let volume = cluster.typed(&format!("volume replicas {VOLUME} --timeout 60s --count {count}"))?;
    ensure!(volume["replicas"].as_array().map(Vec::len) == Some(count), "{volume}");
    scene::healthy(cluster)
}

#[test]
fn a_volume_outlives_the_engine_that_it_began_on_and_ends_on_one() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let size = BLOCKS * 4096;
        let made = cluster.typed(&format!("volume create {VOLUME} --replicas 1 --size {size} --near a"))?;
        ensure!(made["replicas"][0]["node"] == "a", "{made}");
        let load = scene::start_load(cluster, GATEWAY, VOLUME)?;
        set_replicas(cluster, 3)?;
        scene::progresses(&load)?;
        cluster.engines[0].kill()?;
        scene::progresses(&load)?;
        cluster.engines[0].start()?;
        scene::healthy(cluster)?;
        set_replicas(cluster, 1)?;
        scene::progresses(&load)?;
        scene::read_back(cluster, 1, &mut load.stop_clean()?.ledger)
    })
}

//! Salvages of clones that are not flattened, and of their sources.

use anyhow::{Result, ensure};
use cairn_tests::cluster::with;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, stalls, wait};
use serde_json::{Value, json};

use crate::lost_blocks::{client, holders, options};
use crate::salvage;
use crate::scene::{self, TIMEOUT, VOLUME};

fn flattening_slowly(options: &ClusterOptions) -> Result<Cluster> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, options)?;
    for engine in &mut cluster.engines {
        engine.config.flatten_rate = Some("64KiB");
    }
    cluster.found(options.disk_bytes)?;
    Ok(cluster)
}

#[test]
fn a_salvage_names_a_lost_snapshot_and_its_clone_and_neither_holds_up_the_rebuild() -> Result<()> {
    let options = options().with_engines(5);
    with(flattening_slowly(&options)?, |cluster| {
        salvage::meta_members(cluster, 5)?;
        scene::settled(cluster, &[0, 1, 2, 3, 4])?;
        cluster.create_volume(VOLUME, 16 << 20)?;
        scene::healthy(cluster)?;
        let holders: Vec<usize> = holders(cluster)?;
        cluster.engines[holders[2]].kill()?;
        let mut writer: Client = client(cluster, holders[0])?;
        (0..16).try_for_each(|mib: u64| writer.write(mib << 20, &vec![7; 1 << 20]))?;
        writer.disconnect()?;
        cluster.ok("snapshot create v --name monday")?;
        cluster.ok("volume clone v@monday copy")?;
        holders[..2]
            .iter()
            .try_for_each(|engine| cluster.engines[*engine].kill())?;
        cluster.engines[holders[2]].start()?;
        cluster.await_volume("copy", TIMEOUT, |clone| {
            let mut replicas = clone["replicas"].as_array().into_iter().flatten();
            replicas.all(|replica| replica["created"] == true)
        })?;
        let said: String = cluster.ok("volume salvage v --yes")?.stderr;
        ensure!(
            said.contains("Snapshot 'monday'") && said.contains("Volume 'copy'"),
            "{said}"
        );
        let salvage_clone = || cluster.command("volume salvage copy --yes");
        stalls::refused("still reads from 'v@monday'", salvage_clone)?;
        wait::until("the source is rebuilt, without the snapshot", TIMEOUT, || {
            let (source, listed): (Value, Value) = (cluster.volume(VOLUME)?, cluster.typed("snapshot list")?);
            ensure!(
                source["health"] == "healthy" && listed["snapshots"] == json!([]),
                "{source} {listed}"
            );
            Ok(())
        })?;
        cluster.start_engines()?;
        cluster.await_volume("copy", TIMEOUT, |clone| {
            clone["leader"].is_string() && clone["health"] == "unavailable" && clone["origin"]["lost"] == true
        })
    })
}

#[test]
fn a_deleted_source_does_not_keep_a_lost_node_from_being_removed() -> Result<()> {
    with(flattening_slowly(&options())?, |cluster| {
        cluster.create_volume("source", 8 << 20)?;
        let mut writer: Client = Client::connect(&cluster.engines[2].nbd_tcp(), "source")?;
        (0..8).try_for_each(|mib: u64| writer.write(mib << 20, &vec![7; 1 << 20]))?;
        writer.disconnect()?;
        cluster.ok("volume clone source v")?;
        for volume in ["source", VOLUME] {
            cluster.await_volume(volume, TIMEOUT, scene::has_no_lag)?;
        }
        cluster.ok("volume delete source --now --force")?;
        scene::in_step(cluster, &[0, 1, 2])?;
        (0..2).try_for_each(|engine| cluster.engines[engine].kill())?;
        for line in ["cluster salvage --yes", "volume salvage v --yes", "cluster remove a"] {
            cluster.ok(line)?;
        }
        ensure!(client(cluster, 2)?.read(7 << 20, 4096)? == [7; 4096]);
        Ok(())
    })
}

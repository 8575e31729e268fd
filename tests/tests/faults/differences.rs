//! A replica that differs in one block, with valid checksums, is found, and no version is lost until a person has chosen.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, forge, s3, wait};
use serde_json::json;

use crate::scene::{self, TIMEOUT, VOLUME};

const FORGED: usize = 2;

/// A volume on the first three engines, whose third replica differs.
fn with_difference(work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let options = ClusterOptions::default().with_disks(128 << 20);
    with_fresh(&options, |cluster| {
        cluster.create_volume(VOLUME, 8 << 20)?;
        cluster.add_engine(&options)?;
        wait::until("the replicas are equal", TIMEOUT, || {
            cluster.json(&["volume", "verify", VOLUME])
        })?;
        forge::replica(cluster, VOLUME, FORGED)?;
        scene::healthy(cluster)?;
        work(cluster)
    })
}

fn block(cluster: &Cluster, engine: usize) -> Result<Vec<u8>> {
    let export = format!("{VOLUME},access=read");
    Client::connect(&cluster.engines[engine].nbd_tcp(), &export)?.read(forge::OFFSET, 4096)
}

#[test]
fn a_scrub_names_the_replica_and_clients_keep_their_version_until_it_is_chosen() -> Result<()> {
    with_difference(|cluster| {
        let disk = cluster.disk_id(FORGED)?;
        cluster.fails_with(&format!("disk scrub {disk} --rate 1GiB --wait"), "'v' differs on c ")?;
        cluster.fails_with("status", "ReplicasDiffer")?;

        // The catalogue remembers it. A writer on that node would otherwise attract the leadership.
        cluster.kill_all()?;
        cluster.start_engines()?;
        let mut client = wait::until("the volume opens", TIMEOUT, || {
            Client::connect(&cluster.engines[FORGED].nbd_tcp(), VOLUME)
        })?;
        for _ in 0..20 {
            client.write(0, &[1; 4096])?;
            ensure!(
                client.read(forge::OFFSET, 4096)? == forge::original(),
                "the other version is served"
            );
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        client.disconnect()?;
        wait::until("all are compared", TIMEOUT, || {
            let found = cluster.run(&["volume", "verify", VOLUME, "-o", "json"])?.json()?;
            let replicas = found["replicas"].as_array().context("no replicas")?;
            ensure!(replicas.iter().map(|own| &own["version"]).eq(&[1, 1, 2]), "{found}");
            let range = json!([{"offset": forge::OFFSET, "length": 2 << 20}]);
            ensure!(replicas[FORGED]["ranges"] == range, "{found}");
            Ok(())
        })?;

        cluster.fails_with("volume salvage v --yes", "--from")?;
        cluster.json(&["volume", "salvage", VOLUME, "--from", "c", "--yes"])?;
        scene::healthy(cluster)?;
        wait::until("the replicas are equal", TIMEOUT, || {
            cluster.json(&["volume", "verify", VOLUME])
        })?;
        ensure!(
            block(cluster, 0)? == forge::forged(),
            "the minority's version was not kept"
        );
        Ok(())
    })
}

#[test]
fn a_move_finds_the_difference_and_removes_no_peer() -> Result<()> {
    with_difference(|cluster| {
        cluster.fails_with("volume move v --from b --to d --timeout 60s", "'v' differs on c ")?;
        cluster.fails_with("volume move v --from a --to d", "ReplicasDiffer")?;
        cluster.fails_with("volume replicas v --count 1", "ReplicasDiffer")?;
        cluster.fails_with("volume clone v copy", "ReplicasDiffer")?;
        let standstill = "differ on c, and the move to d stands still until you choose one";
        cluster.fails_with("node drain a --timeout 5s", standstill)?;
        let explained = cluster.run(&["volume", "explain", VOLUME])?.text();
        ensure!(explained.contains(standstill), "{explained}");
        let volume = cluster.volume(VOLUME)?;
        let replicas = volume["replicas"].as_array().context("no replicas")?;
        for node in ["a", "b", "c"] {
            let is_voter = |role: &serde_json::Value| role == "leader" || role == "follower";
            ensure!(
                replicas.iter().any(|own| own["node"] == node && is_voter(&own["role"])),
                "{volume}"
            );
        }
        ensure!(
            volume["health"] == "degraded" && volume["set_aside"] == json!(["c"]),
            "{volume}"
        );
        ensure!(
            block(cluster, FORGED)? == forge::original(),
            "the other version is served"
        );
        Ok(())
    })
}

#[test]
fn the_status_says_which_snapshot_keeps_the_versions_and_a_backup_warns() -> Result<()> {
    with_difference(|cluster| {
        let run = |line: &str| s3::as_user(cluster.cairn(), cluster.dir()).args(line.split(' ')).ok();
        run("snapshot create v --name difference-1")?;
        run("tenant set shop --snapshots 1")?;
        run("volume set v --tenant shop")?;
        wait::until("the difference is found", TIMEOUT, || {
            cluster.fails_with("volume verify v", "'v' differs on c ")
        })?;
        cluster.fails_with("status", "v (snapshot difference-2 keeps their versions)")?;
        wait::until("that snapshot is taken", TIMEOUT, || {
            Client::connect(&cluster.engines[0].nbd_tcp(), "v@difference-2")?.disconnect()
        })?;

        run("backup target add vault dir vault --recovery-key-file vault.key")?;
        let warning = run("backup create v --to vault")?.stderr;
        ensure!(warning.contains("replicas differ on c"), "{warning}");
        run("backup restore vault/v restored")?;
        let restored = Client::connect(&cluster.engines[0].nbd_tcp(), "restored")?.read(forge::OFFSET, 4096)?;
        ensure!(restored == forge::original(), "the backup has the other version");

        let warning = run("snapshot delete v@difference-2")?.stderr;
        ensure!(warning.contains("kept the version of each"), "{warning}");
        cluster.fails_with("status", "v (no snapshot keeps their versions")
    })
}

#[test]
fn a_replica_that_is_offline_is_not_called_equal() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume(VOLUME, 8 << 20)?;
        scene::healthy(cluster)?;
        cluster.engines[FORGED].kill()?;
        wait::until("the others are compared", TIMEOUT, || {
            cluster.fails_with("volume verify v", "not compared on c")
        })?;
        let ran = cluster.run(&["disk", "scrub", &cluster.disk_id(0)?, "--rate", "1GiB", "--wait"])?;
        ensure!(ran.text().contains("Not all replicas of volume 'v'"), "{}", ran.text());
        Ok(())
    })
}

#[test]
fn a_salvage_does_not_change_what_a_clone_reads() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        for engine in &mut cluster.engines {
            engine.kill()?;
            engine.config.flatten_rate = Some("64KiB");
        }
        cluster.start_engines()?;
        cluster.create_volume(VOLUME, 32 << 20)?;
        let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), VOLUME)?;
        (4..32).try_for_each(|mib| client.write(mib << 20, &vec![1; 1 << 20]))?;
        client.disconnect()?;
        forge::replica(cluster, VOLUME, FORGED)?;
        scene::healthy(cluster)?;
        cluster.json(&["volume", "clone", VOLUME, "branch"])?;
        wait::until("the difference is found", TIMEOUT, || {
            cluster.fails_with("volume verify v", "'v' differs on c ")
        })?;
        cluster.fails_with("volume salvage v --from c --yes", "its clone 'branch'")?;

        cluster.typed("cluster rebuilds --pause")?;
        cluster.json(&["volume", "salvage", VOLUME, "--from", "a", "--yes"])?;
        wait::until("the missing replicas are named", TIMEOUT, || {
            cluster.fails_with("volume verify v", "only 1 of its 3 replicas")
        })
    })
}

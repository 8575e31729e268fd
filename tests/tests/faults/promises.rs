//! What was asked for stays true, work that cannot end is refused, and unfinished work neither blocks a rebuild nor resists cancellation.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::Ran;
use cairn_tests::{Cluster, ClusterOptions, Tool, stalls, wait};
use serde_json::Value;

use crate::maintenance::{cairn, nodes, refused, until};
use crate::scene::{self, GATEWAY, TIMEOUT};

fn options() -> ClusterOptions {
    ClusterOptions {
        disk_bytes: 96 << 20,
        lost_after_s: Some(5),
        balance_after_s: Some(0),
        ..scene::options()
    }
}

/// Creates volume `v` and fills it; gives its content.
fn filled(cluster: &Cluster, mebibytes: usize) -> Result<Vec<u8>> {
    cairn(cluster, &format!("volume create v --size {mebibytes}MiB"))?;
    let content: Vec<u8> = (1..=251).cycle().take(mebibytes << 20).collect();
    let file: PathBuf = cluster.dir().join("content.raw");
    std::fs::write(&file, &content)?;
    Tool::new("nbdcopy")
        .arg("--flush")
        .arg(&file)
        .arg(cluster.engines[GATEWAY].uri("v"))
        .ok()?;
    Ok(content)
}

fn read(cluster: &Cluster, volume: &str) -> Result<Vec<u8>> {
    let file: PathBuf = cluster.dir().join("copy.raw");
    Tool::new("nbdcopy")
        .arg(cluster.engines[GATEWAY].uri(volume))
        .arg(&file)
        .timeout(TIMEOUT)
        .ok()?;
    Ok(std::fs::read(file)?)
}

fn until_healthy_on(cluster: &Cluster, volume: &str, expected: &str) -> Result<()> {
    until(cluster, &format!("volume show {volume}"), |shown| {
        shown["health"] == "healthy" && nodes(shown) == expected
    })
}

/// The nodes of the meta group's members, which are letters.
fn members(status: &Value) -> String {
    let all = status["nodes"].as_array().into_iter().flatten();
    let mut names: Vec<&str> = all
        .filter(|node| node["meta_member"] == true)
        .filter_map(|node| node["name"].as_str())
        .collect();
    names.sort_unstable();
    names.concat()
}

#[test]
fn a_volume_keeps_its_pool_whatever_becomes_of_its_disks() -> Result<()> {
    let options = ClusterOptions {
        pools: vec!["default", "default", "default", "fast"],
        lost_after_s: Some(0),
        ..options()
    };
    with_fresh(&options, |cluster| {
        cairn(cluster, "volume create v --size 8MiB")?;
        cluster.add_engine(&options)?;
        let (old, new): (String, String) = (cluster.disk_id(0)?, cluster.disk_id(3)?);
        refused(
            cluster,
            &format!("disk replace {old} {new}"),
            "belongs in pool 'default'",
        )?;
        refused(cluster, "node drain a --retire", "could not end")?;
        ensure!(cairn(cluster, "node drain a --retire --dry-run")?["blocked"][0]["volume"] == "v");
        refused(cluster, "volume move v --from a --to a", "is on a already")?;

        cluster.engines[0].kill()?;
        cluster.engines[0].config.pool = Some("fast");
        cluster.engines[0].start()?;
        until(cluster, "volume explain v", |told| {
            told["plan"].to_string().contains("belongs in another pool")
        })?;
        cluster.add_engine(&options)?;
        until_healthy_on(cluster, "v", "bce")?;
        ensure!(cluster.volume("v")?["pool"] == "default");

        // With five nodes the meta group has five members, although the balance is off, and bears the loss of two.
        until(cluster, "cluster status", |status| members(status) == "abcde")?;
        scene::settled(cluster, &[0, 1, 2, 3, 4])?;
        cluster.engines[0].kill()?;
        cluster.engines[1].kill()?;
        cairn(cluster, "snapshot create v --name s").map(drop)
    })
}

#[test]
fn the_meta_group_is_founded_in_all_zones() -> Result<()> {
    let options = ClusterOptions {
        engines: 4,
        zones: vec!["x", "x", "y", "z"],
        ..options()
    };
    with_fresh(&options, |cluster| {
        let status: Value = cairn(cluster, "cluster status")?;
        ensure!(members(&status) == "acd", "{status}");
        Ok(())
    })
}

#[test]
fn work_that_lacks_the_space_is_refused_and_a_pool_move_is_taken_back() -> Result<()> {
    let options = ClusterOptions {
        pools: vec!["default", "default", "default", "cold", "cold", "cold"],
        lost_after_s: Some(0),
        ..options()
    };
    with_fresh(&options, |cluster| {
        filled(cluster, 40)?;
        cairn(cluster, "snapshot create v --name s")?;
        for disk_bytes in [96 << 20, 96 << 20, 64 << 20] {
            cluster.add_engine(&options.clone().with_disks(disk_bytes))?;
        }
        // Disks report their use at intervals.
        until(cluster, "disk list", |listed| {
            let disks = listed["disks"].as_array().into_iter().flatten();
            disks
                .filter(|disk| disk["used_bytes"].as_u64() >= Some(40 << 20))
                .count()
                == 3
        })?;
        refused(cluster, "volume clone v@s k", "copies up to 40 MiB")?;
        refused(cluster, "volume clone v k", "copies up to 40 MiB")?;
        refused(cluster, "volume move v --pool cold", "has 40 MiB free")?;
        ensure!(nodes(&cluster.volume("v")?) == "abc");
        let created = cluster.ok("volume create large --size 1GiB")?;
        ensure!(created.stderr.contains("can be written"), "{}", created.text());

        // One that fits is accepted, and taken back without a node of that pool. On a very busy machine it has arrived by then.
        cairn(cluster, "volume move large --pool cold --no-wait")?;
        until(cluster, "volume show large", |shown| nodes(shown) != "abc")?;
        cluster.engines[5].kill()?;
        if cairn(cluster, "volume move large --cancel")?["pool"] == "default" {
            until_healthy_on(cluster, "large", "abc")?;
        }
        Ok(())
    })
}

#[test]
fn a_clone_that_is_not_flattened_is_rebuilt_with_its_source() -> Result<()> {
    with_fresh(&options(), |cluster| {
        for engine in &mut cluster.engines[..3] {
            engine.kill()?;
            engine.config.flatten_rate = Some("64KiB");
            engine.start()?;
        }
        cluster.wait_ready()?;
        scene::in_service(cluster)?;
        let content: Vec<u8> = filled(cluster, 16)?;
        cairn(cluster, "volume clone v k")?;
        cluster.add_engine(&options())?;
        until(cluster, "what-if --without a", |told| {
            told["stopped"][0].is_null() && told["unrestorable"][0].is_null()
        })?;
        cluster.engines[0].kill()?;
        until_healthy_on(cluster, "v", "bcd")?;
        until_healthy_on(cluster, "k", "bcd")?;
        // The meta group may stop with b, and c then reads by its own copy of the catalogue.
        scene::in_step(cluster, &[1, 2, 3])?;
        cluster.engines[1].kill()?;
        ensure!(read(cluster, "k")? == content, "the clone differs from its source");
        Ok(())
    })
}

#[test]
fn work_is_cancelled_while_its_destination_is_dead() -> Result<()> {
    let options = ClusterOptions {
        lost_after_s: Some(0),
        ..options()
    };
    with_fresh(&options, |cluster| {
        cairn(cluster, "volume create one --size 8MiB --replicas 1 --near c")?;
        cairn(cluster, "volume replicas one --count 3 --no-wait")?;
        cluster.engines[0].kill()?;
        wait::until("the count is 1 again", TIMEOUT, || {
            let volume: Value = cluster.volume("one")?;
            // If it died between the two promotions, it is one of two voters, and has to return.
            if volume["health"] == "unavailable" {
                cluster.start_engines()?;
            }
            cairn(cluster, "volume replicas one --count 1 --no-wait")?;
            let has_one: bool = volume["replicas"]
                .as_array()
                .is_some_and(|replicas| replicas.len() == 1);
            ensure!(has_one && volume["health"] == "healthy", "{volume}");
            Ok(())
        })?;
        until_healthy_on(cluster, "one", "c")?;
        cluster.start_ready()?;

        let content: Vec<u8> = filled(cluster, 24)?;
        cluster.add_engine(&options)?;
        let (old, new): (String, String) = (cluster.disk_id(0)?, cluster.disk_id(3)?);
        // The cancelled replicas are still being removed.
        until(cluster, "node list", |health| health["moves"] == 0)?;
        cairn(cluster, &format!("disk replace {old} {new}"))?;
        cluster.engines[3].kill()?;
        let words: [&str; 6] = ["disk", "replace", &old, "--cancel", "--timeout", "50s"];
        let cancel: Ran = stalls::answer(|| cluster.cairn_to(&[GATEWAY]).args(words), |_| false)?;
        // On a very busy machine the engine dies only when the replacement is over.
        ensure!(
            cancel.stdout.contains("stays in service") || cancel.stderr.contains("was replaced by"),
            "{}",
            cancel.text()
        );
        until(cluster, "node list", |health| health["moves"] == 0)?;
        ensure!(read(cluster, "v")? == content, "the volume has changed");
        Ok(())
    })
}

#[test]
fn a_lower_count_is_no_way_out_of_a_lost_quorum() -> Result<()> {
    let options = ClusterOptions {
        engines: 5,
        pools: vec!["default", "default", "default", "other", "other"],
        ..options()
    };
    with_fresh(&options, |cluster| {
        cairn(cluster, "volume create v --size 8MiB")?;
        cluster.engines[0].kill()?;
        cluster.engines[1].kill()?;
        until(cluster, "node list", |_| true)?;
        refused(cluster, "volume replicas v --count 1", "cairn volume salvage v")
    })
}

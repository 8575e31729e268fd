//! Nodes and disks that leave the cluster, and come back.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, stalls, wait};
use serde_json::Value;

use crate::scene::{self, GATEWAY, TIMEOUT};

fn options(engines: usize, lost_after_s: Option<u64>) -> ClusterOptions {
    ClusterOptions {
        engines,
        lost_after_s,
        ..ClusterOptions::default()
    }
}

pub(crate) fn cairn(cluster: &Cluster, words: &str) -> Result<String> {
    Ok(stalls::ok(|| cluster.command(words).args(["--timeout", "60s"]))?.stdout)
}

#[track_caller]
pub(crate) fn until_said(cluster: &Cluster, words: &str, holds: impl Fn(&str) -> bool) -> Result<()> {
    cluster.await_output(words, TIMEOUT, |said| !said.is_empty() && holds(said))
}

/// Adds an empty file as a disk of node a, and gives its `NODE:PATH`.
fn add(cluster: &Cluster, path: &Path, pool: &str) -> Result<String> {
    File::create(path)?.set_len(256 << 20)?;
    let place: String = format!("a:{}", path.display());
    cairn(cluster, &format!("disk add {place} --pool {pool}"))?;
    Ok(place)
}

#[test]
fn a_retired_node_stays_out_until_it_is_added() -> Result<()> {
    with_fresh(&options(4, Some(3)), |cluster| {
        cluster.create_volume("v", 8 << 20)?;
        cairn(cluster, "node drain d --retire")?;
        cluster.refused("node drain d", "it is retiring")?;
        cluster.engines[3].kill()?;
        until_said(cluster, "node list", |said| !said.contains("\nd "))?;
        cluster.engines[3].start()?;
        cluster.engines[3].await_log("was retired, and stays out", TIMEOUT)?;
        until_said(cluster, "status", |said| said.contains("3 nodes"))?;
        let add: String = format!("cluster add {}", cluster.engines[3].control_address());
        let killed: usize = crate::election::during(cluster, &[add])?;
        cluster.engines[killed].start()?;
        until_said(cluster, "status", |said| said.contains("4 nodes"))?;
        scene::in_service(cluster)?;
        cairn(cluster, "volume create w --size 8MiB --replicas 1 --near d")?;
        ensure!(cluster.volume("w")?["replicas"][0]["node"] == "d");
        Ok(())
    })
}

#[test]
fn a_volume_in_the_bin_waits_for_its_lost_node_even_if_that_is_removed() -> Result<()> {
    with_fresh(&options(4, Some(3)), |cluster| {
        cairn(cluster, "volume create ledger --size 8MiB --replicas 1 --near d")?;
        cairn(cluster, "volume delete ledger")?;
        cluster.engines[3].kill()?;
        until_said(cluster, "status", |said| said.contains("NodeLost: Node d"))?;
        ensure!(cairn(cluster, "bin list")?.contains("ledger"));
        cluster.refused("cluster remove d", "volume 'ledger' in the bin has no other replica")?;
        cairn(cluster, "cluster remove d --force")?;
        until_said(cluster, "status", |said| said.contains("All is well"))?;
        cluster.engines[3].start()?;
        cairn(cluster, "volume undelete ledger")?;
        until_said(cluster, "volume show ledger", |said| said.contains("healthy"))?;
        Ok(())
    })
}

#[test]
fn a_dead_node_is_told_of_until_it_is_removed_and_its_last_replicas_need_force() -> Result<()> {
    with_fresh(&options(4, Some(3)), |cluster| {
        cairn(cluster, "volume create ledger --size 8MiB --replicas 1 --near d")?;
        cluster.engines[3].kill()?;
        cluster.refused("cluster remove d", "volume 'ledger' has no other replica")?;
        until_said(cluster, "status", |said| said.contains("NodeLost: Node d"))?;
        cairn(cluster, "volume delete ledger --force --now")?;
        until_said(cluster, "cluster status", |said| {
            !said.contains("\nd ") && said.contains("NodeLost: Node d")
        })?;
        ensure!(cairn(cluster, "node list")?.contains("not removed yet: d"));
        cairn(cluster, "cluster remove d")?;
        until_said(cluster, "status", |said| said.contains("All is well"))?;
        cairn(cluster, "volume create last --size 8MiB --replicas 1 --near c")?;
        cluster.engines[2].kill()?;
        let said: String = cairn(cluster, "cluster remove c --force")?;
        ensure!(said.contains("volume 'last' has no other replica"), "{said}");
        Ok(())
    })
}

#[test]
fn a_disk_changes_its_pool_is_removed_under_load_and_comes_back_larger() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let load = scene::load_through_gateway(cluster)?;
        let (first, path): (String, PathBuf) = (cluster.disk_id(0)?, cluster.dir().join("second.disk"));
        let second: String = add(cluster, &path, "fats")?;
        cluster.refused(&format!("disk remove {first}"), "its disk is being removed, but")?;
        cluster.refused(&format!("disk add {second} --pool fast"), "cairn disk move")?;
        cairn(cluster, &format!("disk move {second} --pool fast"))?;
        until_said(cluster, "disk pools", |said| said.contains("fast"))?;
        cairn(cluster, "volume create f --size 8MiB --replicas 1 --pool fast")?;
        cluster.refused(&format!("disk move {second} --pool default"), "volume 'f'")?;
        cairn(cluster, "volume delete f")?;
        cluster.refused(&format!("disk remove {second}"), "`cairn bin empty f` purges it")?;
        cairn(cluster, "bin empty f --yes")?;
        File::options().write(true).open(&path)?.set_len(1 << 30)?;
        until_said(cluster, "disk list", |said| {
            said.lines()
                .any(|line| line.contains("second.disk") && line.contains("1 GiB") && !line.contains("grown"))
        })?;
        cairn(cluster, &format!("disk remove {second}"))?;
        until_said(cluster, "disk list", |said| !said.contains("second.disk"))?;
        cluster.refused(&format!("disk add {second}"), "was removed")?;
        wait::until("it is closed", TIMEOUT, || {
            cairn(cluster, &format!("disk format --force --no-zero {}", path.display()))
        })?;
        ensure!(cairn(cluster, &format!("disk add {second}"))?.contains("1 GiB"));
        wait::until("the first disk is removed", TIMEOUT, || {
            cairn(cluster, &format!("disk remove {first}"))
        })?;
        scene::healthy(cluster)?;
        ensure!(!cluster.volume(scene::VOLUME)?.to_string().contains(&first));
        until_said(cluster, "status", |said| said.contains("All is well"))?;
        scene::read_back(cluster, GATEWAY, &mut load.stop_clean()?.ledger)
    })
}

#[test]
fn full_disks_grow_in_place_online_and_at_a_start() -> Result<()> {
    const MIB: u32 = 1 << 20;
    let small = options(1, None).with_disks(130 << 20);
    with_fresh(&small, |cluster| {
        cairn(cluster, "volume create v --size 200MiB --replicas 1")?;
        let connect = |cluster: &Cluster| Client::connect(&cluster.engines[0].nbd_tcp(), "v");
        let offset = |piece: u8| u64::from(piece) * u64::from(MIB);
        let fill = |client: &mut Client, piece: u8| client.write(offset(piece), &vec![piece; MIB as usize]);
        let mut client: Client = connect(cluster)?;
        let fitted: u8 = (0..200).find(|piece| fill(&mut client, *piece).is_err()).unwrap_or(200);
        ensure!(fitted < 130, "{fitted} MiB fitted");
        drop(client);
        let (disk, path): (String, PathBuf) = (cluster.disk_id(0)?, cluster.dir().join("a.disk"));
        for (size_mib, is_online) in [(400_u64, true), (512, false)] {
            if !is_online {
                cluster.engines[0].kill()?;
            }
            File::options().write(true).open(&path)?.set_len(size_mib << 20)?;
            if !is_online {
                cluster.start_ready()?;
            }
            until_said(cluster, "disk list", |said| {
                said.contains(&format!("{size_mib} MiB")) && said.contains(&disk) && !said.contains("grown")
            })?;
            let mut client: Client = connect(cluster)?;
            (fitted..200).try_for_each(|piece| fill(&mut client, piece))?;
            for piece in 0..200 {
                let found = client.read(offset(piece), MIB)?;
                ensure!(found == vec![piece; MIB as usize], "MiB {piece} has changed");
            }
        }
        Ok(())
    })
}

#[test]
fn disks_that_were_replaced_or_removed_are_not_missed() -> Result<()> {
    with_fresh(&options(3, None), |cluster| {
        let [old, new]: [PathBuf; 2] = ["old.disk", "new.disk"].map(|name| cluster.dir().join(name));
        let (from, to): (String, String) = (add(cluster, &old, "default")?, add(cluster, &new, "default")?);
        wait::until("it is replaced", TIMEOUT, || {
            cairn(cluster, &format!("disk replace {from} {to} --wait"))
        })?;
        wait::until("its engine knows", TIMEOUT, || {
            cluster.refused(&format!("disk add {from}"), "was replaced")
        })?;
        cluster.engines[0].kill()?;
        [old, new].iter().try_for_each(std::fs::remove_file)?;
        cluster.engines[0].start()?;
        until_said(cluster, "status", |said| {
            said.contains("new.disk") && !said.contains("old.disk")
        })?;
        cairn(cluster, &format!("disk remove {to}"))?;
        until_said(cluster, "status", |said| said.contains("All is well"))
    })
}

fn format(cluster: &Cluster, path: &Path) -> Result<String> {
    wait::until("it is closed", TIMEOUT, || {
        cairn(cluster, &format!("disk format --force --no-zero {}", path.display()))
    })
}

#[test]
fn disks_that_were_formatted_in_place_are_not_missed() -> Result<()> {
    with_fresh(&options(3, Some(3)), |cluster| {
        let [configured, added]: [PathBuf; 2] = ["a.disk", "second.disk"].map(|name| cluster.dir().join(name));
        let (first, second): (String, String) =
            (format!("a:{}", configured.display()), add(cluster, &added, "default")?);
        // The configured disk becomes an added one, too.
        wait::until("it is removed", TIMEOUT, || {
            cairn(cluster, &format!("disk remove {first}"))
        })?;
        format(cluster, &configured)?;
        cairn(cluster, &format!("disk add {first}"))?;
        cluster.engines[0].kill()?;
        format(cluster, &configured)?;
        format(cluster, &added)?;
        cluster.engines[0].start()?;
        wait::until("it is added", TIMEOUT, || cairn(cluster, &format!("disk add {second}")))?;
        wait::until("only the new disk is remembered", TIMEOUT, || {
            let text: String = std::fs::read_to_string(cluster.engines[0].config.data_dir.join("disks.toml"))?;
            ensure!(text.matches("[[disk]]").count() == 1, "{text}");
            Ok(())
        })?;
        until_said(cluster, "status", |said| said.contains("All is well"))
    })
}

#[test]
fn a_lost_disk_is_still_reported_when_another_gets_its_device_name() -> Result<()> {
    with_fresh(&options(3, Some(3)), |cluster| {
        let [survivor, lost]: [PathBuf; 2] = ["a.disk", "second.disk"].map(|name| cluster.dir().join(name));
        add(cluster, &lost, "default")?;
        cluster.engines[0].kill()?;
        std::fs::rename(&survivor, &lost)?;
        std::os::unix::fs::symlink(&lost, &survivor)?;
        cluster.engines[0].start()?;
        wait::until("it is lost", TIMEOUT, || {
            let listed: Value = cluster.typed("disk list")?;
            let mut disks = listed["disks"].as_array().into_iter().flatten();
            // Its record, and so its id, goes when its node next registers.
            let is_lost = |disk: &Value| !disk["given_up"].is_null() || disk["disk_id"] == "";
            ensure!(
                disks.any(|disk| disk["path"].as_str() == lost.to_str() && is_lost(disk)),
                "{listed}"
            );
            Ok(())
        })?;
        // Time to forget it, which must not happen.
        scene::run_for(3);
        until_said(cluster, "status", |said| said.contains("DiskFailed"))
    })
}

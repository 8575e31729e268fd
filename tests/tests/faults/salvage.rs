//! Permanent quorum loss: the manual's commands recover the data, and returning replicas are
//! fenced.

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::Ran;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Outcome};
use cairn_tests::manual::DISASTER_RECOVERY;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Engine, stalls, verify, wait};
use serde_json::Value;

use crate::maintenance::nodes;
use crate::scene::{self, GATEWAY, TIMEOUT, VOLUME};

/// Finds the missing replicas of the volume `data`, and salvages it, with the manual's commands.
fn follow_the_manual(cluster: &Cluster) -> Result<()> {
    let cairn = |line: &str| cluster.command_to(&[GATEWAY], line.trim_start_matches("cairn "));
    let run = |line: &str| -> Result<String> { Ok(stalls::ok(|| cairn(line))?.stdout) };
    DISASTER_RECOVERY.follow("Recover from quorum loss", |page| {
        page.replace("kubectl cairn", "cairn")?;
        page.replace("shop/data", "data")?;
        let status: String = page.command("status")?;
        stalls::refused("1 volume is unavailable: data", || cairn(&status))?;
        let shown: String = page.run_rest(run)?;
        ensure!(shown.matches("offline").count() >= 2, "{shown}");
        Ok(())
    })?;
    DISASTER_RECOVERY
        .run("Salvage after a permanent quorum loss", run)
        .map(drop)
}

/// Waits until the volume is healthy on the survivor and the two new nodes.
fn await_rebuilt(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.await_volume(name, TIMEOUT, |volume| {
        volume["health"] == "healthy" && nodes(volume) == "cde"
    })
}

pub(crate) fn meta_members(cluster: &Cluster, count: usize) -> Result<()> {
    cluster.await_output("cluster status", TIMEOUT, |status| {
        status.matches(" member ").count() == count
    })
}

#[test]
fn two_of_three_machines_are_destroyed_under_load_and_the_manual_brings_the_volume_back() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.create_volume("data", scene::BLOCKS * 4096)?;
        let load: Load = scene::start_load(cluster, GATEWAY, "data")?;
        for refused in [
            &["cluster", "salvage", "--yes"][..],
            &["volume", "salvage", "data", "--yes"],
        ] {
            let ran: Ran = stalls::refused("has a quorum", || cluster.cairn().args(refused))?;
            ran.exited_with(1, &["has a quorum"])?;
        }
        scene::in_step(cluster, &[0, 1, 2])?;
        // From here on c has acknowledged all that the client is told of.
        cluster.engines[0].kill()?;
        scene::progresses(&load)?;
        cluster.engines[1].kill()?;
        let unconfirmed: Ran = stalls::refused("are lost", || cluster.command("cluster salvage"))?;
        unconfirmed.exited_with(6, &["are lost"])?;
        follow_the_manual(cluster)?;
        let mut outcome: Outcome = load.stop()?;
        ensure!(outcome.failure.is_some(), "the client from before is not fenced");
        verify::expect_clean(&outcome.mismatches)?;
        let read_back = |cluster: &Cluster, engine: usize, ledger: &mut Ledger| {
            verify::intact(&cluster.engines[engine].nbd_tcp(), "data", ledger)
        };
        read_back(cluster, GATEWAY, &mut outcome.ledger)?;
        cluster.await_volume("data", TIMEOUT, |volume| volume["health"] == "degraded")?;
        let load: Load = Load::start(
            &cluster.engines[GATEWAY].nbd_tcp(),
            "data",
            outcome.ledger,
            scene::plan(),
        )?;
        for _ in 0..2 {
            cluster.add_engine(&scene::options())?;
        }
        await_rebuilt(cluster, "data")?;
        meta_members(cluster, 3)?;
        scene::settled(cluster, &[2, 3, 4])?;
        let mut outcome: Outcome = load.stop_clean()?;
        // The new members have all of it.
        cluster.engines[GATEWAY].kill()?;
        cluster.ok("snapshot create data --name after")?;
        read_back(cluster, 3, &mut outcome.ledger)
    })
}

#[test]
fn an_old_quorum_that_returns_serves_nothing_of_its_own_history() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.create_volume(VOLUME, 4 << 20)?;
        let write =
            |cluster: &Cluster, engine: usize, byte: u8| cluster.engines[engine].write_once(VOLUME, 0, &[byte; 4096]);
        let read = |cluster: &Cluster, engine: usize, export: &str| -> Result<u8> {
            Ok(Client::connect(&cluster.engines[engine].nbd_tcp(), export)?.read(0, 4096)?[0])
        };
        cluster.engines[0].kill()?;
        write(cluster, GATEWAY, 1)?;
        cluster.ok(&format!("snapshot create {VOLUME} --name s"))?;
        write(cluster, GATEWAY, 1)?;
        cluster.start_engines()?;
        scene::healthy(cluster)?;
        scene::in_step(cluster, &[0, 1, 2])?;
        // An orderly stop writes the catalogue, in which the snapshot is only moments old.
        ensure!(read(cluster, GATEWAY, "v@s")? == 1);
        cluster.engines[GATEWAY].terminate(TIMEOUT)?;
        write(cluster, 0, 2)?;
        cluster.ok("volume create lost --size 4MiB --replicas 1")?;
        (0..2).try_for_each(|engine| cluster.engines[engine].kill())?;
        cluster.engines[GATEWAY].start()?;
        cluster.engines[GATEWAY].wait_healthy(TIMEOUT)?;
        ensure!(
            read(cluster, GATEWAY, "v@s,catalogue=local")? == 1,
            "a snapshot needs no quorum"
        );
        cluster.ok("cluster salvage --yes")?;
        cluster.ok(&format!("volume salvage {VOLUME} --from c --yes"))?;
        ensure!(read(cluster, GATEWAY, VOLUME)? == 1);
        write(cluster, GATEWAY, 3)?;
        cluster.start_engines()?;
        ensure!(
            read(cluster, 0, VOLUME)? == 3 && read(cluster, 1, VOLUME)? == 3,
            "the old history is served"
        );
        scene::healthy(cluster)?;
        meta_members(cluster, 3)?;
        scene::settled(cluster, &[0, 1, 2])?;
        cluster.engines[GATEWAY].kill()?;
        ensure!(read(cluster, 0, VOLUME)? == 3 && read(cluster, 1, "v@s")? == 1);
        cluster.ok("volume create new --size 4MiB --replicas 1")?;
        Ok(())
    })
}

#[test]
fn the_disk_of_a_retained_replica_is_not_removed_without_force() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.create_volume(VOLUME, 4 << 20)?;
        scene::in_step(cluster, &[0, 1, 2])?;
        let disk = cluster.disk_id(0)?;
        (0..2).try_for_each(|engine| cluster.engines[engine].kill())?;
        cluster.ok("cluster salvage --yes")?;
        cluster.ok(&format!("volume salvage {VOLUME} --yes"))?;
        for _ in 0..2 {
            cluster.add_engine(&scene::options())?;
        }
        await_rebuilt(cluster, VOLUME)?;
        cluster.start_engines()?;
        cluster.engines[0].await_log("a former replica is kept", TIMEOUT)?;
        let refused = stalls::refused("has a fenced replica", || {
            cluster.cairn().args(["disk", "remove", &disk])
        })?;
        ensure!(refused.code == Some(6), "{}", refused.text());
        Ok(())
    })
}

#[test]
fn a_meta_group_without_any_member_is_refounded_from_a_copy_and_the_disks() -> Result<()> {
    let options = scene::options().with_disks(256 << 20);
    with_fresh(&options, |cluster| {
        let outsider: usize = cluster.add_engine(&options)?;
        cluster.ok("volume create v --size 4MiB --replicas 1 --near d")?;
        Client::connect(&cluster.engines[outsider].nbd_tcp(), VOLUME)?.write(0, &[7; 4096])?;
        scene::in_step(cluster, &[0, 1, 2, outsider])?;
        (0..3).try_for_each(|engine| cluster.engines[engine].kill())?;
        let told: String = cluster.ok("cluster salvage --yes")?.text();
        ensure!(told.contains("All recorded usage is lost"), "{told}");
        cluster.ok(&format!("snapshot create {VOLUME} --name s"))?;
        // The new log alone has the catalogue.
        cluster.engines[outsider].kill()?;
        std::fs::remove_dir_all(cluster.engines[outsider].config.data_dir.join("catalogue"))?;
        cluster.engines[outsider].start_ready(TIMEOUT)?;
        ensure!(Client::connect(&cluster.engines[outsider].nbd_tcp(), "v@s")?.read(0, 4096)?[0] == 7);
        Ok(())
    })
}

fn create_on(cluster: &Cluster, engine: usize, name: &str, byte: u8) -> Result<()> {
    let near: &str = &cluster.engines[engine].config.name;
    let create: String = format!("volume create {name} --size 4MiB --replicas 1 --near {near}");
    stalls::ok(|| cluster.command_to(&[engine], &create))?;
    Client::connect(&cluster.engines[engine].nbd_tcp(), name)?.write(0, &[byte; 4096])
}

#[test]
fn a_node_that_joined_while_the_founder_was_away_is_asked_too() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.engines[2].kill()?;
        std::fs::remove_dir_all(cluster.engines[2].config.data_dir.join("catalogue"))?;
        // This waits for an election, if there is one.
        create_on(cluster, 0, "early", 4)?;
        let late: usize = cluster.add_engine(&scene::options())?;
        create_on(cluster, late, "late", 5)?;
        (0..2).try_for_each(|engine| cluster.engines[engine].kill())?;
        cluster.engines[2].start()?;
        cluster.engines[2].wait_healthy(TIMEOUT)?;
        stalls::ok(|| cluster.command_to(&[late], "cluster salvage --yes"))?;
        wait::until_true("the volume serves through the other node", TIMEOUT, || {
            Ok(Client::connect(&cluster.engines[2].nbd_tcp(), "late")?.read(0, 4096)?[0] == 5)
        })
    })
}

#[test]
fn two_salvages_that_meet_delete_nothing_of_each_other() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        // Each engine has the catalogue once it has made its replica. An orderly stop then writes it.
        cluster.create_volume(VOLUME, 4 << 20)?;
        scene::healthy(cluster)?;
        scene::in_step(cluster, &[0, 1, 2])?;
        for engine in &mut cluster.engines {
            engine.terminate(TIMEOUT)?;
        }
        for (engine, byte) in [(0, 1), (2, 2)] {
            cluster.engines[engine].start()?;
            cluster.engines[engine].wait_healthy(TIMEOUT)?;
            stalls::ok(|| cluster.command_to(&[engine], "cluster salvage --yes"))?;
            create_on(cluster, engine, "own", byte)?;
            if engine == 2 {
                stalls::ok(|| cluster.cairn_to(&[engine]).args(["volume", "salvage", VOLUME, "--yes"]))?;
                Client::connect(&cluster.engines[engine].nbd_tcp(), VOLUME)?.write(0, &[byte; 4096])?;
            }
            cluster.engines[engine].terminate(TIMEOUT)?;
        }
        [0, 2]
            .into_iter()
            .try_for_each(|engine| cluster.engines[engine].start())?;
        wait::until("they meet", TIMEOUT, || {
            let has_met = |engine: &Engine| engine.log().contains("two different salvages");
            cluster.engines.iter().any(has_met).then_some(()).context("not yet")
        })?;
        for (engine, byte) in [(0, 1), (2, 2)] {
            cluster.engines[engine].wait_ready(TIMEOUT)?;
            ensure!(Client::connect(&cluster.engines[engine].nbd_tcp(), "own")?.read(0, 4096)?[0] == byte);
        }
        // The other side's replica is no quorum of this side's volume, and no client of this side reaches it.
        stalls::ok(|| cluster.cairn_to(&[0]).args(["volume", "salvage", VOLUME, "--yes"]))?;
        Client::connect(&cluster.engines[0].nbd_tcp(), VOLUME)?.write(0, &[1; 4096])?;
        ensure!(Client::connect(&cluster.engines[2].nbd_tcp(), VOLUME)?.read(0, 4096)?[0] == 2);
        wait::until("a link is refused", TIMEOUT, || {
            let refuses = |engine: &Engine| engine.log().contains("another cluster");
            cluster.engines.iter().any(refuses).then_some(()).context("not yet")
        })?;
        Ok(())
    })
}

#[test]
fn a_salvage_cancels_an_unfinished_snapshot() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.create_volume(VOLUME, 4 << 20)?;
        // With a down, c has all that is committed.
        cluster.engines[0].kill()?;
        cluster.ok(&format!("snapshot create {VOLUME} --name finished"))?;
        cluster.engines[1].kill()?;
        cluster.ok("cluster salvage --yes")?;
        let expect = |wanted: &[&str]| {
            let listed: Value = cluster.json(&["snapshot", "list", VOLUME])?;
            let snapshots: &Vec<Value> = listed["snapshots"].as_array().context("no snapshots")?;
            ensure!(
                snapshots.iter().map(|snapshot| &snapshot["name"]).eq(wanted),
                "{listed}"
            );
            Ok(())
        };
        wait::until("a snapshot waits for the quorum", TIMEOUT, || {
            // A leader would append the snapshot to its log, and keep it.
            let volume: Value = cluster.volume(VOLUME)?;
            ensure!(volume["leader"] != "c", "{volume}");
            cluster.run(&["snapshot", "create", VOLUME, "--name", "unfinished", "--timeout", "3s"])?;
            expect(&["finished", "unfinished"])
        })?;
        cluster.ok(&format!("volume salvage {VOLUME} --yes"))?;
        wait::until("it is cancelled", TIMEOUT, || expect(&["finished"]))
    })
}

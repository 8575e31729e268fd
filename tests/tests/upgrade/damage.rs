//! A volume that release 0.1.0 has damaged is found after the upgrade, and can be saved.
//!
//! In that release a sole voter leads before its term is durable. If it loses power then, it leads the same term again, and its learners
//! keep entries that it has forgotten. Here its disk is put back to a copy from before the election, which leaves what a power loss would
//! have left, at any speed. No step has to fit into a window: each lasts for as long as the engines that would end it are down.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cairn_history::bulk;
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, Engine, cluster, ports, wait};
use serde_json::Value;

use crate::fleet::Release::{New, Old};
use crate::fleet::{self, TIMEOUT, cairn};

/// The engine of the volume's first replica. It is no member of the meta group, so its disk has nothing else.
const VOTER: usize = 3;
const BLOCK_BYTES: usize = 4096;
/// So many writes are forgotten. More are acknowledged, so that the voter's log ends after the learners'.
const FORGOTTEN: u64 = 8;
const ACKNOWLEDGED: u64 = 32;

#[test]
fn replicas_that_ignore_writes_since_a_reused_term_are_found_and_the_right_one_is_kept() -> Result<()> {
    let options = ClusterOptions::default().with_disks(128 << 20);
    cluster::with(Cluster::start(&Old.binaries()?, &options)?, |cluster| {
        cluster.add_engine(&options)?;
        let learners: Vec<usize> = add_learners(cluster)?;
        lead_a_term_twice(cluster, &learners)?;
        cluster.start_engines()?;
        wait::until("the old release sees nothing wrong", TIMEOUT, || {
            ensure!(voters(cluster)?.len() == 3, "the learners are not promoted");
            cairn(cluster, "status")
        })?;

        upgrade(cluster)?;
        expect_difference(cluster)?;
        let spare: usize = (0..VOTER)
            .find(|own| !learners.contains(own))
            .context("no node is spare")?;
        let spare: &str = &cluster.engines[spare].config.name;
        cluster.fails_with(&format!("volume move v --from d --to {spare}"), "ReplicasDiffer")?;
        ensure!(voters(cluster)?.contains(&VOTER), "the right replica is removed");

        cairn(cluster, "volume salvage v --from d --yes")?;
        fleet::await_equal(cluster, "v")?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
        for block in 0..ACKNOWLEDGED {
            ensure!(
                client.read(block * BLOCK_BYTES as u64, u32::try_from(BLOCK_BYTES)?)?
                    == bulk::noise(block, BLOCK_BYTES),
                "block {block} is not what was acknowledged"
            );
        }
        client.disconnect()
    })
}

/// Leaves the volume with one voter and two learners, and all engines down. Returns the learners' engines.
fn add_learners(cluster: &mut Cluster) -> Result<Vec<usize>> {
    // The voter does not listen where its peers send their answers, so it promotes nobody.
    let voter: &mut Engine = &mut cluster.engines[VOTER];
    let port: u16 = voter.config.data;
    voter.kill()?;
    (voter.config.data, voter.config.data_advertised) = (ports::free()?, Some(voter.config.at(port)));
    cluster.engines[VOTER].start_ready(TIMEOUT)?;

    wait::until("the volume is created", TIMEOUT, || {
        cairn(cluster, "volume create v --size 1MiB --replicas 1 --near d")
    })?;
    ensure!(voters(cluster)? == [VOTER], "the volume is elsewhere");
    cairn(cluster, "volume replicas v --count 3 --no-wait")?;
    wait::until("the voter has added two learners", TIMEOUT, || {
        let added: usize = cluster.engines[VOTER].log().matches("change=AddLearner").count();
        ensure!(added == 2, "it has added {added}");
        Ok(())
    })?;
    let volume: Value = cluster.volume("v")?;
    let learners: Vec<usize> = (0..VOTER)
        .filter(|own| replica(cluster, &volume, *own).is_some())
        .collect();

    cluster.kill_all()?;
    let voter: &mut Engine = &mut cluster.engines[VOTER];
    (voter.config.data, voter.config.data_advertised) = (port, None);
    Ok(learners)
}

/// A promotion needs the meta group. That has no quorum while only one learner runs at a time.
fn lead_a_term_twice(cluster: &mut Cluster, learners: &[usize]) -> Result<()> {
    let voter: &Engine = &cluster.engines[VOTER];
    // With its record of openings, the engine would notice that the disk is a copy.
    let files: [PathBuf; 2] = [
        voter.config.disks[0].clone(),
        voter.config.data_dir.join("openings.toml"),
    ];
    for file in &files {
        fs::copy(file, file.with_extension("before"))?;
    }

    cluster.engines[VOTER].start()?;
    let forgotten: Client = write(cluster, ACKNOWLEDGED..ACKNOWLEDGED + FORGOTTEN)?;
    for learner in learners {
        cluster.engines[*learner].start()?;
        await_entries(cluster, *learner)?;
        cluster.engines[*learner].kill()?;
    }
    cluster.engines[VOTER].kill()?;
    drop(forgotten);
    for file in &files {
        fs::rename(file.with_extension("before"), file)?;
    }

    // The learners will miss the second attachment, and so take its writes for fenced.
    cluster.engines[VOTER].start()?;
    write(cluster, 0..1)?.disconnect()?;
    write(cluster, 1..ACKNOWLEDGED)?.disconnect()
}

/// Writes each block in a request of its own, through the voter's engine.
fn write(cluster: &Cluster, blocks: Range<u64>) -> Result<Client> {
    let mut client: Client = wait::until("the volume opens", TIMEOUT, || {
        Client::connect(&cluster.engines[VOTER].nbd_tcp(), "v")
    })?;
    for block in blocks {
        client.write(block * BLOCK_BYTES as u64, &bulk::noise(block, BLOCK_BYTES))?;
    }
    Ok(client)
}

/// Waits until a learner has applied all of the voter's entries.
fn await_entries(cluster: &Cluster, learner: usize) -> Result<()> {
    wait::until("the learner has the writes", TIMEOUT, || {
        let show: [&str; 5] = ["volume", "show", "v", "-o", "json"];
        let volume: Value = cluster.cairn_to(&[VOTER]).args(show).ok()?.json()?;
        let applied = |engine: usize| replica(cluster, &volume, engine)?["applied"].as_u64();
        ensure!(
            applied(learner).is_some() && applied(learner) == applied(VOTER),
            "{volume}"
        );
        Ok(())
    })
}

/// The voter's engine is last, so a wrong replica leads when the comparisons begin.
fn upgrade(cluster: &mut Cluster) -> Result<()> {
    (0..VOTER).try_for_each(|engine| fleet::install(cluster, engine, New, || Ok(())))?;
    fleet::restart(cluster, VOTER, New, || Ok(()))?;
    cluster.use_binaries(&New.binaries()?);
    Ok(())
}

/// The two wrong replicas agree.
fn expect_difference(cluster: &Cluster) -> Result<()> {
    let scrub: [&str; 6] = ["disk", "scrub", &cluster.disk_id(VOTER)?, "--rate", "1GiB", "--wait"];
    let scrubbed: Ran = wait::until("a scrub compares all replicas", TIMEOUT, || {
        let ran: Ran = cluster.run(&scrub)?;
        ensure!(!ran.text().contains("Not all replicas"), "{}", ran.text());
        Ok(ran)
    })?;
    scrubbed.failed_with("'v' differs on")?;
    cluster.fails_with("status", "ReplicasDiffer")?;
    wait::until("verify tells the voter from both learners", TIMEOUT, || {
        let ran: Ran = cluster.run(&["volume", "verify", "v", "-o", "json"])?;
        let found: Value = ran.json()?;
        let replicas: &Vec<Value> = found["replicas"].as_array().context("no replicas")?;
        let (right, wrong): (Vec<&Value>, Vec<&Value>) = replicas.iter().partition(|own| own["node"] == "d");
        ensure!(
            ran.code == Some(1)
                && replicas.iter().all(|own| own["version"].is_u64())
                && wrong[0]["version"] == wrong[1]["version"]
                && wrong[0]["version"] != right[0]["version"],
            "{found}"
        );
        Ok(())
    })
}

/// The engines whose replicas of the volume vote.
fn voters(cluster: &Cluster) -> Result<Vec<usize>> {
    let volume: Value = cluster.volume("v")?;
    let votes = |own: &Value| own["role"] == "leader" || own["role"] == "follower";
    Ok((0..=VOTER)
        .filter(|engine| replica(cluster, &volume, *engine).is_some_and(votes))
        .collect())
}

fn replica<'a>(cluster: &Cluster, volume: &'a Value, engine: usize) -> Option<&'a Value> {
    let lists = ["replicas", "joining"]
        .into_iter()
        .filter_map(|list| volume[list].as_array());
    lists
        .flatten()
        .find(|own| own["node"] == cluster.engines[engine].config.name)
}

//! An engine that has missed changes of the catalogue, and reaches no meta leader, lets each volume's own group decide.

use std::thread;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, Engine, wait};

use crate::typing::{TIMEOUT, fill, holds};

/// The engine that misses the changes. The first two are the rest of the meta group.
const STALE: usize = 2;

/// With its only replica on the node outside the meta group.
fn create(cluster: &Cluster, name: &str, byte: u8) -> Result<()> {
    cluster.ok(&format!("volume create {name} --size 1MiB --replicas 1 --near d"))?;
    fill(cluster, name, 0..1, byte)
}

fn says(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    wait::until(line, TIMEOUT, || {
        let ran = cluster.command_to(&[STALE], line).arg("--timeout=2s").run()?;
        assert_ne!(ran.code, Some(0), "{line} is done by a stale catalogue");
        ensure!(ran.stderr.contains(words), "{ran:?}");
        Ok(())
    })
}

#[test]
fn names_and_sizes_are_right_without_the_meta_group() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.add_engine(&ClusterOptions::default())?;
        for name in ["renewed", "grown", "binned", "dropped"] {
            create(cluster, name, 1)?;
            cluster.ok(&format!("snapshot create {name} --name s"))?;
        }
        wait::until("the engine knows them all", TIMEOUT, || {
            cluster.command_to(&[STALE], "snapshot show dropped s").ok()
        })?;
        create(cluster, "last", 1)?;
        cluster.engines[STALE].terminate(TIMEOUT)?;
        cluster.ok("volume delete renewed --snapshots")?;
        cluster.ok("volume resize grown --size 2MiB")?;
        cluster.ok("snapshot delete binned@s")?;
        cluster.ok("snapshot delete dropped@s --now")?;
        create(cluster, "renewed", 2)?;
        fill(cluster, "binned", 0..1, 2)?;
        cluster.typed("snapshot create binned --name s")?;
        cluster.engines[..STALE].iter_mut().try_for_each(Engine::kill)?;
        cluster.engines[STALE].start()?;
        cluster.engines[STALE].wait_healthy(TIMEOUT)?;

        let address = cluster.engines[STALE].nbd_tcp();
        let mut grown: Client = Client::connect(&address, "grown")?;
        ensure!(grown.size == 2 << 20, "{} bytes are exported", grown.size);
        grown.write(1 << 20, &[3; 4096])?;
        ensure!(Client::connect(&address, "grown@s")?.read(0, 4096)? == [1; 4096]);
        let missed: &str = "missed the deletion of volume";
        says(cluster, "volume attach renewed --client db", missed)?;
        says(cluster, "volume detach renewed --force", missed)?;
        says(cluster, "snapshot diff binned s", "missed the deletion of a snapshot")?;
        says(cluster, "snapshot diff dropped s", "missed the deletion of a snapshot")?;
        ensure!(Client::connect(&address, "binned@s,catalogue=local")?.read(0, 4096)? == [1; 4096]);

        let again = address.clone();
        let reader = thread::spawn(move || Client::connect(&again, "binned@s")?.read(0, 4096));
        let writer = thread::spawn(move || Client::connect(&address, "renewed")?.write(0, &vec![4; 1 << 20]));
        says(cluster, "volume attach renewed --client db", missed)?;
        cluster.start_engines()?;
        ensure!(reader.join().ok().context("the reader panicked")?? == [2; 4096]);
        writer.join().ok().context("the writer panicked")??;
        holds(cluster, "renewed", 0..1, 4)?;
        cluster.ok("volume undelete renewed --as former")?;
        holds(cluster, "former", 0..1, 1)
    })
}

#[test]
fn a_deletion_without_a_quorum_says_so_and_is_recorded_later() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let holder: usize = cluster.add_engine(&ClusterOptions::default())?;
        create(cluster, "v", 1)?;
        create(cluster, "later", 1)?;
        cluster.engines[STALE].terminate(TIMEOUT)?;
        cluster.engines[holder].terminate(TIMEOUT)?;
        let said: String = cluster.ok("volume delete v --force")?.text();
        ensure!(said.contains("have not recorded its deletion"), "{said}");
        cluster.engines[holder].start()?;
        cluster.engines[holder].await_log("recorded a deletion", TIMEOUT)?;
        cluster.engines[..STALE].iter_mut().try_for_each(Engine::kill)?;
        cluster.engines[STALE].start()?;
        says(cluster, "volume attach v --client db", "missed the deletion of volume")
    })
}

//! Nodes that were taken for lost return to a salvaged cluster, and know more than its catalogue.

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Engine, stalls, wait};

use crate::scene::{self, TIMEOUT};

fn cairn(cluster: &Cluster, engines: &[usize], words: &str) -> Result<String> {
    wait::until(words, TIMEOUT, || Ok(cluster.command_to(engines, words).ok()?.stdout))
}

#[test]
fn an_old_quorum_that_has_forgotten_the_survivor_joins_it_and_corrects_its_catalogue() -> Result<()> {
    let options = scene::options().with_disks(256 << 20);
    with_fresh(&options, |cluster| {
        let (old, survivor): ([usize; 3], usize) = ([0, 1, 2], cluster.add_engine(&options)?);
        cairn(cluster, &old, "volume create v --size 4MiB --replicas 1 --near a")?;
        Client::connect(&cluster.engines[0].nbd_tcp(), "v")?.write(0, &[7; 4096])?;
        // The survivor makes this one from its own copy of the catalogue, which then has the first, too.
        cairn(cluster, &old, "volume create later --size 4MiB --replicas 1 --near d")?;
        Client::connect(&cluster.engines[survivor].nbd_tcp(), "later")?.write(0, &[1; 4096])?;
        cluster.engines[survivor].terminate(TIMEOUT)?;
        cairn(cluster, &old, "cluster remove d --force")?;
        cairn(cluster, &old, "volume delete later --force --now")?;
        cairn(cluster, &old, "volume move v --from a --to b")?;
        wait::until_true("the survivor is forgotten", TIMEOUT, || {
            Ok(!cairn(cluster, &old, "node list")?.contains("\nd "))
        })?;
        cluster.engines[..3].iter().try_for_each(Engine::pause)?;
        cluster.engines[survivor].start()?;
        cluster.engines[survivor].wait_healthy(TIMEOUT)?;
        let salvage = || cluster.command_to(&[survivor], "cluster salvage --yes");
        let salvaged: Result<()> = stalls::ok(salvage).map(drop);
        cluster.engines[..3].iter().try_for_each(Engine::resume)?;
        salvaged?;
        wait::until("the volume is found where it is now", TIMEOUT, || {
            let shown: String = cairn(cluster, &[survivor], "volume show v -o json")?;
            let volume: serde_json::Value = serde_json::from_str(&shown)?;
            ensure!(
                volume["replicas"][0]["node"] == "b" && volume["health"] == "healthy",
                "{shown}"
            );
            Ok(())
        })?;
        ensure!(Client::connect(&cluster.engines[survivor].nbd_tcp(), "v")?.read(0, 4096)?[0] == 7);
        Ok(())
    })
}

#[test]
fn both_sides_tell_of_two_salvages_that_meet() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        // Each engine has the catalogue once it has made its replica, and writes it when it stops.
        cluster.create_volume(scene::VOLUME, 4 << 20)?;
        scene::healthy(cluster)?;
        scene::in_step(cluster, &[0, 1, 2])?;
        for engine in &mut cluster.engines {
            engine.terminate(TIMEOUT)?;
        }
        for engine in [0, 2] {
            cluster.engines[engine].start()?;
            cairn(cluster, &[engine], "cluster salvage --yes")?;
            cluster.engines[engine].terminate(TIMEOUT)?;
        }
        [0, 2]
            .into_iter()
            .try_for_each(|engine| cluster.engines[engine].start())?;
        [0, 2].into_iter().try_for_each(|engine| {
            wait::until("the status tells of it", TIMEOUT, || {
                let said: String = cluster.command_to(&[engine], "status").run()?.stdout;
                let name: &str = &cluster.engines[engine].config.name;
                ensure!(said.contains("RivalSalvages"), "{name}: {said}");
                Ok(())
            })
        })
    })
}

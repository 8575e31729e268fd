//! An engine is restarted beside a relay: its local clients keep their connections, and are served meanwhile.

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Outcome, Plan};
use cairn_tests::nbd::{Client, Command, Dialect};
use cairn_tests::{Cluster, Engine, wait};

use crate::scene::{self, BLOCKS, TIMEOUT, VOLUME};

/// A volume that a client has by its name: returns the export.
fn attached(cluster: &Cluster) -> Result<String> {
    cluster.create_volume(VOLUME, BLOCKS * 4096)?;
    let given = cluster.json(&["volume", "attach", VOLUME, "--client", "db"])?;
    Ok(given["export"].as_str().context("no export")?.to_owned())
}

/// Starts the engine, and waits until it has got so many connections back in all.
fn come_back(cluster: &mut Cluster, relay: &Engine, connections: usize) -> Result<()> {
    cluster.engines[0].start()?;
    wait::until("the engine has its connections back", TIMEOUT, || {
        ensure!(
            relay.log().matches("has a connection back").count() == connections,
            "{}",
            relay.log()
        );
        Ok(())
    })
}

#[test]
fn clients_are_served_while_their_engine_is_away() -> Result<()> {
    with_fresh(&scene::options().certified(), |cluster| {
        let export: String = attached(cluster)?;
        let mut relay: Engine = cluster.engines[0].start_relay()?;
        let start = |half: u64, blocks_max: u64| {
            let ledger = Ledger::new(half, half * BLOCKS / 2, BLOCKS / 2);
            Load::start(
                &cluster.engines[0].nbd_unix(),
                &export,
                ledger,
                Plan {
                    blocks_max,
                    ..scene::plan()
                },
            )
        };
        let loads: [Load; 2] = [start(0, 1)?, start(1, 16)?];
        for round in 1..=3 {
            loads.iter().try_for_each(scene::progresses)?;
            cluster.engines[0].terminate(TIMEOUT)?;
            loads
                .iter()
                .try_for_each(scene::progresses)
                .with_context(|| relay.log())?;
            come_back(cluster, &relay, round * loads.len())?;
        }
        ensure!(relay.terminate(TIMEOUT)?.0.success(), "{}", relay.log());
        for load in loads {
            scene::progresses(&load)?;
            let mut outcome: Outcome = load.stop_clean()?;
            println!("the longest request took {:?}", outcome.samples.percentile(100));
            scene::read_back(cluster, 1, &mut outcome.ledger)?;
        }
        Ok(())
    })
}

#[test]
fn half_a_request_goes_along_and_a_client_that_is_fenced_meanwhile_stays_so() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let export: String = attached(cluster)?;
        let relay: Engine = cluster.engines[0].start_relay()?;
        let structured = Dialect {
            structured: true,
            ..Dialect::default()
        };
        let mut client = Client::connect_as(&cluster.engines[0].nbd_unix(), &export, structured)?;
        let mut idle = Client::connect(&cluster.engines[0].nbd_unix(), &export)?;
        client.write(0, &[1; 4096])?;
        let data: Vec<u8> = (0..1_u32 << 18).flat_map(u32::to_le_bytes).collect();
        // More than a socket holds: the engine has read a part.
        let (first, rest) = data.split_at(700_001);
        client.send(Command::Write, 0, 0, 1 << 20, first)?;
        cluster.engines[0].terminate(TIMEOUT)?;
        client.send_raw(rest)?;
        ensure!(
            client.receive()?.error == 0 && client.read(0, 1 << 20)? == data,
            "the write is not whole"
        );
        idle.read(0, 4096)?;

        cluster
            .command_to(&[1], &format!("volume detach {VOLUME} --force"))
            .ok()?;
        ensure!(client.write(0, &[2; 4096]).is_err(), "it writes through the relay");
        come_back(cluster, &relay, 1)?;
        ensure!(idle.write(0, &[2; 4096]).is_err(), "it writes through the new engine");
        let mut reader = Client::connect(&cluster.engines[1].nbd_tcp(), VOLUME)?;
        ensure!(reader.read(0, 1 << 20)? == data, "a refused write has landed");
        Ok(())
    })
}

#[test]
fn a_reader_with_structured_replies_keeps_its_history_from_engine_to_engine() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cluster.create_volume(VOLUME, 1 << 20)?;
        cluster.json(&["snapshot", "create", VOLUME, "--name", "s"])?;
        let relay: Engine = cluster.engines[0].start_relay()?;
        let structured = Dialect {
            structured: true,
            ..Dialect::default()
        };
        let export = format!("{VOLUME},access=read");
        let connect = |cluster: &Cluster| Client::connect_as(&cluster.engines[0].nbd_unix(), &export, structured);
        let (mut older, mut idle) = (connect(cluster)?, connect(cluster)?);
        cluster.json(&["volume", "revert", VOLUME, "--to", "s"])?;
        let mut newer: Client = connect(cluster)?;
        newer.read(0, 4096)?;
        cluster.engines[0].terminate(TIMEOUT)?;
        newer.read(0, 4096)?;
        ensure!(older.read(0, 4096).is_err(), "it reads through the relay");
        come_back(cluster, &relay, 1)?;
        ensure!(idle.read(0, 4096).is_err(), "it reads through the new engine");
        newer.read(0, 4096).map(drop)
    })
}

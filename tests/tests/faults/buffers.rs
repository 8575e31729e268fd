//! Whatever blocks some volumes or clients of a disk's thread, the other volumes serve requests of every size. The engines have
//! the 16 MiB of buffers of a small node.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cairn_tests::cluster::{alone, with, with_fresh};
use cairn_tests::nbd::{Address, Client, Command};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Tool, wait};
use serde_json::Value;

use crate::scene::TIMEOUT;

const LONGEST: u32 = 32 << 20;
const LENGTHS: [u32; 3] = [64 << 10, 1 << 20, LONGEST];
const USED: &str = "cairn_arena_used_bytes";

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

/// A connection to each volume for each of the lengths. All have written, so that their volumes are attached.
fn connect_all(address: &Address, volumes: &[String]) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for volume in volumes {
        for _ in LENGTHS {
            let mut client = Client::connect(address, volume)?;
            client.write(0, &[1; 4096])?;
            client.stream().set_timeout(Duration::from_secs(1))?;
            clients.push(client);
        }
    }
    Ok(clients)
}

/// Writes on each connection until the engine takes no more for a second.
fn flood(clients: &mut [Client]) {
    let data = vec![1; LONGEST as usize];
    std::thread::scope(|scope| {
        for (client, length) in clients.iter_mut().zip(LENGTHS.into_iter().cycle()) {
            let data = &data[..length as usize];
            scope.spawn(move || {
                (0..u64::from(LONGEST))
                    .step_by(data.len())
                    .all(|offset| client.send(Command::Write, 0, offset, length, data).is_ok())
            });
        }
    });
}

/// Writes and reads back requests of every size, aligned and not.
fn serves(address: &Address, volume: &str, mark: u8) -> Result<()> {
    let mut client = Client::connect(address, volume)?;
    for (offset, length) in [(0, 4096), (0, 1 << 20), (777, 3 << 20), (0, LONGEST)] {
        let data: Vec<u8> = (mark..251).cycle().take(length as usize).collect();
        client.write(offset, &data)?;
        ensure!(
            client.read(offset, length)? == data,
            "{length} bytes at {offset} differ"
        );
    }
    client.disconnect()
}

/// Exports a volume, and writes and reads back all of it through the first engine.
fn serves_iscsi(cluster: &Cluster, volume: &str) -> Result<()> {
    let exported: Value = cluster.json(&["volume", "export", volume, "--iscsi"])?;
    let url = cluster.engines[0].iscsi_url("", exported["target"].as_str().context("no target")?);
    let commands = ["-c", "write -P 7 0 32M", "-c", "read -P 7 0 32M"];
    let qemu = Tool::new("qemu-io").args(["-f", "raw", &url]).args(commands);
    let said = qemu.timeout(TIMEOUT).run()?.text();
    ensure!(
        said.contains("read 33554432/33554432") && !said.contains("failed"),
        "{said}"
    );
    Ok(())
}

#[test]
fn volumes_without_a_quorum_stop_neither_clients_nor_replication_of_another() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("healthy", LONGEST.into())?;
        let blocked = names("blocked", 16);
        for volume in &blocked {
            cluster.ok(&format!("volume create {volume} --size 32MiB --replicas 1 --near c"))?;
        }
        let address = cluster.engines[0].nbd_unix();
        let mut clients = connect_all(&address, &blocked)?;
        cluster.engines[2].kill()?;
        serves(&address, "healthy", 0)?;
        flood(&mut clients);
        let used = || cluster.engines[0].metric(USED);
        wait::until_true("the writes take buffers", TIMEOUT, || Ok(used()? >= 8e6))?;
        serves(&address, "healthy", 1)?;
        // No write through the second engine commits unless the first receives its payload.
        serves(&cluster.engines[1].nbd_unix(), "healthy", 2)?;
        drop(clients);
        wait::until_true("clients that have gone hold nothing", TIMEOUT, || Ok(used()? < 4e6))
    })
}

#[test]
fn throttled_volumes_and_paused_clients_stop_no_other_volume() -> Result<()> {
    let options = ClusterOptions {
        iscsi_host: Some("127.0.0.1"),
        ..alone()
    };
    with_fresh(&options, |cluster| {
        let address = cluster.engines[0].nbd_unix();
        let (throttled, unread) = (names("throttled", 4), names("unread", 3));
        for volume in ["healthy", "paused", "exported"]
            .into_iter()
            .chain(unread.iter().map(String::as_str))
        {
            cluster.ok(&format!("volume create {volume} --size 32MiB --replicas 1"))?;
        }
        for volume in &throttled {
            cluster.ok(&format!(
                "volume create {volume} --size 32MiB --replicas 1 --iops 10 --bandwidth 1Mi --burst 0s"
            ))?;
        }
        let data = vec![9; LONGEST as usize];
        let mut paused = Vec::new();
        for _ in 0..3 {
            let mut client = Client::connect(&address, "paused")?;
            client.send(Command::Write, 0, 0, LONGEST, &data[..4096])?;
            paused.push(client);
        }
        let mut others = connect_all(&address, &throttled)?;
        flood(&mut others);
        for volume in &unread {
            let mut client = Client::connect(&address, volume)?;
            client.write(0, &data)?;
            client.send(Command::Read, 0, 0, LONGEST, &[])?;
            others.push(client);
        }
        serves(&address, "healthy", 1)?;
        serves_iscsi(cluster, "exported")?;
        serves(&address, "paused", 2)?;
        paused[0].send_raw(&data[4096..])?;
        ensure!(paused[0].receive()?.error == 0, "the resumed write has failed");
        ensure!(paused[0].read(0, LONGEST)? == data, "the resumed write differs");
        drop(others);
        Ok(())
    })
}

#[test]
fn writes_that_wait_for_a_full_witness_stop_no_other_volume_and_end_when_the_replica_returns() -> Result<()> {
    let options = ClusterOptions {
        pools: vec!["default", "default", "witness"],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    for (index, mib) in [1024, 1024, 128].into_iter().enumerate() {
        cluster.format(index, mib << 20)?;
    }
    cluster.found_formatted()?;
    with(cluster, |cluster| {
        cluster.ok("volume create healthy --size 32MiB --replicas 1 --near a")?;
        let address = cluster.engines[0].nbd_unix();
        let mut clients = Vec::new();
        for volume in names("blocked", 6) {
            cluster.ok(&format!("volume create {volume} --size 32MiB --replicas 2"))?;
            let mut client = Client::connect(&address, &volume)?;
            client.write(0, &[1; 4096])?;
            client.stream().set_timeout(10 * TIMEOUT)?;
            clients.push(client);
        }
        cluster.engines[1].kill()?;
        let write = |mut client: Client| {
            std::thread::spawn(move || -> Result<()> {
                let data: Vec<u8> = (0..251).cycle().take(LONGEST as usize).collect();
                client.write(0, &data)?;
                ensure!(client.read(0, LONGEST)? == data, "a write that has waited differs");
                client.disconnect()
            })
        };
        let writers: Vec<_> = clients.into_iter().map(write).collect();
        wait::until_true("the witness is full", TIMEOUT, || {
            Ok(cluster.command_to(&[0], "status").run()?.text().contains("WitnessFull"))
        })?;
        serves(&address, "healthy", 1)?;
        ensure!(writers.iter().any(|writer| !writer.is_finished()), "no write waits");
        cluster.engines[1].start()?;
        for writer in writers {
            writer.join().map_err(|_| anyhow!("a writer has panicked"))??;
        }
        Ok(())
    })
}

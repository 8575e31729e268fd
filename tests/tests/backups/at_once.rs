//! A volume is used while it is restored, whatever becomes of its backup, its worker and its replicas.

use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::{Client, Command};
use cairn_tests::{ClusterOptions, MIB};

use crate::gate::{add_bucket, succeeds};
use crate::user::{backup, files, json, noisy, read};

#[test]
fn clients_do_not_wait_for_the_copy() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let mut data: Vec<u8> = noisy(cluster, "data", 16 * MIB)?;
        let (server, gate) = add_bucket(cluster, "s3", "bucket")?;
        json(cluster, "create data --to s3")?;

        // The copy stands still at its first request.
        let is_first = |request: &str| request.contains("/packs/") && request.contains("bytes=0-");
        let restore: &str = "restore s3/data new --replicas 1";
        let mut worker: Child = gate
            .stop_at(backup(cluster, restore), is_first, 0)?
            .context("nothing was fetched")?;
        ensure!(json(cluster, "delete s3/data --force")?["freed_bytes"] == 0);
        let mut client = Client::connect(&cluster.engines[1].nbd_unix(), "new")?;
        for (offset, length) in [(4096, 8192), (9_000_001, 5000)] {
            data[offset..][..length].fill(7);
            client.write(offset as u64, &data[offset..][..length])?;
        }
        data[2 << 20..3 << 20].fill(0);
        ensure!(client.call(Command::Trim, 2 * MIB, 1 << 20, &[])?.error == 0);
        ensure!(client.read(8 * MIB, 2 << 20)? == data[8 << 20..10 << 20]);

        worker.kill().and_then(|()| worker.wait())?;
        gate.release(false);
        cluster.ok("volume replicas new --count 3")?;
        client.send(Command::Read, 0, 15 * MIB, 1 << 20, &[])?;
        ensure!(
            client.receive_within(Duration::from_millis(300))?.is_none()
                && cluster.volume("new")?["origin"]["whole"] == false
        );
        let next: Child = gate
            .stop_at(backup(cluster, restore), is_first, 0)?
            .context("nothing was fetched")?;
        ensure!(client.receive()?.data == data[15 << 20..]);
        gate.release(false);
        succeeds(next)?;

        json(cluster, "collect s3")?;
        ensure!(files(&server.file("bucket/packs")).is_empty() && read(cluster, "new")? == data);
        cluster.typed("snapshot create new --name whole").map(drop)
    })
}

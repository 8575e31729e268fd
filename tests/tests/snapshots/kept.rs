//! Access without an attachment: to a deleted volume's snapshots, and to a volume's data while another client writes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{MIB, wait};

use crate::with_keys;

#[test]
fn snapshots_outlive_their_volume_and_take_its_name_until_they_are_gone() -> Result<()> {
    with_keys(|cluster| {
        let args = ["volume", "create", "lost", "--size", "16MiB", "--encrypted"];
        cluster.cairn().args(args).ok()?;
        cluster.engines[0].write_once("lost", MIB, &[7; 4096])?;
        cluster.typed("snapshot create lost --name last")?;
        let refused = cluster.run(&["volume", "delete", "lost"])?;
        refused.exited_with(6, &["'last'"])?;
        cluster.typed("volume delete lost --keep-snapshots")?;
        ensure!(cluster.run(&["volume", "show", "lost"])?.code == Some(3), "it is there");
        ensure!(
            cluster.run(&["volume", "create", "lost", "--size", "16MiB"])?.code == Some(4),
            "its name is free"
        );

        let mut reader = Client::connect(&cluster.engines[1].nbd_tcp(), "lost@last")?;
        ensure!(reader.read(MIB, 4096)? == [7; 4096], "the snapshot");
        reader.disconnect()?;
        cluster.typed("volume clone lost@last found --wait")?;
        cluster.typed("snapshot delete lost last")?;
        let mut reader = Client::connect(&cluster.engines[2].nbd_tcp(), "found")?;
        ensure!(reader.read(MIB, 4096)? == [7; 4096], "the clone");
        reader.disconnect()?;
        let again = cluster.typed("volume create lost --size 16MiB")?;
        ensure!(again["name"] == "lost", "{again}");
        Ok(())
    })
}

#[test]
fn a_reader_of_a_kept_snapshot_stays_connected_and_one_of_the_volume_does_not() -> Result<()> {
    with_keys(|cluster| {
        cluster.create_volume("closed", 16 * MIB)?;
        cluster.engines[0].write_once("closed", 0, &[7; 4096])?;
        cluster.typed("snapshot create closed --name last")?;
        let mut of_volume: Client = Client::connect(&cluster.engines[1].nbd_tcp(), "closed,access=read")?;
        let mut of_snapshot: Client = Client::connect(&cluster.engines[1].nbd_tcp(), "closed@last")?;
        cluster.typed("volume delete closed --keep-snapshots")?;
        // Each engine closes the connections of deleted volumes in the pass in which it creates a replica.
        cluster.create_volume("beside-closed", 16 * MIB)?;
        ensure!(of_snapshot.read(0, 4096)? == [7; 4096], "the snapshot");
        ensure!(of_volume.read(0, 4096).is_err(), "a deleted volume was read");
        Ok(())
    })
}

/// To free space people look at what the deletion of each snapshot frees.
#[test]
fn the_last_snapshot_of_a_deleted_volume_tells_that_it_keeps_everything() -> Result<()> {
    with_keys(|cluster| {
        cluster.create_volume("full", 32 * MIB)?;
        let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), "full")?;
        let write = |client: &mut Client, byte: u8, mebibytes: std::ops::Range<u64>| -> Result<()> {
            for mebibyte in mebibytes {
                client.write(mebibyte * MIB, &vec![byte; 1 << 20])?;
            }
            Ok(())
        };
        write(&mut client, 1, 0..16)?;
        cluster.typed("snapshot create full --name one")?;
        write(&mut client, 2, 0..4)?;
        cluster.typed("snapshot create full --name two")?;
        client.disconnect()?;
        cluster.typed("volume delete full --keep-snapshots")?;
        let told = || -> Result<Vec<u64>> {
            let list = cluster.typed("snapshot list full")?;
            let snapshots = list["snapshots"].as_array().cloned().unwrap_or_default();
            let bytes = snapshots.iter().map(|one| one["exclusive_bytes"].as_u64());
            Ok(bytes.map(Option::unwrap_or_default).collect())
        };
        ensure!(told()? == [4 * MIB, 0], "while there is another: {:?}", told()?);
        cluster.typed("snapshot delete full one --now")?;
        wait::until("the last one keeps everything", Duration::from_secs(60), || {
            ensure!(told()? == [16 * MIB], "{:?}", told()?);
            Ok(())
        })?;
        cluster.typed("snapshot delete full two")?;
        Ok(())
    })
}

#[test]
fn who_only_reads_takes_the_volume_from_nobody_and_cannot_write() -> Result<()> {
    with_keys(|cluster| {
        cluster.create_volume("read", 16 * MIB)?;
        let mut writer = Client::connect(&cluster.engines[0].nbd_tcp(), "read")?;
        writer.write(0, &[1; 4096])?;
        for engine in &cluster.engines {
            let mut reader = Client::connect(&engine.nbd_tcp(), "read,access=read")?;
            ensure!(reader.read(0, 4096)? == [1; 4096], "what was written");
            ensure!(reader.write(0, &[2; 4096]).is_err(), "a reader has written");
        }
        writer.write(0, &[3; 4096])
    })
}

//! Backups, restores and copies carry lost blocks, and say so.

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, rot, wait};
use serde_json::{Value, json};

use crate::sites::{TIMEOUT, with_sites};
use crate::user::{add_vault, await_volume, backup, cairn, json, scrub, typed, write};

fn options() -> ClusterOptions {
    alone().with_disks(128 << 20)
}

/// Writes each of these blocks with the content that is marked by its number.
fn write_marked(cluster: &Cluster, volume: &str, blocks: &[u64]) -> Result<()> {
    let mut blocks = blocks.iter();
    blocks.try_for_each(|block| write(cluster, 0, volume, *block, &rot::marked(*block)))
}

fn corrupt(cluster: &Cluster, block: u64) -> Result<()> {
    rot::corrupt(&cluster.engines[0].config.disks[0], &rot::marked(block))
}

/// Of these blocks, exactly the `lost` ones fail and are listed.
fn lacks(cluster: &Cluster, volume: &str, blocks: &[u64], lost: &[u64]) -> Result<()> {
    await_volume(cluster, volume, |own| {
        own["lost"]["volume_bytes"].as_u64().unwrap_or(0) == lost.len() as u64 * 4096
    })?;
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), volume)?;
    for block in blocks {
        let expected: Option<Vec<u8>> = (!lost.contains(block)).then(|| rot::marked(*block));
        ensure!(
            client.read(block * 4096, 4096).ok() == expected,
            "block {block} of {volume}"
        );
    }
    client.disconnect()
}

#[test]
fn a_backup_lacks_only_what_no_earlier_one_has_and_every_restore_says_so() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write_marked(cluster, "v", &[3])?;
        json(cluster, "create v --to vault --name monday")?;
        write_marked(cluster, "v", &[4, 5, 200])?;
        [3, 4].into_iter().try_for_each(|block| corrupt(cluster, block))?;

        let made: Ran = backup(cluster, "create v --to vault --name tuesday").run()?;
        let ranges: Value = json!([{"offset_bytes": 4 * 4096, "length_bytes": 4096}]);
        ensure!(
            made.code == Some(1) && made.json()?["backups"][0]["lost"] == ranges,
            "{}",
            made.text()
        );
        ensure!(json(cluster, "list vault")?["backups"][1]["lost_bytes"] == 4096);
        cairn(cluster, "volume sleep v --to vault").exits_with(1, &["lost blocks"])?;
        for words in [
            "restore vault/v whole --replicas 1",
            "restore vault/v lazy --replicas 1 --no-wait",
            "restore vault/v lazy",
            "verify vault/v --restore",
        ] {
            backup(cluster, words).exits_with(1, &["v@tuesday is incomplete: it lacks 4 KiB"])?;
        }
        for volume in ["whole", "lazy"] {
            lacks(cluster, volume, &[3, 4, 5, 200], &[4])?;
        }

        write_marked(cluster, "v", &[3, 4])?;
        json(cluster, "create v --to vault --name wednesday")?;
        json(cluster, "restore vault/v mended --replicas 1")?;
        lacks(cluster, "mended", &[3, 4, 5, 200], &[])
    })
}

#[test]
fn a_volume_sleeps_once_the_loss_that_kept_it_awake_is_repaired() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        for name in ["v", "twin"] {
            typed(cluster, &format!("volume create {name} --size 1MiB --replicas 1"))?;
        }
        write_marked(cluster, "v", &[3])?;
        corrupt(cluster, 3)?;
        cairn(cluster, "volume sleep v --to vault").exits_with(4, &["lost blocks"])?;
        write_marked(cluster, "twin", &[3])?;
        json(cluster, "create twin --to vault")?;
        typed(cluster, "volume repair v --from vault/twin")?;
        typed(cluster, "volume sleep v --to vault").map(drop)
    })
}

#[test]
fn a_refused_sleep_costs_no_later_backup_a_block_and_hinders_no_later_sleep() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write_marked(cluster, "v", &[3])?;
        json(cluster, "create v --to vault")?;
        write_marked(cluster, "v", &[4])?;
        [3, 4].into_iter().try_for_each(|block| corrupt(cluster, block))?;
        cairn(cluster, "volume sleep v --to vault").exits_with(4, &["lost blocks"])?;
        // An attachment makes the attempt obsolete.
        write_marked(cluster, "v", &[5])?;
        json(cluster, "collect vault")?;
        let next: Ran = backup(cluster, "create v --to vault --name next").run()?;
        let ranges: Value = json!([{"offset_bytes": 4 * 4096, "length_bytes": 4096}]);
        ensure!(next.json()?["backups"][0]["lost"] == ranges, "{}", next.text());
        // Only the backup's snapshot has the losses now.
        write_marked(cluster, "v", &[3, 4])?;
        lacks(cluster, "v", &[3, 4], &[])?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault")).map(drop)
    })
}

#[test]
fn a_sleep_that_is_refused_after_its_backup_costs_no_later_backup_a_block() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write_marked(cluster, "v", &[3])?;
        json(cluster, "create v --to vault")?;
        let labels: Value = typed(cluster, "volume show v")?["labels"].take();
        write_marked(cluster, "v", &[4])?;
        // The sleep's incremental backup does not read it, but the comparison does.
        corrupt(cluster, 3)?;
        cairn(cluster, "volume sleep v --to vault").exits_with(4, &["lost blocks"])?;
        write_marked(cluster, "v", &[5])?;
        json(cluster, "collect vault")?;
        ensure!(labels != json!({}) && typed(cluster, "volume show v")?["labels"] == labels);
        json(cluster, "create v --to vault --name next")?;
        json(cluster, "restore vault/v@next restored --replicas 1")?;
        lacks(cluster, "restored", &[3, 4, 5], &[])
    })
}

#[test]
fn the_kept_snapshots_of_a_deleted_volume_are_reported_and_repaired() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write_marked(cluster, "v", &[3])?;
        json(cluster, "create v --to vault")?;
        typed(cluster, "snapshot create v --name s")?;
        cairn(cluster, "volume delete v --keep-snapshots --force").ok()?;
        corrupt(cluster, 3)?;
        let read = || Client::connect(&cluster.engines[0].nbd_unix(), "v@s")?.read(3 * 4096, 4096);
        ensure!(read().is_err());
        cluster.await_output("status", TIMEOUT, |status| {
            status.contains("deleted volume v has lost blocks")
        })?;
        ensure!(typed(cluster, "volume repair v --from vault/v")?["repaired_bytes"] == 4096);
        ensure!(read()? == rot::marked(3));
        Ok(())
    })
}

#[test]
fn a_copy_goes_on_past_a_lost_block_and_its_standby_has_lost_the_same() -> Result<()> {
    with_sites(&options(), |[east, west], _| {
        write_marked(east.cluster, "data", &[3, 4])?;
        east.round().and_then(|_| west.round())?;
        write_marked(east.cluster, "data", &[5, 6, 7])?;
        [3, 5, 6]
            .into_iter()
            .try_for_each(|block| corrupt(east.cluster, block))?;
        for site in [&east, &west] {
            site.copy("run s3/shop --once")
                .exits_with(1, &["lacks 8 KiB", "'data'"])?;
        }
        write_marked(east.cluster, "data", &[6])?;
        east.ok("demote s3/shop --force")?;
        ensure!(west.ok("promote s3/shop")?["lost_bytes"] == json!({"data": 4096}));
        lacks(west.cluster, "data", &[3, 4, 5, 6, 7], &[5])
    })
}

#[test]
fn a_standby_repairs_its_own_loss_from_the_round() -> Result<()> {
    with_sites(&options(), |[east, west], _| {
        write_marked(east.cluster, "data", &[3, 4])?;
        east.round().and_then(|_| west.round())?;
        corrupt(west.cluster, 3)?;
        scrub(west.cluster)?.exits_with(1, &["'data'"])?;
        east.ok("demote s3/shop --force")?;
        west.ok("promote s3/shop")?;
        lacks(west.cluster, "data", &[3, 4], &[])
    })
}

#[test]
fn a_repair_goes_on_to_an_earlier_backup_if_the_newest_lacks_blocks() -> Result<()> {
    with_fresh(&options(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write_marked(cluster, "v", &[3, 4])?;
        json(cluster, "create v --to vault")?;
        write_marked(cluster, "v", &[3])?;
        corrupt(cluster, 3)?;
        backup(cluster, "create v --to vault").exits_with(1, &["incomplete"])?;
        typed(cluster, "volume repair v --from vault/v")?;
        lacks(cluster, "v", &[3, 4], &[])
    })
}

#[test]
fn a_primary_gets_back_from_the_round_before_what_a_round_finds_lost() -> Result<()> {
    with_sites(&options(), |[east, west], _| {
        write_marked(east.cluster, "data", &[3, 4])?;
        east.round().and_then(|_| west.round())?;
        // The same bytes, so that the next round has to read them.
        write_marked(east.cluster, "data", &[3])?;
        corrupt(east.cluster, 3)?;
        east.copy("run s3/shop --once").exits_with(1, &["lacks 4 KiB"])?;
        east.ok("demote s3/shop --force")?;
        west.ok("promote s3/shop")?;
        lacks(west.cluster, "data", &[3, 4], &[])
    })
}

//! The command of one release against engines of the other.

use anyhow::{Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, rot, s3, wait};

use crate::fleet::{Release, TIMEOUT, await_healthy, cairn, json, with_cluster};
use crate::inventory::Inventory;

/// Commands that only read. Each must work as a table and as JSON.
const QUERIES: [&str; 14] = [
    "cluster status",
    "node list",
    "disk list",
    "disk pools",
    "disk scrub",
    "volume list",
    "volume explain shop-data",
    "volume export shop-data",
    "volume points shop-data",
    "snapshot list shop-data",
    "snapshot diff shop-data first",
    "key status",
    "usage",
    "audit",
];
/// Changes besides those of an [`Inventory`].
const CHANGES: [&str; 8] = [
    "backup target add vault dir vault --recovery-key-file vault.key",
    "backup create shop-clone --to vault --name night",
    "node drain c",
    "node return c",
    "volume create single --size 4MiB --replicas 1",
    "volume replicas single --count 3",
    "volume protect single --points on",
    "volume delete single",
];

#[test]
fn the_old_command_works_with_new_engines() -> Result<()> {
    exercise(Release::Old, Release::New)
}

#[test]
fn the_new_command_works_with_old_engines() -> Result<()> {
    exercise(Release::New, Release::Old)
}

#[test]
fn the_old_command_neither_restores_nor_collects_a_backup_that_lacks_blocks() -> Result<()> {
    with_cluster(Release::New, |cluster| {
        cairn(cluster, CHANGES[0])?;
        cairn(cluster, "volume create v --size 1MiB --replicas 1 --near a")?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), "v")?;
        client.write(0, &[rot::marked(1), rot::marked(2)].concat())?;
        client.disconnect()?;
        rot::corrupt(&cluster.engines[0].config.disks[0], &rot::marked(1))?;
        let fails = |cluster: &Cluster, line: &str| {
            let ran: Ran = s3::as_user(cluster.cairn(), cluster.dir())
                .args(line.split(' '))
                .run()?;
            ensure!(ran.code != Some(0), "{line}: {}", ran.text());
            Ok(ran.stderr)
        };
        fails(cluster, "backup create v --to vault")?;
        cluster.use_binaries(&Release::Old.binaries()?);
        fails(cluster, "backup restore vault/v old")?;
        fails(cluster, "backup collect vault")?;
        ensure!(cluster.volume("old").is_err(), "it was restored");
        cluster.use_binaries(&Release::New.binaries()?);
        ensure!(fails(cluster, "backup restore vault/v new")?.contains("the rest is restored"));
        ensure!(Client::connect(&cluster.engines[0].nbd_unix(), "new")?.read(4096, 4096)? == rot::marked(2));
        Ok(())
    })
}

fn exercise(command: Release, engines: Release) -> Result<()> {
    with_cluster(engines, |cluster| {
        cluster.use_binaries(&command.binaries()?);
        let inventory: Inventory = Inventory::create(cluster, "shop")?;
        inventory.verify(cluster, 1)?;
        for line in QUERIES {
            cairn(cluster, line)?;
            json(cluster, line)?;
        }
        CHANGES.iter().try_for_each(|line| cairn(cluster, line).map(drop))?;
        await_healthy(cluster)?;
        wait::until("the status reports no problem", TIMEOUT, || cairn(cluster, "status"))?;

        // The engines' own command must see what the other one meant.
        cluster.use_binaries(&engines.binaries()?);
        inventory.verify(cluster, 2)?;
        cairn(cluster, "backup restore vault/shop-clone@night shop-restored")?;
        inventory.read(cluster, 0, "shop-restored", 1)?;
        cluster.use_binaries(&command.binaries()?);
        inventory.dismantle(cluster)
    })
}

//! The command of one release against engines of the other.

use anyhow::Result;
use cairn_tests::wait;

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

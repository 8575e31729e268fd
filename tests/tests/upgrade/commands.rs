//! The command of one release against engines of the other.

use anyhow::{Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Tool, rot, s3, wait};
use serde_json::Value;

use crate::fleet::{Release, TIMEOUT, await_healthy, cairn, install, json, with_cluster};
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
fn a_copy_fails_over_between_the_releases_and_the_new_side_keeps_its_settings() -> Result<()> {
    with_cluster(Release::New, |new| {
        with_cluster(Release::Old, |old| {
            share_vault([new, old])?;
            cairn(new, "volume create v --size 1Mi --bin 30d --tenant shop")?;
            cairn(new, "copy create vault/shop v")?;
            for (number, (from, to)) in (1..).zip([(&*new, &*old), (&*old, &*new)]) {
                let mut client: Client = Client::connect(&from.engines[0].nbd_unix(), "v")?;
                client.write(0, &rot::marked(number))?;
                client.disconnect()?;
                cairn(from, "copy run vault/shop --once")?;
                cairn(to, "copy run vault/shop --once")?;
                cairn(from, "copy demote vault/shop --force")?;
                cairn(to, "copy promote vault/shop")?;
                ensure!(Client::connect(&to.engines[0].nbd_unix(), "v")?.read(0, 4096)? == rot::marked(number));
            }
            let volume: Value = new.volume("v")?;
            ensure!(volume["bin_s"] == 30 * 86_400 && volume["tenant"] == "shop", "{volume}");
            Ok(())
        })
    })
}

/// The volume's own disk is another matter: it has a record of the round, which the previous release cannot read.
#[test]
fn a_round_that_changes_several_settings_leaves_a_catalogue_that_the_previous_release_reads() -> Result<()> {
    with_cluster(Release::New, |primary| {
        with_cluster(Release::New, |standby| {
            share_vault([primary, standby])?;
            cairn(primary, "volume create v --size 1Mi --replicas 1")?;
            cairn(primary, "copy create vault/shop v")?;
            for site in [&*primary, &*standby] {
                cairn(site, "copy run vault/shop --once")?;
            }
            cairn(
                primary,
                "volume set v --bin 30d --tenant shop --iops 500 --label team=red",
            )?;
            cairn(primary, "copy run vault/shop --once")?;
            // The engine misses the round, and so has to read its commands as the previous release.
            let round: Tool = s3::as_user(standby.cairn(), standby.dir())
                .args("--timeout 100s copy run vault/shop --once".split(' '))
                .timeout(TIMEOUT);
            let without_replica: usize = if standby.volume("v")?["replicas"][0]["node"] == "c" {
                1
            } else {
                2
            };
            install(standby, without_replica, Release::Old, || round.ok().map(drop))?;
            // It creates this replica only after it has applied them.
            cairn(standby, "volume create later --size 1Mi")?;
            await_healthy(standby)?;
            let volume: Value = standby.volume("v")?;
            ensure!(
                volume["bin_s"] == 30 * 86_400 && volume["limits"]["iops"] == 500,
                "{volume}"
            );
            Ok(())
        })
    })
}

fn share_vault(sites: [&Cluster; 2]) -> Result<()> {
    let target: String = format!(
        "backup target add vault dir {0}/vault --recovery-key-file {0}/key",
        sites[0].dir().display()
    );
    sites.iter().try_for_each(|site| cairn(site, &target).map(drop))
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
        // The earlier command retries by name, and the earlier engines know no request id.
        let again: Option<i32> = cluster
            .run(&["snapshot", "create", "shop-data", "--name", "first"])?
            .code;
        ensure!(
            again == Some(if matches!(command, Release::Old) { 0 } else { 4 }),
            "{again:?}"
        );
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

//! Deleted volumes and snapshots come back from the bin, and never take space that is needed.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, keys, wait};
use serde_json::Value;

use crate::typing::{TIMEOUT, fill, holds, refused, typed};
use crate::with_keys;

fn ids(cluster: &Cluster, volume: &str) -> Result<Vec<Value>> {
    let bin: Value = typed(cluster, "bin list")?;
    let entries = bin["entries"].as_array().context("no entries")?.iter();
    Ok(entries
        .filter(|own| own["volume"] == volume && own["snapshot"].is_null())
        .map(|own| own["id"].clone())
        .collect())
}

#[test]
fn volumes_of_one_name_and_their_snapshots_come_back() -> Result<()> {
    with_keys(|cluster| {
        for byte in [1, 2] {
            cluster.create_volume("twice", 1 << 20)?;
            fill(cluster, "twice", 0..1, byte)?;
            typed(cluster, "snapshot create twice --name s")?;
            refused(cluster, "volume delete twice", "--snapshots")?;
            typed(cluster, "volume delete twice --snapshots")?;
        }
        refused(cluster, "volume undelete twice", "--id")?;
        typed(
            cluster,
            &format!("volume undelete twice --id {}", ids(cluster, "twice")?[0]),
        )?;
        refused(cluster, "volume undelete twice", "--as")?;
        typed(cluster, "volume undelete twice --as second")?;
        holds(cluster, "twice", 0..1, 1)?;
        typed(cluster, "snapshot delete second s")?;
        fill(cluster, "second", 0..1, 3)?;
        typed(cluster, "snapshot undelete second@s")?;
        holds(cluster, "second@s", 0..1, 2)?;
        typed(cluster, "volume delete second --snapshots --now")?;
        refused(cluster, "volume undelete second", "not in the bin")?;
        typed(cluster, "volume protect twice --bin 1s")?;
        typed(cluster, "volume delete twice --snapshots --force")?;
        wait::until("it has expired", TIMEOUT, || {
            ids(cluster, "twice")?.is_empty().then_some(()).context("it is there")
        })
    })
}

#[test]
fn an_encrypted_volume_keeps_its_key_only_if_asked_and_is_rewrapped_there() -> Result<()> {
    let cluster: &Cluster = &keys::cluster(
        &ClusterOptions {
            engines: 1,
            ..ClusterOptions::default()
        },
        |_| Ok(()),
    )?;
    for (name, flag) in [("erased", "--force"), ("kept", "--bin")] {
        typed(
            cluster,
            &format!("volume create {name} --size 1MiB --replicas 1 --encrypted"),
        )?;
        fill(cluster, name, 0..1, 7)?;
        typed(cluster, &format!("volume delete {name} {flag}"))?;
    }
    refused(cluster, "volume undelete erased", "not in the bin")?;
    keys::write(cluster.dir(), 2)?;
    wait::until("it is rewrapped", TIMEOUT, || {
        (typed(cluster, "volume rewrap --all")?["volumes"][0]["changed"] == true)
            .then_some(())
            .context("it is not")
    })?;
    typed(cluster, "volume undelete kept")?;
    holds(cluster, "kept", 0..1, 7)?;
    typed(cluster, "volume delete kept --bin --force")?;
    refused(cluster, "bin empty", "--yes")?;
    typed(cluster, "bin empty --yes")?;
    ensure!(typed(cluster, "volume rewrap --all")?["volumes"][0].is_null());
    Ok(())
}

#[test]
fn a_full_bin_counts_as_free_and_gives_way_to_writes_oldest_first() -> Result<()> {
    with_fresh(
        &ClusterOptions {
            disk_bytes: 256 << 20,
            ..ClusterOptions::default()
        },
        |cluster| {
            let mib = |field: &str| -> Result<u64> {
                Ok(typed(cluster, "disk list")?["disks"][0][field]
                    .as_u64()
                    .context("no size")?
                    >> 20)
            };
            let fifth: u64 = mib("capacity_bytes")? / 5;
            for name in ["old", "new", "live"] {
                cluster.create_volume(name, 1 << 30)?;
                fill(cluster, name, 0..fifth, 1)?;
            }
            for line in [
                "volume delete old",
                "volume delete new",
                "snapshot create live --name s",
            ] {
                typed(cluster, line)?;
            }
            fill(cluster, "live", 0..fifth, 2)?;
            typed(cluster, "snapshot delete live s")?;
            wait::until("the bin counts as free", TIMEOUT, || {
                (mib("used_bytes")? == fifth).then_some(()).context("it does not")
            })?;
            fill(cluster, "live", fifth..2 * fifth, 2)?;
            wait::until("the oldest is purged", TIMEOUT, || {
                ids(cluster, "old")?.is_empty().then_some(()).context("it is there")
            })?;
            ensure!(ids(cluster, "new")?.len() == 1, "more was purged than needed");
            fill(cluster, "live", 2 * fifth..9 * fifth / 2, 2)
        },
    )
}

#[test]
fn points_and_snapshots_that_share_blocks_do_not_push_a_volume_out() -> Result<()> {
    with_fresh(
        &ClusterOptions {
            engines: 1,
            disk_bytes: 256 << 20,
            ..ClusterOptions::default()
        },
        |cluster| {
            let all = |lines: &[&str]| lines.iter().try_for_each(|line| typed(cluster, line).map(drop));
            let part: u64 = (typed(cluster, "disk list")?["disks"][0]["capacity_bytes"]
                .as_u64()
                .context("no size")?
                * 9
                / 20)
                >> 20;
            all(&[
                "volume create busy --size 1GiB --replicas 1",
                "volume create precious --size 1GiB --replicas 1",
                "snapshot create busy --name base",
            ])?;
            fill(cluster, "busy", 0..part, 1)?;
            all(&[
                "snapshot create busy --name a",
                "snapshot create busy --name b",
                "snapshot delete busy a",
                "snapshot delete busy b",
                "volume delete precious",
            ])?;
            fill(cluster, "busy", 0..part, 2)?;
            wait::until("the snapshots are purged", TIMEOUT, || {
                typed(cluster, "bin list")?["entries"][1]
                    .is_null()
                    .then_some(())
                    .context("they are there")
            })?;
            typed(cluster, "volume protect busy --points on")?;
            let point: String = wait::until("there is a point", TIMEOUT, || {
                Ok(typed(cluster, "volume points busy")?["points"][0]["name"]
                    .as_str()
                    .context("none")?
                    .to_owned())
            })?;
            fill(cluster, "busy", 0..part, 3)?;
            ensure!(
                cluster.run(&["volume", "revert", "busy", "--to", &point])?.code != Some(0),
                "a revert without space begins"
            );
            fill(cluster, "busy", part..part * 3 / 2, 3)?;
            all(&["volume undelete precious"])
        },
    )
}

#[test]
fn a_volume_stays_in_a_pool_that_is_no_longer_allowed_and_no_other_enters() -> Result<()> {
    with_keys(|cluster| {
        typed(cluster, "volume create settled --size 1MiB --tenant confined")?;
        typed(cluster, "tenant set confined --allowed-pools other")?;
        for line in [
            "volume create newcomer --size 1MiB --tenant confined",
            "volume clone settled newcomer",
        ] {
            refused(cluster, line, "does not allow the pool 'default'")?;
        }
        for line in [
            "volume resize settled --size 2MiB",
            "volume delete settled",
            "volume undelete settled",
            "tenant set confined --all-pools",
            "volume clone settled newcomer",
        ] {
            typed(cluster, line)?;
        }
        Ok(())
    })
}

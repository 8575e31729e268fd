//! Deleted volumes and snapshots come back from the bin, and are purged early only for what waits for their space.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, keys, wait};
use serde_json::Value;

use crate::typing::{TIMEOUT, fill, holds, refused};
use crate::with_keys;

fn ids(cluster: &Cluster, volume: &str) -> Result<Vec<Value>> {
    let bin: Value = cluster.typed("bin list")?;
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
            cluster.typed("snapshot create twice --name s")?;
            refused(cluster, "volume delete twice", "--snapshots")?;
            cluster.typed("volume delete twice --snapshots")?;
        }
        refused(cluster, "volume undelete twice", "--id")?;
        cluster.typed(&format!("volume undelete twice --id {}", ids(cluster, "twice")?[0]))?;
        refused(cluster, "volume undelete twice", "--as")?;
        cluster.typed("volume undelete twice --as second")?;
        holds(cluster, "twice", 0..1, 1)?;
        cluster.typed("snapshot delete second s")?;
        fill(cluster, "second", 0..1, 3)?;
        cluster.typed("snapshot undelete second@s")?;
        holds(cluster, "second@s", 0..1, 2)?;
        cluster.typed("volume delete second --snapshots --now")?;
        refused(cluster, "volume undelete second", "not in the bin")?;
        cluster.typed("volume protect twice --bin 1s")?;
        cluster.typed("volume delete twice --snapshots --force")?;
        wait::until_true("it has expired", TIMEOUT, || Ok(ids(cluster, "twice")?.is_empty()))
    })
}

#[test]
fn an_encrypted_volume_keeps_its_key_in_the_bin_and_is_rewrapped_there() -> Result<()> {
    let cluster: &Cluster = &keys::cluster(&alone(), |_| Ok(()))?;
    for (name, flag) in [("erased", "--now"), ("kept", "--force")] {
        cluster.typed(&format!("volume create {name} --size 1MiB --replicas 1 --encrypted"))?;
        fill(cluster, name, 0..1, 7)?;
        cluster.typed(&format!("volume delete {name} {flag}"))?;
    }
    refused(cluster, "volume undelete erased", "not in the bin")?;
    keys::write(cluster.dir(), 2)?;
    wait::until_true("it is rewrapped", TIMEOUT, || {
        Ok(cluster.typed("volume rewrap --all")?["volumes"][0]["changed"] == true)
    })?;
    cluster.typed("volume undelete kept")?;
    holds(cluster, "kept", 0..1, 7)?;
    cluster.typed("volume delete kept --bin --force")?;
    refused(cluster, "bin empty", "--yes")?;
    cluster.typed("bin empty --yes")?;
    ensure!(cluster.typed("volume rewrap --all")?["volumes"][0].is_null());
    Ok(())
}

/// A field of the first disk, in MiB.
fn mib(cluster: &Cluster, field: &str) -> Result<u64> {
    Ok(cluster.typed("disk list")?["disks"][0][field]
        .as_u64()
        .context("no size")?
        >> 20)
}

/// The volumes for which the audit log has this call.
fn audited(cluster: &Cluster, call: &str) -> Result<Vec<Value>> {
    let log: Value = cluster.typed("audit")?;
    let changes = log["changes"].as_array().context("no changes")?.iter();
    Ok(changes
        .filter(|own| own["call"] == call)
        .map(|own| own["asked"]["volume"].clone())
        .collect())
}

#[test]
fn the_last_snapshot_that_fits_goes_to_the_bin_and_yields_only_to_a_new_one() -> Result<()> {
    with_fresh(&small(1), |cluster| {
        cluster.typed("volume create v --size 1MiB --replicas 1")?;
        for number in 0..1000 {
            cluster.typed(&format!("snapshot create v --name s{number}"))?;
        }
        for name in ["s1", "s2", "s3"] {
            cluster.typed(&format!("snapshot delete v@{name}"))?;
        }
        ensure!(audited(cluster, "PurgeEarly")?.is_empty());
        cluster.typed("snapshot create v --name new")?;
        cluster.typed("volume clone v twin")?;
        wait::until_true("both purges are audited", TIMEOUT, || {
            Ok(audited(cluster, "PurgeEarly")? == ["v", "v"])
        })?;
        cluster.typed("snapshot undelete v@s3").map(drop)
    })
}

/// Writes wait for as long as they do by default.
fn small(engines: usize) -> ClusterOptions {
    ClusterOptions {
        engines,
        disk_bytes: 130 << 20,
        full_wait_s: None,
        ..ClusterOptions::default()
    }
}

#[test]
fn a_full_bin_counts_as_free_and_yields_only_to_writes_oldest_first() -> Result<()> {
    with_fresh(&small(1), |cluster| {
        let largest = || {
            Ok::<_, anyhow::Error>(
                cluster.typed("disk pools --replicas 1")?["pools"][0]["largest_volume_bytes"].as_u64(),
            )
        };
        let (part, empty) = (
            mib(cluster, "capacity_bytes")? * 9 / 20,
            largest()?.context("no figure")?,
        );
        for name in ["old", "new"] {
            cluster.typed(&format!("volume create {name} --size 1GiB --replicas 1"))?;
            fill(cluster, name, 0..part, 1)?;
            cluster.typed(&format!("volume delete {name}"))?;
        }
        wait::until_true("the bin counts as free", TIMEOUT, || {
            Ok(mib(cluster, "used_bytes")? == 0 && largest()? > Some(empty * 9 / 10))
        })?;
        cluster.typed("volume create live --size 1GiB --replicas 1")?;
        fill(cluster, "live", 0..1, 2)?;
        ensure!(
            cluster.typed("bin list")?["entries"][1].is_object(),
            "nothing has waited"
        );
        fill(cluster, "live", 1..part / 2, 2)?;
        wait::until_true("the purge is audited", TIMEOUT, || {
            Ok(audited(cluster, "PurgeEarly")? == ["old"])
        })?;
        cluster.typed("volume undelete new")?;
        holds(cluster, "new", 0..part, 1)
    })
}

/// Two disks fill up, of which at most one has the leader of the volume that writes.
#[test]
fn full_disks_shed_their_replicas_of_a_deleted_volume_which_regrows_when_it_is_undeleted() -> Result<()> {
    with_fresh(&small(3), |cluster| {
        let part: u64 = mib(cluster, "capacity_bytes")? / 3;
        for (name, options) in [
            ("deleted", "3"),
            ("on-b", "1 --near b"),
            ("on-c", "1 --near c"),
            ("live", "3 --near a"),
        ] {
            cluster.typed(&format!("volume create {name} --size 1GiB --replicas {options}"))?;
            fill(cluster, name, 0..if name == "live" { 1 } else { part }, 1)?;
        }
        cluster.typed("volume delete deleted")?;
        fill(cluster, "live", 1..part + 4, 2)?;
        wait::until_true("two replicas are shed", TIMEOUT, || {
            Ok(audited(cluster, "ShedReplica")? == ["deleted"; 2])
        })?;
        for line in ["volume delete live --now", "volume undelete deleted"] {
            cluster.typed(line)?;
        }
        holds(cluster, "deleted", 0..part, 1)?;
        wait::until_true("it has regrown", TIMEOUT, || {
            Ok(cluster.volume("deleted")?["replicas"][2].is_object())
        })
    })
}

#[test]
fn a_full_disk_purges_no_volume_that_another_has_while_a_third_is_offline() -> Result<()> {
    with_fresh(&small(3), |cluster| {
        let part: u64 = mib(cluster, "capacity_bytes")? * 3 / 5;
        cluster.typed("volume create deleted --size 1GiB")?;
        cluster.typed("volume create live --size 1GiB --replicas 1 --near a")?;
        fill(cluster, "deleted", 0..part, 1)?;
        cluster.typed("volume delete deleted")?;
        cluster.engines[2].kill()?;
        fill(cluster, "live", 0..part, 2)?;
        cluster.typed("volume undelete deleted")?;
        holds(cluster, "deleted", 0..part, 1)?;
        cluster.await_output("status", TIMEOUT, |status| status.contains("OneCopy"))
    })
}

#[test]
fn the_bin_yields_to_a_new_replica_on_the_disk_that_needs_it() -> Result<()> {
    with_fresh(&small(3), |cluster| {
        let part: u64 = mib(cluster, "capacity_bytes")? / 10;
        for (name, node, parts) in [("live", "a", 4), ("in-the-way", "b", 7), ("beside", "c", 1)] {
            cluster.typed(&format!("volume create {name} --size 1GiB --replicas 1 --near {node}"))?;
            fill(cluster, name, 0..(parts * part + 4), 1)?;
        }
        for name in ["beside", "in-the-way"] {
            cluster.typed(&format!("volume delete {name}"))?;
        }
        wait::until("it has three replicas", TIMEOUT, || {
            cluster.typed("volume replicas live --count 3")
        })?;
        wait::until_true("the purge is audited", TIMEOUT, || {
            Ok(audited(cluster, "PurgeEarly")? == ["in-the-way"])
        })?;
        cluster.typed("volume undelete beside").map(drop)
    })
}

#[test]
fn a_snapshot_shows_what_it_keeps_beside_a_deleted_one() -> Result<()> {
    with_keys(|cluster| {
        cluster.create_volume("weekly", 1 << 20)?;
        fill(cluster, "weekly", 0..1, 1)?;
        for name in ["monday", "tuesday", "wednesday"] {
            cluster.typed(&format!("snapshot create weekly --name {name}"))?;
        }
        fill(cluster, "weekly", 0..1, 2)?;
        for name in ["tuesday", "wednesday"] {
            cluster.typed(&format!("snapshot delete weekly@{name}"))?;
        }
        cluster.await_json("snapshot show weekly@monday", TIMEOUT, |monday| {
            monday["kept_bytes"] == 1 << 20 && monday["exclusive_bytes"] == 1 << 20
        })
    })
}

#[test]
fn a_refused_deletion_names_a_client_that_only_its_own_engine_knows() -> Result<()> {
    with_keys(|cluster| {
        // At most one of the two engines leads the meta group.
        for (name, engine) in [("via-b", 1), ("via-c", 2)] {
            cluster.typed(&format!("volume create {name} --size 1MiB --replicas 1 --near a"))?;
            let address: String = cluster.engines[engine].control_address();
            let attached: Value =
                cluster.typed(&format!("volume attach {name} --client {name}-db --engine {address}"))?;
            let export: &str = attached["export"].as_str().context("no export")?;
            let mut client: Client = Client::connect(&cluster.engines[engine].nbd_tcp(), export)?;
            client.write(0, &[1; 4096])?;
            refused(
                cluster,
                &format!("volume delete {name}"),
                &format!("client '{name}-db'"),
            )?;
        }
        Ok(())
    })
}

#[test]
fn points_and_snapshots_that_share_blocks_do_not_push_a_volume_out() -> Result<()> {
    with_fresh(&small(1).with_disks(256 << 20), |cluster| {
        let all = |lines: &[&str]| lines.iter().try_for_each(|line| cluster.typed(line).map(drop));
        let part: u64 = (cluster.typed("disk list")?["disks"][0]["capacity_bytes"]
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
        ensure!(
            cluster.typed("bin list")?["entries"][2].is_object(),
            "nothing has waited"
        );
        fill(cluster, "busy", part..part * 3 / 2, 2)?;
        wait::until_true("the snapshots are purged", TIMEOUT, || {
            Ok(cluster.typed("bin list")?["entries"][1].is_null())
        })?;
        cluster.typed("volume protect busy --points on")?;
        let point: String = wait::until("there is a point", TIMEOUT, || {
            Ok(cluster.typed("volume points busy")?["points"][0]["name"]
                .as_str()
                .context("none")?
                .to_owned())
        })?;
        fill(cluster, "busy", 0..part / 2, 3)?;
        ensure!(
            cluster.run(&["volume", "revert", "busy", "--to", &point])?.code != Some(0),
            "a revert without space begins"
        );
        fill(cluster, "busy", part * 3 / 2..part * 2, 3)?;
        all(&["volume undelete precious"])
    })
}

#[test]
fn a_volume_stays_in_a_pool_that_is_no_longer_allowed_and_no_other_enters() -> Result<()> {
    with_keys(|cluster| {
        cluster.typed("volume create settled --size 1MiB --tenant confined")?;
        cluster.typed("tenant set confined --allowed-pools other")?;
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
            cluster.typed(line)?;
        }
        Ok(())
    })
}

//! A procedure is refused before its first step or not at all, and a success means that its result holds.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, MIB, wait};
use serde_json::Value;

use crate::sites::{TIMEOUT, with_sites};
use crate::user::{add_vault, cairn, noisy, share_vault, typed};

#[test]
fn a_standbys_own_label_does_not_stop_a_failover() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        typed(
            west.cluster,
            "volume create data --size 8MiB --replicas 1 --label site=west",
        )?;
        let labels: Vec<String> = (0..16).map(|number| format!("--label key{number}=x")).collect();
        typed(east.cluster, &format!("volume set data --bin 9d {}", labels.join(" ")))?;
        let written: u64 = east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        east.ok("demote s3/shop")?;
        west.ok("promote s3/shop")?;
        ensure!(west.last()? == written && west.cluster.volume("data")?["bin_s"] == 9 * 86_400);
        Ok(())
    })
}

#[test]
fn a_standby_takes_only_a_spare_volume_and_keeps_none_of_its_settings() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.round()?;
        for (flags, next) in [
            ("--size 12MiB", "volume list"),
            ("--size 8MiB --tenant other", "volume list"),
            ("--size 8MiB", "snapshot create data --name mine"),
        ] {
            typed(west.cluster, &format!("volume create data --replicas 1 {flags}"))?;
            typed(west.cluster, next)?;
            west.copy("run s3/shop --once")
                .exits_with(6, &["not part of the copy"])?;
            typed(west.cluster, "volume delete data --now --snapshots")?;
        }
        let spare: &str = "volume create data --size 4MiB --replicas 1 --bin 0 --iops 5000 --label owner=bob";
        wait::until("the name is free", TIMEOUT, || typed(west.cluster, spare))?;
        west.round()?;
        let [primary, standby]: [Value; 2] = [east.cluster.volume("data")?, west.cluster.volume("data")?];
        for field in ["/size_bytes", "/bin_s", "/limits", "/labels/owner"] {
            ensure!(standby.pointer(field) == primary.pointer(field), "{field}: {standby}");
        }
        Ok(())
    })
}

#[test]
fn a_bucket_that_refuses_writes_leaves_a_copy_as_it_was() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.cluster.create_volume("new", MIB)?;
        east.ok("set s3/shop --fence-after 1h")?;
        east.round().and_then(|_| west.round())?;
        east.gate.rules().refuses_writes = true;
        for words in [
            "demote s3/shop",
            "set s3/shop data wal new",
            "set s3/shop --remove wal",
            "delete s3/shop",
            "create s3/other new",
        ] {
            ensure!(east.copy(words).run()?.code != Some(0), "{words}");
            ensure!(east.cluster.volume("new")?["replication"].is_null(), "{words}");
            let wal: Value = east.cluster.volume("wal")?;
            ensure!(
                wal["attached_to"].is_null() && wal["replication"]["role"] == "Primary",
                "{words}: {wal}"
            );
        }
        east.gate.rules().refuses_writes = false;
        ensure!(east.round()?["changed_bytes"] == 0);
        Ok(())
    })
}

#[test]
fn a_sleeping_volume_is_not_woken_to_check_its_sectors() -> Result<()> {
    let mut options = alone();
    options.iscsi_host = Some("127.0.0.1");
    with_fresh(&options, |cluster| {
        add_vault(cluster)?;
        noisy(cluster, "v", MIB)?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault"))?;
        cairn(cluster, "volume export v --iscsi").exits_with(6, &["cairn volume wake v"])?;
        ensure!(cluster.volume("v")?["asleep"] == true);
        Ok(())
    })
}

#[test]
fn a_refused_request_wakes_no_volume_and_keeps_no_point() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        add_vault(cluster)?;
        noisy(cluster, "v", MIB)?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault"))?;
        cairn(cluster, "volume export v --iscsi").exits_with(1, &["no engine listens"])?;
        for export in [
            "v,client=a,generation=1",
            "v,shared=a,generation=1",
            "v,priority=background",
        ] {
            ensure!(
                Client::connect(&cluster.engines[0].nbd_unix(), export).is_err(),
                "{export}"
            );
        }
        ensure!(cluster.volume("v")?["asleep"] == true);

        noisy(cluster, "w", MIB)?;
        typed(cluster, "volume protect w --points on")?;
        let point: String = wait::until("it has a point", TIMEOUT, || {
            let listed: Value = typed(cluster, "volume points w")?;
            Ok(listed["points"][0]["name"].as_str().context("none")?.to_owned())
        })?;
        let words: String = format!("volume revert w --to {point} --undo-snapshot Monday");
        cairn(cluster, &words).exits_with(2, &["'Monday'"])?;
        ensure!(typed(cluster, "snapshot list w")?["snapshots"][0].is_null());
        Ok(())
    })
}

#[test]
fn a_standby_gets_no_snapshot_and_only_a_forced_clone_before_its_first_round() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        noisy(west.cluster, "wal", MIB)?;
        east.round()?;
        ensure!(west.round().is_err());
        wait::until("the snapshot is refused", TIMEOUT, || {
            let create = west.cluster.command("--timeout 2s snapshot create data --name zeros");
            create.exits_with(5, &["without a complete round"])
        })?;
        cairn(west.cluster, "volume clone data drill").exits_with(6, &["half of one", "--force"])?;
        ensure!(west.cluster.volume("drill").is_err());
        typed(west.cluster, "volume clone data drill --force").map(drop)
    })
}

#[test]
fn a_demotion_that_cannot_end_in_a_promotion_fences_nothing() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.round().and_then(|_| west.round())?;
        noisy(east.cluster, "x", MIB)?;
        east.copy("set s3/shop x").exits_with(6, &["data, wal", "--add"])?;
        ensure!(east.cluster.volume("x")?["replication"].is_null());
        east.ok("set s3/shop --add x")?;
        typed(east.cluster, "volume delete x --force")?;
        east.copy("demote s3/shop --force").exits_with(3, &["cairn copy set"])?;
        east.load(1)?.stop();
        east.copy("create s3/shop data wal x")
            .exits_with(4, &["--keep-existing"])?;
        east.copy("create s3/shop data wal x --keep-existing")
            .exits_with(3, &["'x'"])?;
        east.ok("set s3/shop --remove x")?;

        typed(west.cluster, "volume delete wal --force --keep-snapshots")?;
        west.round()?;
        east.copy("demote s3/shop")
            .exits_with(6, &["applies its rounds", "'wal'"])?;
        east.round()?;
        ensure!(west.round().is_err());
        east.copy("demote s3/shop")
            .exits_with(6, &["applies its rounds", "'wal'"])?;
        typed(west.cluster, "volume undelete wal")?;
        west.round()?;
        east.ok("demote s3/shop").map(drop)
    })
}

#[test]
fn a_repeated_command_finishes_what_it_names_and_nothing_else() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        typed(cluster, "backup create data --to vault")?;
        typed(cluster, "backup restore vault/data new --bin 7d --no-wait")?;
        cairn(cluster, "backup restore vault/data new --encrypted true").exits_with(4, &["encrypted 'true'"])?;
        let warned: String = cairn(cluster, "backup restore vault/data new --bin 7d --tenant shop")
            .ok()?
            .stderr;
        ensure!(warned.contains("does not get tenant 'shop'\n"), "{warned}");

        let snapshots = || typed(cluster, "snapshot list data").map(|listed| listed["snapshots"].clone());
        let of_backup: String = snapshots()?[0]["name"].as_str().unwrap_or_default().to_owned();
        cairn(cluster, &format!("volume revert data --to {of_backup} --preview new")).exits_with(4, &["'new'"])?;
        ensure!(snapshots()?[1].is_null());
        let preview: String = format!("volume revert data --to {of_backup} --preview");
        typed(cluster, &preview)?;
        cairn(cluster, &preview).exits_with(4, &["already exists"])?;
        let preview: String = format!("{preview} --keep-existing");
        typed(cluster, &preview)?;
        typed(cluster, "volume attach data-preview --client writer")?;
        cairn(cluster, &preview).exits_with(4, &["other content"])?;
        cairn(cluster, &format!("snapshot create new --name {of_backup}")).exits_with(2, &["reserved"])
    })
}

#[test]
fn an_undeleted_primary_with_a_lease_waits_for_its_worker_unless_it_has_left() -> Result<()> {
    with_sites(&alone(), |[east, _], _| {
        east.ok("set s3/shop --fence-after 1h")?;
        typed(east.cluster, "volume delete wal")?;
        typed(east.cluster, "volume undelete wal")?;
        ensure!(east.cluster.volume("wal")?["attached_to"] == "standby.cairn.storage");
        ensure!(east.cluster.run(&["status"])?.stdout.contains("CopyFenced"));
        east.round()?;
        east.load(1)?.stop();
        typed(east.cluster, "volume delete wal --force")?;
        east.ok("set s3/shop --remove wal")?;
        typed(east.cluster, "volume undelete wal")?;
        ensure!(east.cluster.volume("wal")?["replication"].is_null());
        east.load(1)?.stop();
        wait::until("it sleeps", TIMEOUT, || {
            typed(east.cluster, "volume sleep wal --to s3").map(drop)
        })
    })
}

#[test]
fn no_quota_keeps_a_standby_from_following_the_replica_count() -> Result<()> {
    with_sites(&ClusterOptions::default(), |[east, west], _| {
        typed(east.cluster, "volume create x --size 8MiB --replicas 1 --tenant shop")?;
        typed(west.cluster, "tenant set shop --capacity 8MiB")?;
        east.ok("set s3/shop x --remove data --remove wal")?;
        east.round().and_then(|_| west.round())?;
        typed(east.cluster, "volume replicas x --count 3")?;
        east.round().and_then(|_| west.round())?;
        wait::until_true("the standby has three replicas", TIMEOUT, || {
            Ok(west.cluster.volume("x")?["replicas"][2].is_object())
        })
    })
}

#[test]
fn a_primary_without_a_quorum_is_undeleted_with_its_lease() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        add_vault(cluster)?;
        for words in [
            "volume create v --size 1MiB --replicas 1 --near c",
            "copy create vault/shop v --fence-after 1h",
            "copy run vault/shop --once",
            "volume delete v",
        ] {
            typed(cluster, words)?;
        }
        cluster.engines[2].kill()?;
        typed(cluster, "volume undelete v")?;
        ensure!(cluster.volume("v")?["labels"]["cairn.storage/copy-lease"].is_string());
        Ok(())
    })
}

#[test]
fn a_standby_of_another_size_is_promoted_only_by_force() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.round().and_then(|_| west.round())?;
        cairn(west.cluster, "volume resize wal --size 16MiB").exits_with(1, &["is a standby"])?;
        typed(east.cluster, "volume delete wal --force --now")?;
        typed(east.cluster, "volume create wal --size 4MiB --replicas 1")?;
        east.ok("set s3/shop data wal")?;
        east.round().and_then(|_| west.round())?;
        let says: [&str; 2] = ["'wal' has 8 MiB, and its primary 4 MiB", "--force"];
        east.copy("demote s3/shop").exits_with(6, &says)?;
        east.ok("demote s3/shop --force")?;
        west.copy("promote s3/shop").exits_with(6, &says)?;
        ensure!(west.ok("promote s3/shop --force")?["role"] == "Primary");
        Ok(())
    })
}

#[test]
fn a_standby_gets_another_master_key_only_if_its_worker_names_it() -> Result<()> {
    let file = |cluster: &cairn_tests::Cluster| cairn_tests::keys::path(cluster.dir());
    let team: String = format!("team 1 {}\n", cairn_tests::keys::digits(9));
    let east: &cairn_tests::Cluster =
        &cairn_tests::keys::cluster(&alone(), |own| Ok(std::fs::write(file(own), &team)?))?;
    let west: &cairn_tests::Cluster = &cairn_tests::keys::cluster(&alone(), |_| Ok(()))?;
    share_vault(east, east)?;
    share_vault(east, west)?;
    typed(
        east,
        "volume create v --size 1MiB --replicas 1 --encrypted --key-name team",
    )?;
    typed(east, "copy create vault/shop v")?;
    typed(east, "copy run vault/shop --once")?;
    cairn(west, "copy run vault/shop --once").exits_with(6, &["team", "--key-name"])?;
    ensure!(west.volume("v").is_err());
    typed(west, "copy run vault/shop --once --key-name main")?;
    ensure!(west.volume("v")?["encryption"]["key_name"] == "main");
    Ok(())
}

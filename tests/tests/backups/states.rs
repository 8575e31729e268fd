//! What a volume admits while a copy or a sleep works on it, and what it remembers afterwards.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::{MIB, Running, Tool, wait};
use serde_json::Value;

use crate::sites::{TIMEOUT, with_sites};
use crate::user::{add_vault, await_volume, cairn, noisy, read, snapshots, typed};

/// A time in whose second nothing else happens.
fn quiet_moment() -> Result<String> {
    sleep(Duration::from_secs(1));
    let time: String = Tool::new("date").args(["-u", "+%FT%TZ"]).ok()?.stdout;
    sleep(Duration::from_secs(1));
    Ok(time.trim().to_owned())
}

#[test]
fn nothing_is_made_of_half_a_round() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let first: u64 = east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        let round: String = snapshots(west.cluster, "data")?.remove(0);
        typed(west.cluster, "snapshot create data --name between")?;
        let second: u64 = east.load(10)?.stop();
        east.round()?;
        let downloads: fn(&str) -> bool = |request| request.starts_with("GET /bucket/packs/");
        let halfway = west.gate.stop_at(west.copy("run s3/shop --once"), downloads, 0)?;
        drop(Running(halfway.context("it has downloaded nothing")?));
        west.gate.release(false);
        for words in [
            "snapshot create data --name half",
            "snapshot create data wal --name half",
            "volume clone data half",
        ] {
            // Each is retried until its timeout. On a slow machine that can end before the first answer.
            wait::until(words, TIMEOUT, || {
                let command: Tool = west.cluster.command("--timeout 2s");
                command
                    .args(words.split(' '))
                    .exits_with(5, &["in the middle of a round"])
            })?;
        }
        cairn(west.cluster, &format!("snapshot delete data@{round}")).exits_with(1, &["last complete round"])?;
        west.round()?;
        typed(west.cluster, "snapshot create data --name half")?;
        ensure!([west.last_in("data@between")?, west.last_in("data@half")?] == [first, second]);
        Ok(())
    })
}

#[test]
fn the_last_round_follows_its_volume_into_the_bin_and_back() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let written: u64 = east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        let round: String = snapshots(west.cluster, "data")?.remove(0);
        // The calls of the CSI driver, and of the previous release's command.
        typed(west.cluster, "volume delete data --force --keep-snapshots")?;
        typed(west.cluster, &format!("snapshot delete data@{round} --now"))?;
        typed(west.cluster, "volume undelete data")?;
        ensure!(snapshots(west.cluster, "data")? == [round]);
        west.copy("release data wal --yes").ok()?;
        ensure!(west.last()? == written);
        Ok(())
    })
}

#[test]
fn a_member_that_is_undeleted_under_another_name_has_left_its_copy() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        let data: Vec<u8> = read(east.cluster, "data")?;
        typed(west.cluster, "volume delete data --force")?;
        ensure!(typed(west.cluster, "volume undelete data --as wal").is_err());
        typed(west.cluster, "volume undelete data")?;
        ensure!(west.cluster.volume("data")?["replication"].is_object());

        // It has the snapshot of the same round as the volume whose name it takes.
        for words in [
            "delete data --force",
            "delete wal --force --now",
            "undelete data --as wal",
        ] {
            typed(west.cluster, &format!("volume {words}"))?;
        }
        east.round()?;
        let ran: Ran = west.copy("run s3/shop --once").run()?;
        ran.failed_with("not part of the copy")?;
        west.copy("release wal --yes").ok()?;
        ensure!(read(west.cluster, "wal")? == data);

        cairn(east.cluster, "backup target remove s3").exits_with(6, &["copy 'shop'", "--force"])?;
        east.round()?;
        typed(east.cluster, "backup target remove s3 --force")?;
        typed(east.cluster, "volume delete data --force")?;
        typed(east.cluster, "volume undelete data --as old")?;
        ensure!(east.cluster.volume("old")?["replication"].is_null());
        Ok(())
    })
}

#[test]
fn a_kept_round_outlives_its_copy_and_counts_for_the_quota() -> Result<()> {
    with_sites(&alone(), |[mut east, _], _| {
        let before: u64 = east.load(10)?.stop();
        east.round()?;
        let revert: String = format!("volume revert data --to {}", quiet_moment()?);
        east.load(10)?.stop();
        typed(east.cluster, "volume set data --tenant shop")?;
        typed(east.cluster, "tenant set shop --snapshots 1")?;
        // A revert would add two snapshots, so it must not add the first.
        for words in [format!("{revert} --dry-run"), revert.clone()] {
            let ran: Ran = cairn(east.cluster, &words).run()?;
            ran.failed_with("quota")?;
        }
        ensure!(snapshots(east.cluster, "data")?.len() == 1);
        let plan: Value = typed(east.cluster, &format!("{revert} --keep"))?;
        let kept: &str = plan["to"].as_str().context("no name")?;
        ensure!(snapshots(east.cluster, "data")?.len() == 2);
        ensure!(typed(east.cluster, "snapshot create data --name more").is_err());
        let exported: Ran = crate::copies::export(&mut east, &format!("data@{kept}"))?;
        ensure!(exported.code == Some(0), "{}", exported.text());
        east.round()?;
        let deleted: Ran = cairn(east.cluster, "volume delete wal --force").ok()?;
        ensure!(deleted.stderr.contains("no round is sent"), "{}", deleted.text());
        east.ok("delete s3/shop")?;
        ensure!(snapshots(east.cluster, "data")? == [kept] && east.last_in(&format!("data@{kept}"))? == before);
        Ok(())
    })
}

#[test]
fn recovery_points_do_not_cover_the_time_as_a_standby() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.load(10)?.stop();
        typed(east.cluster, "volume protect data --points on")?;
        wait::until_true("there is a point", TIMEOUT, || {
            Ok(typed(east.cluster, "volume points data")?["points"][0].is_object())
        })?;
        let before: String = quiet_moment()?;
        east.ok("demote s3/shop --force")?;
        west.ok("promote s3/shop")?;
        west.load(10)?.stop();
        typed(west.cluster, "snapshot create data --name here")?;
        let during: String = quiet_moment()?;
        west.ok("demote s3/shop --force")?;
        east.ok("promote s3/shop")?;
        let plan = |time: &str| cairn(east.cluster, &format!("volume revert data --to {time} --dry-run"));
        plan(&during).exits_with(3, &["a standby takes none"])?;
        east.round().and_then(|_| west.round())?;
        typed(west.cluster, &format!("volume revert data --to {during} --keep"))?;
        plan(&before).ok()?;
        plan(&quiet_moment()?).ok().map(drop)
    })
}

#[test]
fn no_overcommit_limit_stops_a_failover() -> Result<()> {
    let options = alone()
        .with_disks(256 * MIB)
        .with_settings("overcommit_percent = 500\n");
    with_sites(&options, |[east, west], _| {
        east.round().and_then(|_| west.round())?;
        west.cluster.create_volume("other", 700 * MIB)?;
        let more = cairn(west.cluster, "volume resize other --size 1392MiB").run()?;
        ensure!(more.text().contains("overcommit limit"));
        typed(east.cluster, "volume resize data --size 700MiB")?;
        east.cluster.create_volume("yours", MIB)?;
        east.ok("set s3/shop data wal yours")?;
        east.ok("demote s3/shop")?;
        west.ok("promote s3/shop").map(drop)
    })
}

#[test]
fn a_clone_that_has_slept_is_still_the_same_clone() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        add_vault(cluster)?;
        let data: Vec<u8> = noisy(cluster, "v", MIB)?;
        cluster.create_volume("other", MIB)?;
        typed(cluster, "volume clone v twin --wait")?;
        for words in ["volume sleep twin --to vault", "volume wake twin"].repeat(2) {
            wait::until(words, TIMEOUT, || typed(cluster, words))?;
        }
        typed(cluster, "volume clone v twin --wait --keep-existing")?;
        for words in ["volume clone other twin", "volume create twin --size 1MiB --replicas 1"] {
            cairn(cluster, words)
                .arg("--keep-existing")
                .exits_with(4, &["exists and differs"])?;
        }
        ensure!(read(cluster, "twin")? == data);
        Ok(())
    })
}

#[test]
fn the_time_asleep_does_not_count_towards_the_next_sleep() -> Result<()> {
    const IDLE: Duration = Duration::from_secs(15);
    with_fresh(&alone().with_settings("usage_interval_s = 1\n"), |cluster| {
        add_vault(cluster)?;
        typed(
            cluster,
            "volume create v --size 1MiB --replicas 1 --sleep-target vault --sleep-after 15s",
        )?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v"))?;
        sleep(IDLE * 4 / 3);
        let woken: Instant = Instant::now();
        typed(cluster, "volume wake v")?;
        let _worker = Running(cairn(cluster, "backup serve").start()?);
        await_volume(cluster, "v", |volume| volume["asleep"] == true)?;
        // Samples have whole seconds.
        ensure!(woken.elapsed() > IDLE * 4 / 5, "it was awake for {:?}", woken.elapsed());
        Ok(())
    })
}

//! A copy in another cluster: its cost and age, outages of the bucket, the standby's fence, and its end.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::alone;
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::s3::Server;
use cairn_tests::{Cluster, ClusterOptions, MIB, Running, Tool, wait};
use serde_json::Value;

use crate::sites::{Load, OUTAGE, Site, TIMEOUT, with_sites};
use crate::user::{files, json, listed, noisy, read};

fn now_s() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())
}

fn stored_bytes(server: &Server) -> u64 {
    files(&server.file("bucket"))
        .iter()
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len())
        .sum()
}

/// Waits for a round of a later instant, and returns the greatest age that the copy has had meanwhile.
fn await_round(standby: &Site<'_>) -> Result<u64> {
    let (begun, mut age_s): (u64, u64) = (now_s()?, 0);
    wait::until("a round arrives", TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(500));
        let metrics: String = std::fs::read_to_string(standby.cluster.dir().join("copy.prom"))?;
        let value: Option<&str> = metrics
            .lines()
            .find_map(|line| line.strip_prefix("cairn_copy_standby_timestamp_seconds{copy=\"shop\"} "));
        let instant: u64 = value.context("no metric")?.parse()?;
        age_s = age_s.max(now_s()?.saturating_sub(instant));
        ensure!(instant > begun, "the copy is of {instant}");
        Ok(age_s)
    })
}

/// `CAIRN_COPY_INTERVAL=1m` prints the ages at the default interval.
#[test]
fn workers_keep_up_through_a_slow_and_a_lost_bucket() -> Result<()> {
    with_sites(&ClusterOptions::default(), |sites, _| {
        let ([east, west], interval) = (
            &sites,
            std::env::var("CAIRN_COPY_INTERVAL").unwrap_or_else(|_| "2s".to_owned()),
        );
        east.ok(&format!("set s3/shop --interval {interval}"))?;
        let load: Load = east.load(100)?;
        let _workers: Vec<Running> = sites
            .iter()
            .map(|site| site.copy("run s3/shop --metrics-file copy.prom").start().map(Running))
            .collect::<Result<_>>()?;
        await_round(west)?;
        let usual_s: u64 = await_round(west)?;
        sites
            .iter()
            .for_each(|site| site.gate.rules().delay = Duration::from_millis(50));
        println!(
            "interval {interval}: the copy was at most {usual_s} s old, and {} s with 50 ms for each request",
            await_round(west)?
        );
        sites.iter().for_each(|site| site.gate.rules().delay = Duration::ZERO);
        for site in &sites {
            site.gate.rules().answer = Some(OUTAGE.to_owned());
            std::thread::sleep(Duration::from_secs(6));
            site.gate.rules().answer = None;
        }
        await_round(west)?;
        east.copy("demote s3/shop").exits_with(4, &["--force"])?;
        ensure!(!load.has_failed(), "the primary's client was disturbed");
        let acknowledged: u64 = load.stop();
        east.ok("demote s3/shop --force")?;
        west.ok("promote s3/shop")?;
        wait::until_true("all is there", TIMEOUT, || Ok(west.last()? == acknowledged))
    })
}

#[test]
fn a_failback_sends_the_difference_and_a_new_size() -> Result<()> {
    with_sites(&alone(), |[east, west], server| {
        let written: u64 = east.load(2000)?.stop() * 8192;
        east.round()?;
        let first: u64 = stored_bytes(server);
        east.load(50)?.stop();
        let mut reader: Client = Client::connect(&east.cluster.engines[0].nbd_unix(), "data,access=read")?;
        reader.read(0, 4096)?;
        west.copy("promote s3/shop")
            .exits_with(6, &["cairn copy demote", "--force"])?;
        west.copy("promote s3/shop --force")
            .exits_with(6, &["The copy is of", " old.", "--yes"])?;
        ensure!(west.cluster.volume("data").is_err(), "the refusal has applied a round");
        west.ok("promote s3/shop --force --yes")?;
        west.cluster.typed("volume resize data --size 16MiB")?;
        let (common, last, before): (u64, u64, u64) = (west.last()?, west.load(300)?.stop(), stored_bytes(server));
        west.ok("demote s3/shop --force")?;
        let back: f64 = (stored_bytes(server) - before) as f64 / ((last - common) * 8192) as f64;
        println!(
            "bytes stored for each byte written: {:.3} in the first round, {back:.3} in the failback",
            first as f64 / written as f64
        );
        east.ok("promote s3/shop")?;
        ensure!(reader.read(0, 4096).is_err(), "a reader goes on in another history");
        ensure!(back < 1.1 && east.last()? == last && read(east.cluster, "data")?.len() as u64 == 16 * MIB);
        Ok(())
    })
}

#[test]
fn with_fence_after_the_engines_stop_a_primary_whose_worker_is_dead() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.copy("set s3/shop --fence-after 5s")
            .exits_with(2, &["5s", "30s"])?;
        let load: Load = east.load(10)?;
        east.round()?;
        east.ok("set s3/shop --fence-after 30s")?;
        let promoted = west.copy("promote s3/shop --force --yes").ok()?;
        ensure!(promoted.stderr.contains("Waiting 50s"), "{}", promoted.text());
        println!(
            "the former primary was fenced before the promotion ended: {}",
            load.has_failed()
        );
        wait::until_true("its client is fenced", TIMEOUT, || Ok(load.has_failed()))?;
        ensure!(east.cluster.run(&["status"])?.stdout.contains(" fenced: "));
        // Without the bucket, it can go on with all its writes.
        east.ok("release data wal --yes")?;
        ensure!(east.last()? >= load.stop());
        west.round()
            .map(|_| east.copy("run s3/shop --once"))?
            .exits_with(6, &["not part of the copy"])
    })
}

#[test]
fn a_former_primary_with_a_lease_is_a_healthy_standby_and_can_fail_back() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let last: u64 = east.load(10)?.stop();
        east.round()?;
        east.ok("set s3/shop --fence-after 1h")?;
        for (from, to) in [(&east, &west), (&west, &east)] {
            from.ok("demote s3/shop --force")?;
            to.ok("promote s3/shop")?;
            from.round()?;
            let status: String = from.cluster.run(&["status"])?.stdout;
            ensure!(!status.contains(" fenced: ") && to.last()? == last, "{status}");
        }
        Ok(())
    })
}

#[test]
fn nobody_uses_a_standby_until_it_is_released() -> Result<()> {
    with_sites(&alone(), |[east, west], server| {
        let complete: u64 = east.load(300)?.stop();
        east.round()?;
        let foreign: Vec<u8> = noisy(west.cluster, "wal", MIB)?;
        let says: [&str; 3] = ["'wal'", "not part of the copy", "created 'data'"];
        west.copy("run s3/shop --once").exits_with(7, &says)?;
        west.copy("run s3/shop --once").exits_with(6, &says[..2])?;
        ensure!(read(west.cluster, "wal")? == foreign);
        west.cluster.typed("volume delete wal --force --now")?;
        west.round()?;
        east.copy("create s3/other data").exits_with(4, &["part of a copy"])?;
        west.copy("demote s3/shop").exits_with(4, &["not the primary"])?;
        west.copy("promot s3/shop").exits_with(2, &["promot"])?;
        east.load(300)?.stop();
        east.round()?;
        let halfway = west.gate.stop_at(
            west.copy("run s3/shop --once"),
            |request| request.starts_with("GET /bucket/packs/"),
            1,
        )?;
        drop(Running(halfway.context("it has downloaded only one pack")?));
        west.gate.release(false);
        west.cluster.restart_all()?;
        let mut client: Client = Client::connect(&west.cluster.engines[0].nbd_unix(), "data")?;
        ensure!(client.read(0, 4096).is_err() && client.write(0, &[1; 4096]).is_err());
        drop(client);
        for words in ["volume detach data --force", "volume attach data --client a --force"] {
            west.cluster.command(words).exits_with(1, &["its copy"])?;
        }
        west.cluster
            .command("volume delete data")
            .exits_with(6, &["its copy"])?;
        west.cluster
            .command("volume detach data")
            .exits_with(6, &["cairn copy promote"])?;
        east.ok("delete s3/shop")?;
        json(east.cluster, "collect s3")?;
        let snapshots: Value = east.cluster.typed("snapshot list")?;
        ensure!(
            listed(east.cluster, "s3")?.is_empty() && stored_bytes(server) < MIB && snapshots["snapshots"][0].is_null()
        );
        west.ok("release data wal --yes")?;
        ensure!(west.last()? == complete);
        west.load(1)?.stop();
        Ok(())
    })
}

#[test]
fn an_undeleted_standby_has_its_last_round() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let complete: u64 = east.load(10)?.stop();
        east.round()?;
        west.round()?;
        west.cluster.typed("volume delete wal --force")?;
        west.cluster.typed("volume undelete wal")?;
        west.ok("release data wal --yes")?;
        ensure!(west.last()? == complete);
        Ok(())
    })
}

/// Exports a volume from its disk to the file `image`, while its engine is down.
pub(crate) fn export(standby: &mut Site<'_>, words: &str) -> Result<Ran> {
    standby.cluster.engines[0].kill()?;
    let (disk, image) = (
        &standby.cluster.engines[0].config.disks[0],
        standby.cluster.dir().join("image"),
    );
    let export: Tool = standby.cluster.command("disk export").arg(disk).arg(words);
    if image.exists() {
        std::fs::remove_file(&image)?;
    }
    let ran: Ran = export.arg(&image).run()?;
    standby.cluster.start_ready().map(|()| ran)
}

#[test]
fn a_fenced_primary_is_exported_from_its_disk_with_the_writes_after_its_last_round() -> Result<()> {
    with_sites(&alone(), |[mut east, west], _| {
        east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        east.load(10)?.stop();
        let unsent: Vec<u8> = read(east.cluster, "data")?;
        west.ok("promote s3/shop --force --yes")?;
        // This command fences a former primary, then fails at the bucket, and leaves its content alone.
        east.gate.rules().refuses_writes = true;
        let failed: Ran = east.copy("delete s3/shop --force").run()?;
        ensure!(
            matches!(failed.code, Some(5 | 7)) && failed.stderr.contains("fenced 'data'"),
            "{}",
            failed.text()
        );
        ensure!(east.cluster.volume("data")?["attached_to"] == "standby.cairn.storage");
        let ran: Ran = export(&mut east, "data")?;
        ensure!(
            ran.code == Some(0) && ran.text().contains("fenced primary"),
            "{}",
            ran.text()
        );
        ensure!(std::fs::read(east.cluster.dir().join("image"))? == unsent);
        Ok(())
    })
}

/// Fills the standby's disk, and sends a round that does not fit there.
fn send_too_much(primary: &Site<'_>, standby: &Cluster) -> Result<()> {
    noisy(standby, "spare", 4 * MIB)?;
    ensure!(noisy(standby, "ballast", 256 * MIB).is_err(), "the disk is not full");
    standby.json(&["volume", "delete", "spare", "--now", "--force"])?;
    primary.load(2000)?.stop();
    primary.round().map(drop)
}

#[test]
fn a_standby_is_exported_from_its_disk_only_as_a_complete_round() -> Result<()> {
    with_sites(&alone().with_disks(256 * MIB), |[east, mut west], _| {
        east.load(10)?.stop();
        east.round().and_then(|_| west.round())?;
        let idle: Ran = export(&mut west, "data")?;
        ensure!(idle.code == Some(0), "{}", idle.text());
        send_too_much(&east, west.cluster)?;
        ensure!(west.round().is_err(), "the round has found space");
        let half: Ran = export(&mut west, "data")?;
        let (_, advice): (&str, &str) = half.stderr.split_once("add @").with_context(|| half.text())?;
        ensure!(
            half.code != Some(0) && advice.contains("last complete round"),
            "{}",
            half.text()
        );
        let whole: Ran = export(
            &mut west,
            &format!("data@{}", advice.split(' ').next().unwrap_or_default()),
        )?;
        ensure!(whole.code == Some(0), "{}", whole.text());
        Ok(())
    })
}

#[test]
fn a_standby_that_fills_up_is_promoted_to_the_round_before() -> Result<()> {
    with_sites(&alone().with_disks(256 * MIB), |[east, west], _| {
        let complete: u64 = east.load(2000)?.stop();
        east.round().and_then(|_| west.round())?;
        send_too_much(&east, west.cluster)?;
        let promoted = west.copy("promote s3/shop --force --yes").ok()?;
        ensure!(
            promoted.stderr.contains("No space") && west.last()? == complete,
            "{}",
            promoted.text()
        );
        Ok(())
    })
}

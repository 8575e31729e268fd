//! Each alert on engines fires when its fault is made, and `cairn status` names the same problem. How long each waits first is tried with the
//! chart's rules.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::nbd::{Client, Command};
use cairn_tests::prometheus::Prometheus;
use cairn_tests::small::SmallFilesystem;
use cairn_tests::{Binaries, Cluster, ClusterOptions, forge, keys, wait};

use crate::scene::{TIMEOUT, create_claimed, named_file, problems};
use crate::vault::Vault;

/// The first takes more data than these disks hold: `nbd_clients` checks its metric. The operator's unit tests check `EvacuationTooSlow`,
/// and `cargo xtask kube test` makes the others.
const NOT_MADE: [&str; 9] = [
    "MapMemoryLow",
    "CsiDriverDown",
    "CsiCreationSlow",
    "CsiAttachFailing",
    "VolumesAtRisk",
    "EvacuationTooSlow",
    "GuardNotRunning",
    "NodesExpire",
    "SnapshotsOverdue",
];
/// [`a_witness_that_fills_raises_alerts_and_does_what_its_setting_says`] makes these.
const OF_WITNESSES: [&str; 3] = ["WitnessFilling", "WitnessFull", "OneCopy"];
/// [`replicas_that_differ_raise_an_alert`] makes this.
const OF_DIFFERENCES: &str = "ReplicasDiffer";
/// Engines tell of these after minutes and after hours.
const NOT_IN_STATUS: [&str; 4] = [
    "AvailabilityBudgetBurn",
    "LatencyBudgetBurn",
    "WritesSlow",
    "DiskFullSoon",
];
/// The engine whose disk is too small.
const SMALL: usize = 2;
/// More than that holds.
const FILLED_MIB: u64 = 260;

struct Trial {
    cluster: Cluster,
    prometheus: Prometheus,
    fired: BTreeSet<String>,
}

impl Trial {
    /// Makes the fault again and again, until these fire that have not before.
    fn fires(&mut self, ids: &[&str], mut fault: impl FnMut(&mut Cluster) -> Result<()>) -> Result<()> {
        for id in ids {
            wait::until(&format!("{id} fires"), TIMEOUT, || {
                fault(&mut self.cluster)?;
                sleep(Duration::from_millis(300));
                let (firing, told) = (self.prometheus.alerts("firing", "5s")?, problems(&self.cluster)?);
                ensure!(
                    firing.contains(*id) && (told.contains(*id) || NOT_IN_STATUS.contains(id)),
                    "alerts: {firing:?}, status: {told:?}"
                );
                Ok(())
            })?;
            self.fired.insert((*id).to_owned());
        }
        Ok(())
    }

    fn has_never_fired(&self, ids: &[&str]) -> Result<()> {
        let fired: BTreeSet<String> = self.prometheus.alerts("firing", "1h")?;
        ensure!(
            ids.iter().all(|id| !fired.contains(*id)),
            "{fired:?} have fired before their faults"
        );
        Ok(())
    }

    fn quota(&mut self) -> Result<()> {
        self.cluster.typed("volume set v --tenant shop")?;
        self.has_never_fired(&["QuotaNearlyUsed"])?;
        self.fires(&["QuotaNearlyUsed"], |cluster| {
            cluster.typed("tenant set shop --volumes 1").map(drop)
        })
    }

    /// A write, while both followers stand still for less than an election takes.
    fn slow_writes(&mut self) -> Result<()> {
        self.fires(&["WritesSlow", "LatencyBudgetBurn"], |cluster| {
            let leader: usize = cluster.leader("v")?;
            let mut client = Client::connect(&cluster.engines[leader].nbd_tcp(), "v")?;
            client.write(0, &[1; 4096])?;
            let others = || cluster.engines.iter().enumerate().filter(|(index, _)| *index != leader);
            others().try_for_each(|(_, engine)| engine.pause())?;
            let sent: Result<u64> = client.send(Command::Write, 0, 0, 4096, &[2; 4096]);
            sleep(Duration::from_millis(600));
            others().try_for_each(|(_, engine)| engine.resume())?;
            sent.and_then(|_| client.receive()).and_then(|_| client.disconnect())
        })
    }

    /// The only copy of a block rots.
    fn rot(&mut self) -> Result<()> {
        self.cluster
            .ok("volume create alone --size 1MiB --replicas 1 --near a")?;
        let block: Vec<u8> = b"the only copy 16".repeat(256);
        let mut client = Client::connect(&self.cluster.engines[0].nbd_tcp(), "alone")?;
        client.write(0, &block)?;
        let disk = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&self.cluster.engines[0].config.disks[0])?;
        let mut bytes: Vec<u8> = vec![0; 96 << 20];
        disk.read_exact_at(&mut bytes, 0)?;
        let place: usize = bytes
            .chunks(4096)
            .position(|there| there == block)
            .context("the block is not on the disk")?;
        disk.write_all_at(b"rot", place as u64 * 4096)
            .and_then(|()| disk.sync_all())?;
        ensure!(client.read(0, 4096).is_err(), "a rotten block was read");
        self.fires(&["BlocksDamaged", "BlocksLost"], |_| Ok(()))
    }

    /// The small disk is filled, and then falls behind by more than it could take.
    fn fill(&mut self) -> Result<()> {
        self.cluster.typed("volume protect v --points on")?;
        let mut client = Client::connect(&self.cluster.engines[0].nbd_tcp(), "v")?;
        let mut write = |mib: u64| client.write(mib << 20, &vec![3; 1 << 20]);
        let taken: u64 = (0..FILLED_MIB).find(|mib| write(*mib).is_err()).unwrap_or(FILLED_MIB);
        self.fires(&["DiskFullSoon", "DiskNearlyFull", "RecoveryPointsLost"], |_| Ok(()))?;
        self.cluster.typed("volume protect v --points off")?;
        self.cluster.engines[SMALL].kill()?;
        self.fires(&["EngineSilent", "VolumesDegraded"], |_| Ok(()))?;
        (taken..FILLED_MIB).try_for_each(|mib| wait::until("a majority has room", TIMEOUT, || write(mib)))?;
        self.cluster.start_engines()?;
        self.fires(&["NoRoomForReplica"], |_| Ok(()))
    }

    fn await_tokens(&self) -> Result<()> {
        wait::until("all engines know their token", TIMEOUT, || {
            let tokens: usize = self.prometheus.query("cairn_key_token_lifetime_seconds")?.len();
            ensure!(tokens == 3, "{tokens} engines know their short token");
            Ok(())
        })
    }

    fn make_all(&mut self, data_dir: &SmallFilesystem, vault: &Vault) -> Result<()> {
        create_claimed(&self.cluster, "v", "shop/data", 400 << 20)?;
        // One slow commit among the first few keeps an alert firing for two minutes, and a burn rate for longer.
        wait::until_true("all is well", 3 * TIMEOUT, || {
            Ok(self
                .prometheus
                .alerts("firing", "2s")?
                .iter()
                .all(|id| id.ends_with("BudgetBurn"))
                && problems(&self.cluster)?.is_empty())
        })?;
        self.slow_writes()?;
        self.has_never_fired(&[
            "BlocksDamaged",
            "BlocksLost",
            "KeysOutOfReach",
            "CertificateEnds",
            "DiskNearlyFull",
            "CatalogueUnwritten",
            "KeyTokenEnds",
        ])?;
        self.quota()?;
        self.cluster.typed("cluster rebuilds --pause")?;
        self.fires(&["RebuildsPaused"], |_| Ok(()))?;
        self.cluster.typed("cluster rebuilds --resume")?;
        self.await_tokens()?;
        vault.renew_no_more();
        let issue = self
            .cluster
            .command("authority issue engine/a --days 3 --authority tls/authority --to tls/a");
        issue.dir(self.cluster.dir()).ok()?;
        self.rot()?;
        fs::remove_file(keys::path(self.cluster.dir()))?;
        self.fires(&["KeysOutOfReach"], |cluster| {
            cluster
                .run(&["volume", "create", "e", "--size", "1MiB", "--encrypted"])
                .map(drop)
        })?;
        data_dir.fill()?;
        let mut number: u32 = 0;
        self.fires(&["CatalogueUnwritten"], |cluster| {
            (0..10).try_for_each(|_| {
                number += 1;
                cluster
                    .json(&["snapshot", "create", "alone", "--name", &format!("s{number}")])
                    .map(drop)
            })
        })?;
        data_dir.free_space()?;
        self.fill()?;
        self.fires(&["CertificateEnds", "KeyTokenEnds"], |_| Ok(()))?;

        let disk: PathBuf = self.cluster.engines[0].config.disks[0].clone();
        self.has_never_fired(&["DiskFailing"])?;
        fs::rename(&disk, disk.with_extension("moved"))?;
        self.fires(&["DiskFailing"], |_| Ok(()))?;
        fs::rename(disk.with_extension("moved"), &disk)?;
        self.lose_quorum()
    }

    /// A replica is offline, and more is written than the small disk's witness can hold.
    fn fill_witness(&mut self) -> Result<()> {
        self.cluster.ok("volume create w --size 400MiB --replicas 2")?;
        let mut client: Client = Client::connect(&self.cluster.engines[0].nbd_tcp(), "w")?;
        client.write(0, &[1; 4096])?;
        self.has_never_fired(&OF_WITNESSES)?;
        self.cluster.engines[1].kill()?;
        let data: Vec<u8> = vec![3; 1 << 20];
        let mut next: u64 = 0;
        let mut waits: bool = false;
        // Writes a few MiB, one after the other, without waiting for one that does not return.
        let mut write = |_: &mut Cluster| {
            for _ in 0..8 {
                if !waits && next < FILLED_MIB {
                    client.send(Command::Write, 0, next << 20, 1 << 20, &data)?;
                    (next, waits) = (next + 1, true);
                }
                if let Some(reply) = client.receive_within(Duration::from_millis(200))? {
                    assert_eq!(reply.error, 0, "a write failed");
                    waits = false;
                }
            }
            Ok((next, waits))
        };
        self.fires(&["WitnessFilling", "WitnessFull"], |cluster| write(cluster).map(drop))?;
        self.has_never_fired(&["OneCopy"])?;
        self.cluster.typed("volume set w --witness-full alone")?;
        self.fires(&["OneCopy"], |cluster| write(cluster).map(drop))?;
        wait::until_true("all is written", TIMEOUT, || {
            Ok(write(&mut self.cluster)? == (FILLED_MIB, false))
        })?;
        self.cluster.start_engines()?;
        wait::until("it has two copies again", TIMEOUT, || {
            let told: BTreeSet<String> = problems(&self.cluster)?;
            let is_over: bool = OF_WITNESSES.iter().all(|id| !told.contains(*id));
            ensure!(is_over && self.cluster.volume("w")?["health"] == "healthy", "{told:?}");
            Ok(())
        })?;
        self.cluster.engines[0].kill()?;
        let mut client: Client = Client::connect(&self.cluster.engines[1].nbd_tcp(), "w")?;
        for mib in [0, FILLED_MIB / 2, FILLED_MIB - 1] {
            ensure!(client.read(mib << 20, 1 << 20)? == data, "MiB {mib} differs");
        }
        Ok(())
    }

    fn lose_quorum(&mut self) -> Result<()> {
        self.cluster.engines[SMALL].kill()?;
        self.cluster.engines[1].kill()?;
        self.fires(&["VolumesUnavailable", "NoMajority", "AvailabilityBudgetBurn"], |_| {
            Ok(())
        })?;
        wait::until("an alert names the claim", TIMEOUT, || {
            let named: &str = r#"ALERTS{alertname="CairnVolumesUnavailable", claim="shop/data"}"#;
            ensure!(self.prometheus.query(named)?.len() == 1, "none does");
            Ok(())
        })?;
        let missing: PathBuf = self.cluster.dir().join("unplugged.img");
        self.cluster.engines[1].config.disks.push(missing);
        self.cluster.start_engines()?;
        self.fires(&["DiskFailed"], |_| Ok(()))
    }
}

#[test]
fn each_alert_fires_for_its_fault() -> Result<()> {
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &ClusterOptions::default().certified())?;
    let data_dir = SmallFilesystem::mount(&cluster.engines[0].config.data_dir)?;
    keys::write(cluster.dir(), 1)?;
    let vault = Vault::serve(cluster.dir())?;
    for index in 0..3 {
        cluster.engines[index].config.vault = Some(vault.settings());
        cluster.engines[index].config.master_keys = Some(keys::path(cluster.dir()));
        cluster.format(index, if index == SMALL { 256 << 20 } else { 768 << 20 })?;
    }
    cluster.found_formatted()?;
    let mut trial = Trial {
        prometheus: Prometheus::start(&named_file("CAIRN_PROMETHEUS")?, &cluster, true)?,
        cluster,
        fired: BTreeSet::new(),
    };
    trial
        .make_all(&data_dir, &vault)
        .with_context(|| trial.cluster.story())?;
    let rules = trial.cluster.typed("alerts")?;
    let names = rules["groups"][0]["rules"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|rule| rule["alert"].as_str()?.strip_prefix("Cairn"));
    let left: Vec<&str> = names
        .filter(|id| !trial.fired.contains(*id) && !OF_WITNESSES.contains(id) && *id != OF_DIFFERENCES)
        .collect();
    println!(
        "{} alerts fired for their faults; not made: {left:?}",
        trial.fired.len()
    );
    ensure!(left == NOT_MADE, "no fault is made for {left:?}");
    Ok(())
}

#[test]
fn a_witness_that_fills_raises_alerts_and_does_what_its_setting_says() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        pools: vec!["default", "default", "witness"],
        ..ClusterOptions::default()
    };
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    for index in 0..3 {
        cluster.format(index, if index == SMALL { 256 << 20 } else { 768 << 20 })?;
    }
    cluster.found_formatted()?;
    let mut trial: Trial = Trial {
        prometheus: Prometheus::start(&named_file("CAIRN_PROMETHEUS")?, &cluster, true)?,
        cluster,
        fired: BTreeSet::new(),
    };
    trial.fill_witness().with_context(|| trial.cluster.story())
}

#[test]
fn replicas_that_differ_raise_an_alert() -> Result<()> {
    let options = ClusterOptions::default().with_disks(128 << 20);
    let mut cluster: Cluster = Cluster::start(&Binaries::for_tests()?, &options)?;
    create_claimed(&cluster, "v", "shop/data", 8 << 20)?;
    forge::replica(&mut cluster, "v", 2)?;
    let mut trial: Trial = Trial {
        prometheus: Prometheus::start(&named_file("CAIRN_PROMETHEUS")?, &cluster, true)?,
        cluster,
        fired: BTreeSet::new(),
    };
    let verify = |cluster: &mut Cluster| cluster.run(&["volume", "verify", "v"]).map(drop);
    trial
        .fires(&[OF_DIFFERENCES], verify)
        .with_context(|| trial.cluster.story())
}

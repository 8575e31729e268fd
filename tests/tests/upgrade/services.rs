//! What outlives the engines that began it: a relayed connection, a named attachment, an iSCSI export and a sleeping volume.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_history::bulk;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Outcome, Plan};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Engine, Tool, verify, wait};
use serde_json::Value;

use crate::fleet::Release::{New, Old};
use crate::fleet::{self, TIMEOUT, cairn, json, with_cluster};

const INITIATOR: &str = "iqn.2026-12.test:host";
const SECRET: &str = "a-secret-of-the-test";
const DATA_BYTES: u32 = 256 << 10;
const PLAN: Plan = Plan {
    depth: 4,
    blocks_max: 16,
    read_percent: 30,
    pause: Duration::from_millis(15),
};

#[test]
fn a_relayed_client_an_iscsi_export_and_a_sleeping_volume_survive_an_upgrade() -> Result<()> {
    with_cluster(Old, |cluster| {
        for volume in ["db", "sql_lun", "sleeper"] {
            cluster.create_volume(volume, 4 << 20)?;
        }
        fs::write(
            cluster.dir().join("chap.toml"),
            format!("user = 'host'\nsecret = '{SECRET}'\n"),
        )?;
        cairn(
            cluster,
            "volume export sql_lun --iscsi --multipath --chap-file chap.toml",
        )?;
        let target: Value = cluster.volume("sql_lun")?["iscsi_target"].take();
        let target: &str = target.as_str().context("no target")?;
        let identifiers: String = log_in(&cluster.engines[1], target)?;
        put_to_sleep(cluster)?;

        upgrade_under_a_relayed_client(cluster)?;

        cluster.use_binaries(&New.binaries()?);
        log_in(&cluster.engines[1], target)?;
        let export: &str = "volume export sql_lun --iscsi --multipath --chap-file chap.toml";
        cairn(cluster, export)?;
        log_in(&cluster.engines[1], target)?;
        // Only with a list of initiators does a new export have the volume's name in its target's.
        cairn(cluster, "volume unexport sql_lun")?;
        cairn(cluster, &format!("{export} --initiator {INITIATOR}"))?;
        ensure!(
            log_in(&cluster.engines[1], target)? == identifiers,
            "the disk has changed"
        );
        cairn(cluster, "volume wake sleeper")?;
        let mut client: Client = Client::connect(&cluster.engines[1].nbd_tcp(), "sleeper")?;
        ensure!(
            client.read(0, DATA_BYTES)? == bulk::noise(1, DATA_BYTES as usize),
            "it woke with other data"
        );
        client.disconnect()
    })
}

fn put_to_sleep(cluster: &Cluster) -> Result<()> {
    cluster.engines[0].write_once("sleeper", 0, &bulk::noise(1, DATA_BYTES as usize))?;
    fleet::await_detached(cluster, "sleeper")?;
    cairn(
        cluster,
        "backup target add vault dir vault --recovery-key-file vault.key",
    )?;
    cairn(cluster, "volume sleep sleeper --to vault").map(drop)
}

/// The client's engine is upgraded, rolled back and upgraded again. Each relay is of the release that stops.
fn upgrade_under_a_relayed_client(cluster: &mut Cluster) -> Result<()> {
    let attached: Value = json(cluster, "volume attach db --client host")?;
    let export: &str = attached["export"].as_str().context("no export")?;
    let load: Load = Load::start(&cluster.engines[0].nbd_unix(), export, Ledger::new(1, 0, 1024), PLAN)?;
    for release in [New, Old, New] {
        let mut relay: Engine = cluster.engines[0].start_relay()?;
        fleet::install(cluster, 0, release, || load.goes_on(20, TIMEOUT))?;
        relay.await_log("has a connection back", TIMEOUT)?;
        ensure!(relay.terminate(TIMEOUT)?.0.success(), "{}", relay.log());
    }
    for engine in [1, 2] {
        fleet::install(cluster, engine, New, || load.goes_on(20, TIMEOUT))?;
    }
    let mut outcome: Outcome = load.stop_clean()?;
    verify::intact(&cluster.engines[1].nbd_tcp(), "db", &mut outcome.ledger)
}

/// The target must accept its secret, and refuse a login without one.
/// Returns the page that identifies the disk.
fn log_in(engine: &Engine, target: &str) -> Result<String> {
    let (port, host): (u16, &str) = engine.config.iscsi.context("no portal")?;
    let inquire = |login: &str| {
        Tool::new("iscsi-inq")
            .args(["-i", INITIATOR])
            .arg(format!("iscsi://{login}{host}:{port}/{target}/0"))
    };
    let page: String = wait::until("the target accepts its secret", TIMEOUT, || {
        Ok(inquire(&format!("host%{SECRET}@"))
            .args(["-e", "1", "-c", "131"])
            .ok()?
            .stdout)
    })?;
    ensure!(inquire("").run()?.code != Some(0), "the target no longer asks for CHAP");
    Ok(page)
}

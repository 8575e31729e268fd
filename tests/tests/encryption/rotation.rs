//! Keys are rewrapped while the volume is written, with engines killed; the key service goes away and comes back.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Plan};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, keys, verify, wait};
use serde_json::Value;

const VOLUME: &str = "v";
const BLOCKS: u64 = 8 << 10;
/// The engine that the load goes through, which is never killed.
const GATEWAY: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(60);

fn plan() -> Plan {
    Plan {
        depth: 4,
        blocks_max: 4,
        read_percent: 30,
        pause: Duration::from_millis(1),
    }
}

fn progresses(load: &Load) -> Result<()> {
    load.goes_on(200, TIMEOUT)
}

/// The master key's versions that volumes are under, with how many.
fn versions(cluster: &Cluster) -> Result<Vec<(u64, u64)>> {
    let status = cluster.typed("key status")?;
    let keys = status["keys"].as_array().cloned().unwrap_or_default();
    let number = |key: &Value, field: &str| key[field].as_u64().unwrap_or_default();
    Ok(keys
        .iter()
        .map(|key| (number(key, "version"), number(key, "volumes")))
        .collect())
}

/// Rewraps until it is done: whoever asks while an engine is away asks again.
fn rewrap_all(cluster: &Cluster) -> Result<()> {
    wait::until("all keys are rewrapped", TIMEOUT, || {
        cluster.command("volume rewrap --all --timeout 5s").ok().map(drop)
    })
}

#[test]
fn keys_are_rewrapped_under_load_and_while_engines_die() -> Result<()> {
    let options = ClusterOptions {
        disk_bytes: 1 << 30,
        keep_leadership: vec![GATEWAY],
        ..ClusterOptions::default()
    };
    let mut cluster = keys::cluster(&options, |_| Ok(()))?;
    for name in [VOLUME, "w"] {
        keys::create_encrypted(&cluster, name, BLOCKS * 4096)?;
    }
    ensure!(versions(&cluster)? == [(1, 2)], "{:?}", versions(&cluster)?);
    let nbd = cluster.engines[GATEWAY].nbd_tcp();
    let load = Load::start(&nbd, VOLUME, Ledger::new(1, 0, BLOCKS), plan())?;
    progresses(&load)?;
    keys::write(cluster.dir(), 2)?;
    rewrap_all(&cluster)?;
    ensure!(versions(&cluster)? == [(2, 2)], "{:?}", versions(&cluster)?);
    progresses(&load)?;

    // The next version, with each of the other engines killed in the middle of it.
    for (killed, version) in [(0, 3), (1, 4)] {
        keys::write(cluster.dir(), version)?;
        cluster.engines[killed].kill()?;
        rewrap_all(&cluster)?;
        cluster.engines[killed].start_ready(TIMEOUT)?;
        let expected = [(u64::from(version), 2)];
        ensure!(versions(&cluster)? == expected, "{:?}", versions(&cluster)?);
        progresses(&load)?;
    }

    // Without the key service what is open goes on, and nothing else is opened.
    let file = keys::path(cluster.dir());
    fs::rename(&file, file.with_extension("away"))?;
    progresses(&load)?;
    let refused = Client::connect(&cluster.engines[0].nbd_tcp(), "w").err();
    let refused = refused.map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(
        refused.contains("key service (file") && refused.contains("master-keys"),
        "'{refused}'"
    );
    let ran = cluster.run(&["volume", "create", "x", "--size", "1MiB", "--encrypted"])?;
    ran.refused_with("key service (file")?;
    fs::rename(file.with_extension("away"), &file)?;

    let mut ledger = load.stop_clean()?.ledger;
    // Only the last version is left: every key was rewrapped, and every engine reads what was written.
    fs::write(&file, format!("main 4 {}\n", keys::digits(4)))?;
    for engine in [0, 1, GATEWAY] {
        let read = wait::until("the volume is given over", TIMEOUT, || {
            verify::region(&cluster.engines[engine].nbd_tcp(), VOLUME, &mut ledger)
        })?;
        verify::expect_clean(&read.mismatches)?;
        ensure!(read.blocks > 0, "nothing was read");
    }
    cluster.ok("volume delete w --now")?;
    ensure!(versions(&cluster)? == [(4, 1)], "{:?}", versions(&cluster)?);
    Ok(())
}

/// The old key is destroyed as the manual says, and what was to outlive its volume is read all the same.
#[test]
fn snapshots_of_deleted_volumes_are_rewrapped_with_all_others() -> Result<()> {
    let mut cluster = keys::cluster(&ClusterOptions::default(), |_| Ok(()))?;
    keys::create_encrypted(&cluster, "gone", 16 << 20)?;
    cluster.engines[0].write_once("gone", 0, &[5; 4096])?;
    cluster.typed("snapshot create gone --name last")?;
    cluster.ok("volume delete gone --keep-snapshots --now")?;
    keys::write(cluster.dir(), 2)?;
    rewrap_all(&cluster)?;
    ensure!(versions(&cluster)? == [(2, 1)], "{:?}", versions(&cluster)?);
    fs::write(keys::path(cluster.dir()), format!("main 2 {}\n", keys::digits(2)))?;
    cluster.restart_all()?;
    let mut reader = Client::connect(&cluster.engines[1].nbd_tcp(), "gone@last")?;
    ensure!(reader.read(0, 4096)? == [5; 4096], "the snapshot shows another content");
    // Clones need no key of what they were made of: nothing is left under it when nobody can open that any more.
    cluster.typed("volume clone gone@last found")?;
    cluster.typed("snapshot delete gone last --now")?;
    keys::write(cluster.dir(), 3)?;
    rewrap_all(&cluster)?;
    ensure!(versions(&cluster)? == [(3, 1)], "{:?}", versions(&cluster)?);
    Ok(())
}

#[test]
fn a_node_is_not_drained_while_it_could_not_open_its_volume_again() -> Result<()> {
    let cluster: Cluster = keys::cluster(&ClusterOptions::default(), |_| Ok(()))?;
    keys::create_encrypted(&cluster, VOLUME, 1 << 20)?;
    // At most one of the two leads the meta group.
    let open = |engine: usize| Client::connect(&cluster.engines[engine].nbd_unix(), "v,access=read");
    let _clients: [Client; 2] = [open(0)?, open(1)?];
    fs::remove_file(keys::path(cluster.dir()))?;
    for node in ["a", "b"] {
        wait::until("the drain names the volume", TIMEOUT, || {
            let said: String = cluster.run(&["node", "drain", node, "--no-wait"])?.text();
            cluster.json(&["node", "return", node])?;
            ensure!(said.contains("could not open volume 'v' again"), "{said}");
            Ok(())
        })?;
    }
    cluster.ok("node drain c")?;
    cluster.typed("node return c")?;
    keys::write(cluster.dir(), 1)?;
    cluster.ok("node drain a").map(drop)
}

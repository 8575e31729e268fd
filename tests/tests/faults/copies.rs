//! Cloned machines and disks: each is refused with an error that names it, and no data is lost.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{ClusterOptions, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Engine, MIB, ports, wait};

use crate::life::{cairn, until_said};

const TIMEOUT: Duration = Duration::from_secs(30);

fn options() -> ClusterOptions {
    ClusterOptions::default().with_disks(64 * MIB)
}

fn fill(cluster: &Cluster, through: usize, byte: u8) -> Result<()> {
    let mut client = Client::connect(&cluster.engines[through].nbd_tcp(), "v")?;
    for block in 0..64 {
        client.write(block * 4096, &[byte; 4096])?;
    }
    client.disconnect()
}

/// Copies a file or a directory with all that is in it.
fn copy(from: &std::path::Path, to: &std::path::Path) -> Result<()> {
    cairn_tests::Tool::new("cp")
        .args(["-a", "--sparse=always"])
        .args([&from.display().to_string(), &to.display().to_string()])
        .ok()?;
    Ok(())
}

#[test]
fn a_copied_machine_is_refused_beside_its_original_and_what_was_acknowledged_stays() -> Result<()> {
    with_fresh(&options(), |cluster| {
        cluster.create_volume("v", MIB)?;
        fill(cluster, 0, 1)?;
        cluster.engines[1].terminate(TIMEOUT)?;
        let mut config = cluster.engines[1].config.clone();
        let dir = cluster.dir().join("copy");
        fs::create_dir_all(&dir)?;
        config.data_dir = dir.join("data");
        copy(&cluster.engines[1].config.data_dir, &config.data_dir)?;
        copy(&config.disks[0], &dir.join("disk"))?;
        config.disks = vec![dir.join("disk")];
        config.socket = dir.join("sock");
        (config.control, config.data) = (ports::free()?, ports::free()?);
        (config.nbd, config.metrics) = (ports::free()?, ports::free()?);
        let mut twin = Engine::new(cluster.binaries(), &dir, config);
        cluster.engines[1].start()?;
        twin.start()?;
        // One of them goes on; which one is nobody's to choose if both start at once.
        let (ended, log) = wait::until("one of the two ends", TIMEOUT, || {
            let original = &mut cluster.engines[1];
            if original.exit_status()?.is_some() {
                return Ok((1, original.log()));
            }
            ensure!(twin.exit_status()?.is_some(), "both run");
            Ok((2, twin.log()))
        })?;
        ensure!(
            log.contains("is open in another engine"),
            "the refusal does not say why:\n{log}"
        );
        if ended == 1 {
            twin.terminate(TIMEOUT)?;
            return Ok(());
        }
        cluster.engines[1].wait_ready(TIMEOUT)?;
        cluster.engines[2].terminate(TIMEOUT)?;
        fill(cluster, 0, 2)?;
        cluster.engines[0].kill()?;
        cluster.engines[2].start_ready(TIMEOUT)?;
        let mut client = Client::connect(&cluster.engines[1].nbd_tcp(), "v")?;
        for block in 0..64 {
            ensure!(
                client.read(block * 4096, 4096)? == [2; 4096],
                "block {block} is as it was before"
            );
        }
        client.disconnect()
    })
}

#[test]
fn a_disk_that_was_put_back_to_an_older_copy_is_refused_by_name_at_each_start() -> Result<()> {
    with_fresh(&options(), |cluster| {
        cluster.create_volume("v", MIB)?;
        fill(cluster, 0, 1)?;
        let disk = cluster.engines[2].config.disks[0].clone();
        let older = cluster.dir().join("older");
        cluster.engines[2].terminate(TIMEOUT)?;
        copy(&disk, &older)?;
        cluster.engines[2].start_ready(TIMEOUT)?;
        fill(cluster, 0, 2)?;
        cluster.engines[2].terminate(TIMEOUT)?;
        fs::rename(&older, &disk)?;
        for start in 1..=3 {
            cluster.engines[2].start()?;
            cluster.engines[2]
                .wait_exit(TIMEOUT)
                .with_context(|| format!("start {start} is not refused"))?;
        }
        let log = cluster.engines[2].log();
        ensure!(log.contains("rolled back to an older copy") && log.contains("cairn disk replace"));
        ensure!(!log.contains("panicked"), "an engine panics");
        fill(cluster, 1, 3)
    })
}

#[test]
fn an_engine_whose_only_added_disk_is_refused_serves_clients_and_takes_another() -> Result<()> {
    with_fresh(&options(), |cluster| {
        cluster.create_volume("v", MIB)?;
        let [disk, older, new]: [PathBuf; 3] = ["added", "older", "new"].map(|name| cluster.dir().join(name));
        let add = |cluster: &Cluster, path: &PathBuf| {
            fs::File::create(path)?.set_len(64 * MIB)?;
            cairn(cluster, &format!("disk add c:{}", path.display()))
        };
        add(cluster, &disk)?;
        let configured: PathBuf = cluster.engines[2].config.disks.remove(0);
        wait::until("it is removed", TIMEOUT, || {
            cairn(cluster, &format!("disk remove c:{}", configured.display()))
        })?;
        cluster.engines[2].terminate(TIMEOUT)?;
        copy(&disk, &older)?;
        cluster.engines[2].start_ready(TIMEOUT)?;
        fill(cluster, 2, 1)?;
        cluster.engines[2].terminate(TIMEOUT)?;
        fs::rename(&older, &disk)?;
        cluster.engines[2].start()?;
        until_said(cluster, "disk list", |said| {
            said.contains("rolled back to an older copy")
        })?;
        wait::until("its clients are served", TIMEOUT, || fill(cluster, 2, 2))?;
        add(cluster, &new).map(drop)
    })
}

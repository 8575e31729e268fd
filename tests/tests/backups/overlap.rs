//! Backups of one volume that overlap: each holds one instant, or fails.

use std::process::{Child, Output};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, MIB};

use crate::gate::{Gate, add_bucket};
use crate::user::{backup, json, listed, noisy, restores, snapshots};

#[derive(Clone, PartialEq, prost::Message)]
struct CreateSnapshotRequest {
    #[prost(string, tag = "1")]
    volume: String,
    #[prost(string, tag = "2")]
    name: String,
}

fn writes_pack(request: &str) -> bool {
    request.starts_with("PUT /") && request.contains("/packs/")
}

fn opens_session(request: &str) -> bool {
    request.starts_with("PUT /") && request.contains("/sessions/")
}

fn write(cluster: &Cluster, data: &mut [u8], value: u8) -> Result<()> {
    data[..4096].fill(value);
    Client::connect(&cluster.engines[0].nbd_unix(), "data")?.write(0, &data[..4096])
}

/// Gives the name of a snapshot to a new one, while a backup waits at a request.
fn replace_during(
    cluster: &Cluster,
    gate: &Gate,
    name: &str,
    step: fn(&str) -> bool,
    data: &mut [u8],
) -> Result<Output> {
    let create: String = format!("create data --to s3 --name {name}");
    let worker: Child = gate
        .stop_at(backup(cluster, &create), step, 0)?
        .context("it did not wait")?;
    let oldest: String = snapshots(cluster, "data")?.remove(0);
    cluster.json(&["snapshot", "delete", &format!("data@{oldest}")])?;
    write(cluster, data, 0xee)?;
    // Only another worker can use that name.
    let namesake: CreateSnapshotRequest = CreateSnapshotRequest {
        volume: "data".to_owned(),
        name: oldest,
    };
    crate::label::call(cluster, "CreateSnapshot", namesake)?;
    gate.release(true);
    Ok(worker.wait_with_output()?)
}

#[test]
fn a_backup_reads_no_namesake_of_its_snapshots_and_keeps_them_beside_others() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let mut data: Vec<u8> = noisy(cluster, "data", MIB)?;
        let (_server, gate) = add_bucket(cluster, "s3", "bucket")?;

        // Before it has connected, and after it has read everything.
        for step in [opens_session, writes_pack] {
            let ended: Output = replace_during(cluster, &gate, "base", step, &mut data)?;
            let words = String::from_utf8_lossy(&ended.stderr);
            ensure!(
                ended.status.code() == Some(4) && words.contains("was deleted while"),
                "{words}"
            );
        }
        ensure!(listed(cluster, "s3")?.is_empty());

        // A backup does without a base that was replaced.
        json(cluster, "create data --to s3 --name base")?;
        write(cluster, &mut data, 1)?;
        let expected: Vec<u8> = data.clone();
        ensure!(
            replace_during(cluster, &gate, "next", opens_session, &mut data)?
                .status
                .success()
        );
        restores(cluster, "s3/data@next", &expected)?;

        // Nothing tells these from workers that run.
        for (value, name) in (2..).zip(["a", "b", "c", "d"]) {
            write(cluster, &mut data, value)?;
            let create: String = format!("create data --to s3 --name {name}");
            let mut worker: Child = gate
                .stop_at(backup(cluster, &create), writes_pack, 0)?
                .context("no pack")?;
            worker.kill().and_then(|()| worker.wait())?;
            gate.release(false);
        }
        json(cluster, "create data --to s3 --name b")?;
        data[..4096].fill(3);
        restores(cluster, "s3/data@b", &data)
    })
}

#[test]
fn a_worker_whose_backup_another_has_finished_leaves_no_failure() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        let (server, gate) = add_bucket(cluster, "slow", "bucket")?;
        let direct: String = format!("http://127.0.0.1:{}/bucket", server.port);
        json(cluster, &format!("target add fast s3 {direct} --recovery-key-file key"))?;
        let slow = backup(cluster, "create data --to slow --name night");
        let mut slow: Child = gate.stop_at(slow, writes_pack, 0)?.context("no pack")?;
        json(cluster, "create data --to fast --name night")?;
        gate.release(true);
        ensure!(!slow.wait()?.success());
        let status: String = cluster.run(&["status"])?.stdout;
        ensure!(!status.contains("BackupFailed"), "{status}");
        Ok(())
    })
}

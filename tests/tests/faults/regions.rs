//! Disks with regions are one disk to people, keep their volumes apart, and fail and are replaced as a whole.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, wait};
use serde_json::Value;

const BYTES: u64 = 384 << 20;
/// Together more than a region of four holds.
const VOLUMES: u8 = 8;
const VOLUME_BYTES: u32 = 14 << 20;

fn add(cluster: &Cluster, regions: u8) -> Result<(PathBuf, String)> {
    let path: PathBuf = cluster.dir().join(format!("{regions}.disk"));
    File::create(&path)?.set_len(BYTES)?;
    cluster.typed(&format!(
        "disk add a:{} --pool fast --regions {regions}",
        path.display()
    ))?;
    wait::until("the catalogue has it", Duration::from_secs(60), || {
        let pools: Value = cluster.typed("disk pools --replicas 1")?;
        ensure!(
            pools["pools"][1]["disks"] == if regions == 4 { 1 } else { 2 },
            "{pools}"
        );
        Ok((
            path.clone(),
            disk(cluster, regions)?["disk_id"].as_str().context("no id")?.to_owned(),
        ))
    })
}

fn disk(cluster: &Cluster, regions: u8) -> Result<Value> {
    let listed: Value = cluster.typed("disk list")?;
    let mut all = listed["disks"].as_array().into_iter().flatten();
    all.find(|disk| disk["regions"] == regions && disk["size_bytes"] == BYTES)
        .cloned()
        .with_context(|| listed.to_string())
}

fn restart_and_check(cluster: &mut Cluster, disk: &str) -> Result<()> {
    cluster.engines[0].kill()?;
    cluster.start_ready()?;
    for number in 1..=VOLUMES {
        let name: String = format!("v{number}");
        let data: Vec<u8> = Client::connect(&cluster.engines[0].nbd_unix(), &name)?.read(0, VOLUME_BYTES)?;
        ensure!(
            data == vec![number; data.len()] && cluster.volume(&name)?["replicas"][0]["disk_id"] == disk,
            "{name}"
        );
    }
    Ok(())
}

#[test]
fn regions_are_one_disk() -> Result<()> {
    with_fresh(&alone().with_disks(64 << 20), |cluster| {
        let (_, old): (PathBuf, String) = add(cluster, 4)?;
        for number in 1..=VOLUMES {
            let name: String = format!("v{number}");
            cluster.typed(&format!(
                "volume create {name} --size {VOLUME_BYTES} --replicas 1 --pool fast"
            ))?;
            Client::connect(&cluster.engines[0].nbd_unix(), &name)?.write(0, &vec![number; VOLUME_BYTES as usize])?;
        }
        restart_and_check(cluster, &old)?;
        ensure!(disk(cluster, 4)?["replicas"] == VOLUMES);
        let scrub: Value = cluster.json(&["disk", "scrub", &old, "--rate", "1GiB", "--wait"])?;
        ensure!(
            scrub["disks"][0]["last"]["bytes"].as_u64() >= Some(u64::from(VOLUMES) * u64::from(VOLUME_BYTES)),
            "{scrub}"
        );

        let (path, new): (PathBuf, String) = add(cluster, 2)?;
        let done: Value = cluster.json(&["disk", "replace", &old, &new, "--wait", "--timeout", "120s"])?;
        ensure!(done["done"] == true && done["groups_done"] == VOLUMES, "{done}");
        restart_and_check(cluster, &new)?;

        // The anchors of the first region are lost.
        cluster.engines[0].kill()?;
        File::options()
            .write(true)
            .open(path)?
            .write_all_at(&vec![0xFF; (1 << 20) - 4096], 4096)?;
        cluster.start_engines()?;
        wait::until("all of the disk has failed", Duration::from_secs(60), || {
            let failed: Value = disk(cluster, 2)?;
            ensure!(
                failed["state"]
                    .as_str()
                    .is_some_and(|state| state.starts_with("failed"))
                    && failed["replicas"].as_u64().unwrap_or(0) == 0,
                "{failed}"
            );
            Ok(())
        })
    })
}

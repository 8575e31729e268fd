//! Discards on a real block device, whose regions each count offsets from their own start.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, wait};

use crate::disks::Loop;

const TIMEOUT: Duration = Duration::from_secs(120);
const VOLUMES: u8 = 4;
const VOLUME_BYTES: u32 = 16 << 20;

/// Writes so many bytes at the start of each volume.
fn write(cluster: &Cluster, bytes: u32, round: u8) -> Result<()> {
    (0..VOLUMES).try_for_each(|number| {
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), &format!("v{number}"))?;
        client.write(0, &vec![round + number; bytes as usize])?;
        client.disconnect()
    })
}

#[test]
fn a_loop_device_is_discarded_only_on_request_and_keeps_its_data() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let file: PathBuf = cluster.dir().join("behind");
        File::create(&file)?.set_len(256 << 20)?;
        let device: Loop = Loop::over(&file)?;
        let disk: String = format!("a:{}", device.device.display());
        cluster.json(&["disk", "add", &disk, "--pool", "loop", "--regions", "2"])?;
        for number in 0..VOLUMES {
            let create: String =
                format!("volume create v{number} --size {VOLUME_BYTES} --replicas 1 --pool loop --points off");
            wait::until("the pool has its disk", TIMEOUT, || cluster.command(&create).ok())?;
        }
        write(cluster, VOLUME_BYTES, 10)?;
        // More than the device holds.
        (0..8).try_for_each(|_| write(cluster, VOLUME_BYTES / 2, 20))?;
        ensure!(cluster.engines[0].metric("cairn_disk_discarded_bytes_total")? == 0.0);
        let allocated: u64 = fs::metadata(&file)?.blocks();

        cluster.engines[0]
            .config
            .settings
            .push_str("disk_defaults.discard = true\n");
        cluster.restart_all()?;
        (0..6).try_for_each(|_| write(cluster, VOLUME_BYTES / 2, 30))?;
        wait::until("a third of the file is holes", TIMEOUT, || {
            ensure!(cluster.engines[0].metric("cairn_disk_discarded_bytes_total")? > 0.0);
            ensure!(fs::metadata(&file)?.blocks() < allocated * 2 / 3);
            Ok(())
        })?;
        cluster.restart_all()?;
        for number in 0..VOLUMES {
            let found: Vec<u8> =
                Client::connect(&cluster.engines[0].nbd_unix(), &format!("v{number}"))?.read(0, VOLUME_BYTES)?;
            let written: [Vec<u8>; 2] = [30, 10].map(|round| vec![round + number; found.len() / 2]);
            ensure!(found == written.concat(), "v{number}");
        }
        cluster.engines[0].kill()
    })
}

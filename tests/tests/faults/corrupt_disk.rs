//! The only replica of a volume is on a disk that is corrupted: at its ends, or in one block.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, rot, wait};
use serde_json::Value;

use crate::scene::{self, TIMEOUT, VOLUME};

const DISK_BYTES: u64 = 128 << 20;
const BLOCK: usize = 4096;
const BLOCKS: usize = 32;
/// What a GPT takes at each end.
const GPT_BYTES: usize = 20 << 10;

fn options() -> ClusterOptions {
    scene::options().with_disks(DISK_BYTES)
}

fn block(number: usize) -> Vec<u8> {
    let mark: String = format!("the only copy of block {number:04}. ");
    mark.bytes().cycle().take(BLOCK).collect()
}

fn content() -> Vec<u8> {
    Vec::from_iter((0..BLOCKS).map(block)).concat()
}

/// Creates and fills the volume on the first engine, and returns that engine's disk.
fn fill(cluster: &Cluster) -> Result<PathBuf> {
    let node: &str = &cluster.engines[0].config.name;
    cluster.typed(&format!(
        "volume create {VOLUME} --size 1MiB --replicas 1 --near {node}"
    ))?;
    cluster.engines[0].write_once(VOLUME, 0, &content())?;
    Ok(cluster.engines[0].config.disks[0].clone())
}

fn overwrite(disk: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
    let file: File = OpenOptions::new().write(true).open(disk)?;
    file.write_all_at(bytes, offset)?;
    Ok(file.sync_all()?)
}

fn erase_ends(disk: &Path) -> Result<()> {
    overwrite(disk, 0, &[0; GPT_BYTES])?;
    overwrite(disk, DISK_BYTES - GPT_BYTES as u64, &[0; GPT_BYTES])
}

fn read_block(cluster: &Cluster, engine: usize, number: usize) -> Result<Vec<u8>> {
    let mut client: Client = Client::connect(&cluster.engines[engine].nbd_tcp(), VOLUME)?;
    client.read((number * BLOCK) as u64, u32::try_from(BLOCK)?)
}

#[test]
fn a_scrub_rewrites_erased_superblocks_before_a_restart_needs_them() -> Result<()> {
    with_fresh(&options(), |cluster| {
        erase_ends(&fill(cluster)?)?;
        let seen: Value = cluster.json(&["disk", "scrub", &cluster.disk_id(0)?, "--rate", "1GiB", "--wait"])?;
        let last: &Value = &seen["disks"][0]["last"];
        ensure!(last["damaged"] == 2 && last["repaired"] == 2, "{seen}");
        cluster.engines[0].kill()?;
        cluster.engines[0].start()?;
        let read: Vec<u8> = wait::until("the volume serves again", TIMEOUT, || read_block(cluster, 0, 5))?;
        ensure!(read == block(5), "the block is wrong");
        Ok(())
    })
}

#[test]
fn a_disk_without_superblocks_is_exported_by_the_volume_s_name() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let (disk, image): (PathBuf, PathBuf) = (fill(cluster)?, cluster.dir().join("image"));
        cluster.engines[0].kill()?;
        erase_ends(&disk)?;
        cluster.command("disk export").arg(&disk).arg(VOLUME).arg(&image).ok()?;
        ensure!(fs::read(&image)?.starts_with(&content()), "the image is wrong");
        Ok(())
    })
}

#[test]
fn a_disk_with_a_lost_block_is_replaced_and_only_that_block_fails() -> Result<()> {
    const LOST: usize = 7;
    with_fresh(&options(), |cluster| {
        rot::corrupt(&fill(cluster)?, &block(LOST))?;
        let newcomer: usize = cluster.add_engine(&options())?;
        let (old, new): (String, String) = (cluster.disk_id(0)?, cluster.disk_id(newcomer)?);
        let replace = ["disk", "replace", &old, &new, "--wait", "--timeout", "120s"];
        let ran = cluster.cairn().args(replace).run()?;
        // The replica has moved, but the old disk may yet return the block.
        ran.exited_with(1, &["is still needed"])?;
        cluster.engines[0].kill()?;
        for number in [LOST - 1, LOST + 1] {
            let read: Vec<u8> = wait::until("an intact block is read", TIMEOUT, || {
                read_block(cluster, newcomer, number)
            })?;
            ensure!(read == block(number), "block {number} is wrong");
        }
        ensure!(read_block(cluster, newcomer, LOST).is_err(), "the lost block is read");
        Ok(())
    })
}

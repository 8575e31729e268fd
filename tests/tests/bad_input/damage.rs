//! Fault containment: a lost map page, a corrupt frame header, and backing storage that runs out of space.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, scratch_dir, with_fresh};
use cairn_tests::command::{Ran, system};
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, Tool, wait};

const TIMEOUT: Duration = Duration::from_secs(180);
const BLOCK: usize = 4096;
const MIB: u32 = 1 << 20;

/// Changes a byte in each block of a disk at which `place` finds one; says how many.
fn damage(disk: &Path, place: impl Fn(&[u8], &[u8]) -> Option<usize>) -> Result<usize> {
    let (stored, file): (Vec<u8>, File) = (fs::read(disk)?, OpenOptions::new().write(true).open(disk)?);
    let mut count: usize = 0;
    for start in (0..stored.len() - BLOCK).step_by(BLOCK) {
        if let Some(at) = place(&stored[start..start + BLOCK], &stored[start + BLOCK..][..BLOCK]) {
            file.write_all_at(&[!stored[start + at]], (start + at) as u64)?;
            count += 1;
        }
    }
    file.sync_all()?;
    Ok(count)
}

fn replicas_of(cluster: &Cluster, volume: &str) -> Result<Vec<u64>> {
    let shown = cluster.volume(volume)?;
    let replicas = shown["replicas"].as_array().context("no replicas")?.iter();
    Ok(replicas.filter_map(|replica| replica["replica_id"].as_u64()).collect())
}

/// Writes a block of `v`, and then to `w` until a checkpoint of this engine has it. After that only the page of `v` locates the block.
fn write_and_checkpoint(cluster: &Cluster, engine: &Engine) -> Result<()> {
    Client::connect(&engine.nbd_tcp(), "v")?.write(0, &[1; BLOCK])?;
    // The other two replicas may have acknowledged it.
    cluster.await_volume("v", TIMEOUT, |shown| {
        let replicas = shown["replicas"].as_array();
        replicas.is_some_and(|all| all.iter().all(|replica| replica["lag"] == 0))
    })?;
    let checkpoints = || engine.metric("cairn_checkpoints_total");
    let before: f64 = checkpoints()?;
    let mut client: Client = Client::connect(&engine.nbd_tcp(), "w")?;
    (0..16).try_for_each(|_| client.write(0, &vec![2; MIB as usize]))?;
    // The first of them may have begun before the block was written.
    let start: Instant = Instant::now();
    while checkpoints()? < before + 2.0 {
        ensure!(start.elapsed() < TIMEOUT, "no two checkpoints were made");
        client.write(0, &vec![2; MIB as usize])?;
    }
    client.disconnect()
}

#[test]
fn a_replica_with_a_lost_page_is_rebuilt_and_its_disk_serves_on() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_disks(64 << 20), |cluster| {
        cluster.create_volume("v", 4 << 20)?;
        cluster.create_volume("w", 4 << 20)?;
        let harmed: usize = 1;
        let before: [Vec<u64>; 2] = [replicas_of(cluster, "v")?, replicas_of(cluster, "w")?];
        write_and_checkpoint(cluster, &cluster.engines[harmed])?;
        cluster.engines[harmed].terminate(TIMEOUT)?;
        let key: Vec<u8> = [cluster.volume("v")?["volume_id"].as_u64().context("no id")?, 0, 0]
            .map(u64::to_le_bytes)
            .concat();
        let is_page = |block: &[u8], _: &[u8]| (block.starts_with(b"CAIRNCHK") && block[88..112] == key).then_some(120);
        ensure!(
            damage(&cluster.engines[harmed].config.disks[0], is_page)? > 0,
            "no page of `v` was written"
        );
        cluster.start_engines()?;
        cluster.engines[harmed].await_log("a part of the map", TIMEOUT)?;
        wait::until("the replica is rebuilt, and the other one serves", TIMEOUT, || {
            let (v, w) = (cluster.volume("v")?, cluster.volume("w")?);
            let rebuilt: Vec<u64> = replicas_of(cluster, "v")?;
            ensure!(
                rebuilt.len() == 3 && rebuilt != before[0] && v["health"] == "healthy",
                "{v}"
            );
            ensure!(
                replicas_of(cluster, "w")? == before[1] && w["health"] == "healthy",
                "{w}"
            );
            Ok(())
        })?;
        ensure!(Client::connect(&cluster.engines[harmed].nbd_tcp(), "v")?.read(0, 4096)? == [1; BLOCK]);
        Ok(())
    })
}

#[test]
fn a_damaged_frame_header_that_a_scrub_finds_does_not_stop_the_next_start() -> Result<()> {
    with_fresh(&alone().with_disks(64 << 20), |cluster| {
        cluster.create_volume("v", 4 << 20)?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
        (1..=9).try_for_each(|at: u8| client.write(u64::from(at) * BLOCK as u64, &[at; BLOCK]))?;
        let is_header =
            |block: &[u8], next: &[u8]| (block.starts_with(b"CAIRNFRM") && next == [3; BLOCK]).then_some(70);
        ensure!(
            damage(&cluster.engines[0].config.disks[0], is_header)? == 1,
            "the frame was not found"
        );
        cluster.json(&["disk", "scrub", &cluster.disk_id(0)?, "--wait"])?;
        cluster.engines[0].await_log("the log is cut past", TIMEOUT)?;
        cluster.engines[0].kill()?;
        cluster.start_ready()?;
        let read = || Client::connect(&cluster.engines[0].nbd_tcp(), "v")?.read(3 * BLOCK as u64, 4096);
        ensure!(wait::until("the volume serves", TIMEOUT, read)? == [3; BLOCK]);
        Ok(())
    })
}

/// A filesystem in a file, for as long as this lives.
struct Mounted(PathBuf);

impl Mounted {
    fn new(dir: &Path, kind: &str, bytes: u64) -> Result<Self> {
        let (image, at): (PathBuf, PathBuf) = (dir.join("filesystem.img"), dir.join("filesystem"));
        File::create(&image)?.set_len(bytes)?;
        fs::create_dir(&at)?;
        Tool::new(system(&format!("mkfs.{kind}"))).arg("-q").arg(&image).ok()?;
        Tool::new("mount").args(["-o", "loop"]).arg(&image).arg(&at).ok()?;
        Ok(Self(at))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // An engine may have a file open there.
        let _ = Tool::new("umount").arg("--lazy").arg(&self.0).run();
    }
}

#[test]
fn a_disk_waits_while_the_filesystem_beneath_it_is_full() -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &alone())?;
    let beneath: Mounted = Mounted::new(cluster.dir(), "ext4", 96 << 20)?;
    let disk: PathBuf = beneath.0.join("disk");
    cluster.engines[0].config.disks = vec![disk.clone()];
    cluster.format(0, 64 << 20)?;
    Tool::new("fallocate")
        .args(["--punch-hole", "--offset", "1MiB", "--length", "62MiB"])
        .arg(&disk)
        .ok()?;
    cluster.start_engines()?;
    cluster.init()?;
    cluster.create_volume("v", 16 << 20)?;
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
    client.write(0, &[1; BLOCK])?;
    let mut other: File = File::create(beneath.0.join("other"))?;
    while other.write_all(&[0; 16 * BLOCK]).is_ok() {}
    other.sync_all()?;
    let writer =
        std::thread::spawn(move || (1..12).try_for_each(|at: u64| client.write(at << 20, &vec![2; MIB as usize])));
    cluster.engines[0].await_log("is out of space", TIMEOUT)?;
    ensure!(!writer.is_finished(), "the writes do not wait");
    cluster.await_json("disk list", TIMEOUT, |disks| {
        disks.to_string().contains("beneath the disk is out of space")
    })?;
    other.set_len(0)?;
    other.sync_all()?;
    writer.join().ok().context("the writer panicked")??;
    cluster.engines[0].await_log("has space again", TIMEOUT)?;
    cluster.engines[0].kill()?;
    cluster.start_engines()?;
    let read = || Client::connect(&cluster.engines[0].nbd_tcp(), "v")?.read(u64::from(MIB), 11 * MIB);
    ensure!(
        wait::until("the volume serves", TIMEOUT, read)?
            .iter()
            .all(|byte| *byte == 2),
        "a write is lost"
    );
    Ok(())
}

fn format(disk: &Path, flags: &str) -> Result<Ran> {
    Tool::new(&Binaries::for_tests()?.cli)
        .args(["disk", "format"])
        .arg(disk)
        .args(flags.split(' '))
        .run()
}

#[test]
fn a_file_on_btrfs_is_made_without_copy_on_write_or_warned_of() -> Result<()> {
    let dir: PathBuf = scratch_dir("btrfs")?;
    let beneath: Mounted = Mounted::new(&dir, "btrfs", 256 << 20)?;
    let ran: Ran = format(&beneath.0.join("new"), "--size 40MiB --no-zero")?;
    let flags: String = Tool::new("lsattr").arg("new").dir(&beneath.0).ok()?.stdout;
    ensure!(
        ran.code == Some(0) && !ran.text().contains("warning") && flags.contains('C'),
        "{flags}{}",
        ran.text()
    );
    fs::write(beneath.0.join("old"), [0; BLOCK])?;
    let ran: Ran = format(&beneath.0.join("old"), "--size 40MiB")?;
    ran.exited_with(0, &["btrfs, with copy-on-write"])?;
    drop(beneath);
    Ok(fs::remove_dir_all(&dir)?)
}

#[test]
fn a_disk_too_small_for_its_regions_is_told_the_least_size() -> Result<()> {
    let dir: PathBuf = scratch_dir("regions")?;
    for size in ["64MiB", "1MiB", "264MiB"] {
        let ran: Ran = format(&dir.join("disk"), &format!("--size {size} --regions 8"))?;
        ensure!(
            ran.code == Some(2) && ran.text().contains("8 regions need at least 265 MiB"),
            "{}",
            ran.text()
        );
    }
    ensure!(format(&dir.join("disk"), "--size 265MiB --regions 8 --no-zero")?.code == Some(0));
    Ok(fs::remove_dir_all(&dir)?)
}

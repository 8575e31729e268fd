//! Disks that are corrupt, truncated, foreign or in use.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_history::bulk;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::{Tool, system};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Engine, ports, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
const BLOCK: usize = 4096;

/// One engine with a volume of one replica that holds a known block.
fn one_engine(work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    with_fresh(&alone().with_disks(256 << 20), |cluster| {
        cluster.create_volume("v", 16 << 20)?;
        cluster.engines[0].write_once("v", 8192, &[0x42; BLOCK])?;
        work(cluster)
    })
}

fn still_there(cluster: &mut Cluster) -> Result<()> {
    cluster.start_ready()?;
    let read = wait::until("the volume serves", TIMEOUT, || {
        let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
        client.read(8192, u32::try_from(BLOCK)?)
    })?;
    ensure!(read == [0x42; BLOCK], "the block is lost");
    Ok(())
}

fn disk_of(cluster: &Cluster) -> PathBuf {
    cluster.engines[0].config.disks[0].clone()
}

/// Starts the engine and waits until it says why it cannot use its disk.
fn refuses(engine: &mut Engine, words: &[&str]) -> Result<()> {
    let before = engine.log().len();
    engine.start()?;
    wait::until("the engine names the problem", TIMEOUT, || {
        let log = engine.log().get(before..).unwrap_or_default().to_owned();
        for word in words {
            ensure!(log.contains(word), "its log lacks '{word}': {log}");
        }
        Ok(())
    })?;
    if engine.is_running()? {
        engine.terminate(TIMEOUT)?;
    }
    Ok(())
}

fn read_at(path: &Path, offset: SeekFrom, length: usize) -> Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(offset)?;
    let mut bytes = vec![0; length];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn write_at(path: &Path, offset: SeekFrom, bytes: &[u8]) -> Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.seek(offset)?;
    file.write_all(bytes)?;
    Ok(file.sync_all()?)
}

const FIRST_COPY: SeekFrom = SeekFrom::Start(0);
const SECOND_COPY: SeekFrom = SeekFrom::End(-4096);

#[test]
fn one_corrupt_copy_of_the_superblock_does_no_harm() -> Result<()> {
    one_engine(|cluster| {
        for copy in [FIRST_COPY, SECOND_COPY] {
            cluster.engines[0].kill()?;
            let disk = disk_of(cluster);
            let good = read_at(&disk, copy, BLOCK)?;
            write_at(&disk, copy, &[0xee; 512])?;
            still_there(cluster)?;
            cluster.engines[0].kill()?;
            write_at(&disk, copy, &good)?;
            still_there(cluster)?;
        }
        Ok(())
    })
}

#[test]
fn a_corrupt_superblock_is_named_and_nothing_is_overwritten() -> Result<()> {
    one_engine(|cluster| {
        cluster.engines[0].terminate(TIMEOUT)?;
        let disk = disk_of(cluster);
        let good = [read_at(&disk, FIRST_COPY, BLOCK)?, read_at(&disk, SECOND_COPY, BLOCK)?];
        for copy in [FIRST_COPY, SECOND_COPY] {
            // One byte in the middle: the checksum must find it.
            let mut bad = read_at(&disk, copy, BLOCK)?;
            bad[40] ^= 0x10;
            write_at(&disk, copy, &bad)?;
        }
        refuses(&mut cluster.engines[0], &["superblock", "checksum"])?;
        write_at(&disk, FIRST_COPY, &good[0])?;
        write_at(&disk, SECOND_COPY, &good[1])?;
        still_there(cluster)
    })
}

#[test]
fn a_truncated_disk_is_named_and_serves_again_when_whole() -> Result<()> {
    one_engine(|cluster| {
        cluster.engines[0].terminate(TIMEOUT)?;
        let disk = disk_of(cluster);
        let whole = disk.with_extension("whole");
        fs::copy(&disk, &whole)?;
        let length = fs::metadata(&disk)?.len();
        OpenOptions::new().write(true).open(&disk)?.set_len(length / 2)?;
        refuses(&mut cluster.engines[0], &["truncated"])?;
        ensure!(
            fs::metadata(&disk)?.len() == length / 2,
            "the engine changed the disk's length"
        );
        fs::rename(&whole, &disk)?;
        still_there(cluster)
    })
}

/// A loop device over a file: what the file has lost at its end cannot be read until it is written.
pub(crate) struct Loop {
    pub(crate) device: PathBuf,
    file: PathBuf,
}

impl Loop {
    pub(crate) fn over(file: &Path) -> Result<Self> {
        let ran = Tool::new(system("losetup"))
            .args(["--find", "--show", "--direct-io=on", "--partscan"])
            .arg(file)
            .ok()?;
        Ok(Self {
            device: ran.stdout.trim().into(),
            file: file.to_owned(),
        })
    }

    fn set_len(&self, bytes: u64) -> Result<()> {
        OpenOptions::new().write(true).open(&self.file)?.set_len(bytes)?;
        // The pages that the kernel has of the device know nothing of it.
        let flushed = Tool::new(system("blockdev")).arg("--flushbufs").arg(&self.device);
        flushed.ok().map(|_| ())
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let detached = Tool::new(system("losetup")).arg("--detach").arg(&self.device).ok();
        if let Err(error) = detached {
            eprintln!("{} stays: {error:#}", self.device.display());
        }
    }
}

#[test]
fn a_late_device_returns_to_its_pool_and_none_of_two_copies_takes_its_place() -> Result<()> {
    one_engine(|cluster| {
        let [file, first, second]: [PathBuf; 3] = ["late", "first", "second"].map(|name| cluster.dir().join(name));
        File::create(&file)?.set_len(128 << 20)?;
        let late: Loop = Loop::over(&file)?;
        let add: String = format!("disk add a:{} --pool", late.device.display());
        cluster.command(&format!("{add} late")).ok()?;
        cluster
            .command("volume create w --size 1MiB --replicas 1 --pool late")
            .ok()?;
        Client::connect(&cluster.engines[0].nbd_tcp(), "w")?.write(0, &[7; BLOCK])?;
        cluster.engines[0].terminate(TIMEOUT)?;

        // A device without blocks stands for an array that is not assembled, and keeps its name from other tests.
        let resized = || {
            Tool::new(system("losetup"))
                .arg("--set-capacity")
                .arg(&late.device)
                .ok()
        };
        let content: Vec<u8> = fs::read(&file)?;
        [&first, &second]
            .iter()
            .try_for_each(|copy| fs::write(copy, &content))?;
        let _copies: [Loop; 2] = [Loop::over(&first)?, Loop::over(&second)?];
        File::create(&file)?;
        resized()?;
        cluster.start_engines()?;
        wait::until("the disk is missing", TIMEOUT, || {
            let said: String = cluster.command("disk list").ok()?.stdout;
            ensure!(said.contains("all have its id"), "{said}");
            Ok(())
        })?;

        fs::write(&file, &content)?;
        resized()?;
        let refused: String = cluster.command(&format!("{add} other")).run()?.stderr;
        ensure!(refused.contains("in pool 'late'"), "{refused}");
        cluster.await_volume("w", 2 * TIMEOUT, |volume| volume["health"] == "healthy")?;
        ensure!(Client::connect(&cluster.engines[0].nbd_tcp(), "w")?.read(0, 4096)? == [7; BLOCK]);
        cluster.engines[0].kill()
    })
}

#[test]
fn a_late_device_returns_under_another_name_although_a_second_disk_has_taken_its_own() -> Result<()> {
    one_engine(|cluster| {
        let cairn = |cluster: &Cluster, words: &str| cluster.command(words).ok();
        let mut devices: Vec<Loop> = Vec::new();
        for pool in ["late", "other"] {
            File::create(cluster.dir().join(pool))?.set_len(128 << 20)?;
            let own: Loop = Loop::over(&cluster.dir().join(pool))?;
            cairn(cluster, &format!("disk add a:{} --pool {pool}", own.device.display()))?;
            cairn(
                cluster,
                &format!("volume create {pool} --size 1MiB --replicas 1 --pool {pool}"),
            )?;
            devices.push(own);
        }
        cluster.engines[0].terminate(TIMEOUT)?;
        let away: PathBuf = cluster.dir().join("away");
        fs::copy(&devices[0].file, &away)?;
        fs::copy(&devices[1].file, &devices[0].file)?;
        File::create(&devices[1].file)?;
        devices.iter().try_for_each(|own| own.set_len(128 << 20))?;
        cluster.start_engines()?;
        let serves = |name: &str| cluster.await_volume(name, 4 * TIMEOUT, |volume| volume["health"] == "healthy");
        serves("other")?;
        let said: String = cairn(cluster, "disk list")?.stdout;
        ensure!(said.contains("is not there any more"), "{said}");
        let _back: Loop = Loop::over(&away)?;
        serves("late")?;
        cluster.engines[0].kill()
    })
}

#[test]
fn a_partition_on_one_side_of_a_mirror_is_not_opened() -> Result<()> {
    one_engine(|cluster| {
        let file: PathBuf = cluster.dir().join("member");
        File::create(&file)?.set_len(130 << 20)?;
        let member: Loop = Loop::over(&file)?;
        Tool::new(system("addpart"))
            .arg(&member.device)
            .args(["1", "2048", "262144"])
            .ok()?;
        let partition: String = format!("{}p1", member.device.display());
        cluster.json(&["disk", "add", &format!("a:{partition}")])?;
        cluster.engines[0].terminate(TIMEOUT)?;
        let mut whole: File = OpenOptions::new().write(true).open(&member.device)?;
        whole.seek(SeekFrom::End(-8192))?;
        whole.write_all(&0xa92b_4efc_u32.to_le_bytes())?;
        whole.sync_all()?;
        cluster.start_engines()?;
        wait::until("the disk is refused", TIMEOUT, || {
            let said: String = cluster.run(&["disk", "add", &format!("a:{partition}")])?.text();
            ensure!(said.contains("md RAID array"), "{said}");
            Ok(())
        })?;
        cluster.engines[0].kill()?;
        let first_block = || -> Result<[u8; 4096]> {
            let mut block: [u8; 4096] = [0; 4096];
            File::open(&partition)?.read_exact(&mut block)?;
            Ok(block)
        };
        let before: [u8; 4096] = first_block()?;
        let said: String = cluster
            .run(&["disk", "format", &partition, "--force", "--no-zero"])?
            .text();
        ensure!(
            said.contains(&format!("`wipefs {}`", member.device.display())),
            "{said}"
        );
        ensure!(first_block()? == before, "it was formatted before it was refused");
        Ok(())
    })
}

/// Where the first segment of a disk of 256 MiB begins, and the last two, in which nothing is yet.
const SEGMENTS: [u64; 3] = [1 << 20, 245 << 20, 249 << 20];

#[test]
fn what_cannot_be_read_is_not_taken_for_the_end_of_the_log() -> Result<()> {
    one_engine(|cluster| {
        cluster.engines[0].terminate(TIMEOUT)?;
        let file = disk_of(cluster);
        let disk = Loop::over(&file)?;
        cluster.engines[0].config.disks = vec![disk.device.clone()];
        still_there(cluster)?;
        cluster.engines[0].terminate(TIMEOUT)?;

        // Two segments, of which nobody can say then whether the log goes on there; and the last alone.
        disk.set_len(SEGMENTS[1])?;
        let at = |segment: usize| format!("cannot be read at byte {}", SEGMENTS[segment]);
        refuses(
            &mut cluster.engines[0],
            &[
                "cannot be read at byte 2",
                "Start the engine again",
                "cairn disk replace",
            ],
        )?;
        disk.set_len(SEGMENTS[2])?;
        refuses(&mut cluster.engines[0], &[&at(2), "cairn disk clear"])?;

        let clear = |byte: u64| {
            let device = disk.device.display().to_string();
            cluster.run(&["disk", "clear", &device, "--at", &byte.to_string()])
        };
        let cleared = clear(SEGMENTS[2])?;
        ensure!(cleared.code == Some(0), "{}", cleared.text());
        for (byte, code, words) in [
            (SEGMENTS[2], 6, "can be read: it is left as it is"),
            (SEGMENTS[0] + 1, 2, "is not a block of its log"),
            (0, 2, "is not a block of its log"),
        ] {
            let ran = clear(byte)?;
            ensure!(
                ran.code == Some(code) && ran.text().contains(words),
                "{byte}: {:?} {}",
                ran.code,
                ran.text()
            );
        }
        still_there(cluster)?;
        cluster.engines[0].terminate(TIMEOUT)?;
        Ok(())
    })
}

#[test]
fn a_disk_of_another_cluster_is_refused() -> Result<()> {
    one_engine(|cluster| {
        let own = disk_of(cluster);
        one_engine(|other| {
            cluster.engines[0].terminate(TIMEOUT)?;
            other.engines[0].terminate(TIMEOUT)?;
            let foreign = disk_of(other);
            cluster.engines[0].config.disks = vec![foreign];
            refuses(&mut cluster.engines[0], &["belongs to cluster"])?;
            // The other cluster's disk took no harm.
            still_there(other)
        })?;
        cluster.engines[0].config.disks = vec![own];
        still_there(cluster)
    })
}

#[test]
fn two_engines_on_one_disk_are_kept_apart_by_a_lock() -> Result<()> {
    one_engine(|cluster| {
        let mut config = cluster.engines[0].config.clone();
        config.name = "second".to_owned();
        config.data_dir = cluster.dir().join("second.d");
        config.socket = cluster.dir().join("second.sock");
        for port in [
            &mut config.control,
            &mut config.data,
            &mut config.nbd,
            &mut config.metrics,
        ] {
            *port = ports::free()?;
        }
        let mut second = Engine::new(cluster.binaries(), cluster.dir(), config);
        refuses(&mut second, &["in use by another process"])?;
        still_there(cluster)
    })
}

#[test]
fn a_disk_that_was_never_formatted_is_refused() -> Result<()> {
    let options = alone();
    let binaries = cairn_tests::Binaries::for_tests()?;
    let mut cluster = Cluster::prepare(&binaries, &options)?;
    let disk = disk_of(&cluster);
    fs::write(&disk, vec![0; 64 << 20])?;
    refuses(&mut cluster.engines[0], &["cairn disk format"])?;
    ensure!(
        bulk::is_zero(&fs::read(&disk)?),
        "the engine wrote to a disk that is not its own"
    );
    Ok(())
}

#[test]
fn formatting_a_disk_that_holds_something_needs_force() -> Result<()> {
    one_engine(|cluster| {
        cluster.engines[0].terminate(TIMEOUT)?;
        let disk = disk_of(cluster).display().to_string();
        let ran = cluster.run(&["disk", "format", &disk])?;
        ensure!(ran.code == Some(6), "exit code {:?}: {}", ran.code, ran.text());
        ensure!(
            ran.text().contains("--force"),
            "the message does not say how: {}",
            ran.text()
        );
        still_there(cluster)
    })
}

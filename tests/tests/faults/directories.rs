//! Disks that are files in a directory, and what can happen to the filesystem around them.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use cairn_skip::skip;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::freezer::Freezer;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::Value;

use crate::life::{cairn, until_said};

const MIB: u32 = 1 << 20;
static ZEROS: [u8; MIB as usize] = [0; MIB as usize];

fn add(directory: &Path, sizes: &str) -> String {
    format!("disk add a:{} --pool files {sizes}", directory.display())
}

fn write(cluster: &Cluster, pieces: std::ops::Range<u8>) -> Result<()> {
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
    pieces
        .into_iter()
        .try_for_each(|piece| client.write(u64::from(piece) << 20, &vec![piece + 1; MIB as usize]))
}

fn check(cluster: &Cluster, pieces: u8) -> Result<()> {
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
    for piece in 0..pieces {
        ensure!(
            client.read(u64::from(piece) << 20, MIB)? == vec![piece + 1; MIB as usize],
            "MiB {piece} has changed"
        );
    }
    Ok(())
}

#[test]
fn a_disk_keeps_the_reserve_grows_online_and_outlasts_a_full_filesystem() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let directory: PathBuf = cluster.dir().join("pool");
        let mount: PathBuf = cluster.dir().join("filesystem");
        std::os::unix::fs::symlink(&mount, &directory)?;
        let Ok(_mounted) = Freezer::mount(&mount, 600 << 20) else {
            skip("it needs to mount a loop device");
            return Ok(());
        };
        cluster.refused(&add(&directory, "--size 90%"), "the reserve is 20%")?;
        // What a crash during the creation leaves must not count against the next attempt.
        nix::fcntl::posix_fallocate(File::create(directory.join(".cairn.disk.unfinished"))?, 0, 400 << 20)?;
        ensure!(cairn(cluster, &add(&directory, "--size 100MiB"))?.contains("100 MiB"));
        cairn(cluster, "volume create v --size 200MiB --replicas 1 --pool files")?;
        write(cluster, 0..20)?;
        cluster.refused(&add(&directory, "--size 400MiB --reserve 50%"), "has no room")?;
        ensure!(cairn(cluster, &add(&directory, "--size 300MiB"))?.contains("300 MiB"));
        cluster.refused(&add(&directory, "--size 100MiB"), "cannot shrink")?;
        let filler: File = File::create(directory.join("filler"))?;
        ensure!(nix::fcntl::posix_fallocate(&filler, 0, 600 << 20).is_err());
        ensure!(
            nix::sys::statvfs::statvfs(&directory)?.blocks_available() < 16,
            "the filesystem is not full"
        );
        write(cluster, 20..200)?;
        // The filesystem appears only after the engine has started.
        cluster.engines[0].kill()?;
        fs::remove_file(&directory)?;
        cluster.start_engines()?;
        until_said(cluster, "disk list", |said| said.contains("is not there any more"))?;
        // At first its file cannot be opened.
        let held: File = File::open(mount.join("cairn.disk"))?;
        held.lock()?;
        std::os::unix::fs::symlink(&mount, &directory)?;
        until_said(cluster, "disk list", |said| {
            said.contains("failed") && !said.contains("is not there any more")
        })?;
        drop(held);
        until_said(cluster, "disk list", |said| {
            !said.contains("failed") && !said.contains("recovering")
        })?;
        check(cluster, 200)?;
        cluster.engines[0].kill()
    })
}

#[test]
fn a_missing_disk_is_not_recreated_and_a_copy_is_opened_only_when_it_is_complete() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let [directory, away]: [PathBuf; 2] = ["pool", "away"].map(|name| cluster.dir().join(name));
        let command: String = add(&directory, "--size 100MiB --reserve 0%");
        cluster.refused(&command, "does not exist")?;
        fs::create_dir(&directory)?;
        cairn(cluster, &command)?;
        cairn(cluster, "volume create v --size 8MiB --replicas 1 --pool files")?;
        write(cluster, 0..8)?;
        let replica: Value = cluster.volume("v")?["replicas"][0].take();
        let lost: &str = replica["disk_id"].as_str().context("the replica has no disk")?;
        let start_without = |cluster: &mut Cluster| -> Result<()> {
            cluster.engines[0].kill()?;
            fs::rename(&directory, &away)?;
            fs::create_dir(&directory)?;
            cluster.start_engines()?;
            until_said(cluster, "disk list", |said| said.contains("is not there any more"))?;
            cluster.refused(&command, "mount its filesystem")?;
            ensure!(fs::read_dir(&directory)?.next().is_none());
            Ok(())
        };
        start_without(cluster)?;
        // A copy as qemu-img makes it: sparse, and with its full length from the start.
        let file: PathBuf = directory.join("cairn.disk");
        let (bytes, copy): (Vec<u8>, File) = (fs::read(away.join("cairn.disk"))?, File::create(&file)?);
        copy.set_len(bytes.len() as u64)?;
        copy.write_all_at(&bytes[..MIB as usize], 0)?;
        cluster.refused(&command, "is open for writing")?;
        for (at, piece) in (0..).step_by(MIB as usize).zip(bytes.chunks(MIB as usize)) {
            if piece != &ZEROS[..piece.len()] {
                copy.write_all_at(piece, at)?;
            }
        }
        drop(copy);
        cairn(cluster, &command)?;
        ensure!(
            file.metadata()?.blocks() * 512 >= bytes.len() as u64,
            "it is still sparse"
        );
        cluster.refused(&add(&away, "--size 200MiB --reserve 0%"), "is a copy of")?;
        fs::remove_dir_all(&away)?;
        until_said(cluster, "status", |said| said.contains("All is well"))?;
        check(cluster, 8)?;
        start_without(cluster)?;
        File::create(directory.join("cairn.disk"))?;
        ensure!(cairn(cluster, &command)?.contains("100 MiB"));
        cluster.engines[0].kill()?;
        cluster.start_engines()?;
        until_said(cluster, "disk list", |said| said.matches("cairn.disk").count() > 1)?;
        cluster.refused(
            &format!("disk remove a:{}", file.display()),
            &format!("{lost} (missing)"),
        )
    })
}

#[test]
fn memory_other_files_and_other_nodes_disks_are_refused() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let directory: PathBuf = cluster.dir().join("pool");
        let (command, file): (String, PathBuf) = (
            add(&directory, "--size 100MiB --reserve 0%"),
            directory.join("cairn.disk"),
        );
        cluster.refused(&add(Path::new("/dev/shm"), "--size 40MiB"), "tmpfs")?;
        std::os::unix::fs::symlink("elsewhere", &directory)?;
        cluster.refused(&command, "is behind the link")?;
        fs::remove_file(&directory)?;
        fs::create_dir(&directory)?;
        cluster.refused(&format!("disk add a:{}", directory.display()), "needs a size")?;
        fs::write(&file, "somebody's notes")?;
        cluster.refused(&command, "is not a Cairn disk")?;
        ensure!(fs::read(&file)? == b"somebody's notes");
        fs::remove_file(&file)?;
        cairn(cluster, &command)?;
        cluster.engines[0].kill()?;
        let of_b: [String; 2] = [command.replace(" a:", " b:"), format!("disk add b:{}", file.display())];
        let from_b = |words: &String| cluster.command(words).run();
        for words in &of_b {
            ensure!(from_b(words)?.text().contains("is a disk of another node"), "{words}");
        }
        Ok(())
    })
}

//! A directory that hangs fails its backups within their timeout, is reported, and stops no other target. A log that hangs stops no
//! worker.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Child;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::{full_socket, system};
use cairn_tests::freezer::Freezer;
use cairn_tests::{Cluster, MIB, Running, Tool, s3, wait};

use crate::sites::TIMEOUT;
use crate::user::{add_vault, await_volume, cairn, json, noisy, read, restores, typed};

fn hasty(cluster: &Cluster, words: &str) -> Tool {
    s3::as_user(cluster.cairn(), cluster.dir())
        .args(["--timeout", "10s", "backup"])
        .args(words.split(' '))
}

#[test]
fn a_frozen_directory_fails_its_backup_and_serves_again_when_it_thaws() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        let mut freezer: Freezer = Freezer::mount(&cluster.dir().join("usb"), 64 * MIB)?;
        json(cluster, "target add usb dir usb/repository --recovery-key-file usb.key")?;
        freezer.freeze()?;
        // The kernel lets no process end while it writes to a frozen filesystem, so its message counts.
        let mut stuck: Child = hasty(cluster, "create data --to usb --name late").start()?;
        let mut lines = BufReader::new(stuck.stderr.take().context("no pipe")?).lines();
        let error = thread::spawn(move || lines.find_map(|line| line.ok().filter(|line| line.starts_with("error"))));
        wait::until_true("the backup fails", TIMEOUT, || Ok(error.is_finished()))?;
        let said: String = error.join().ok().flatten().context("no error")?;
        ensure!(said.contains("has not answered"), "{said}");
        json(cluster, "create data --to vault")?;
        let status: String = cluster.run(&["status", "-o", "json"])?.stdout;
        ensure!(status.contains("BackupFailed"), "{status}");
        freezer.thaw()?;
        stuck.wait()?;
        json(cluster, "create data --to usb --name good")?;
        restores(cluster, "usb/data@good", &data)
    })
}

#[test]
fn a_command_exits_without_waiting_for_a_read_that_hangs() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        // Opening a pipe without a writer blocks, as a read from a file server that has gone does.
        for file in crate::user::files(&cluster.dir().join("vault")) {
            fs::remove_file(&file)?;
            Tool::new(system("mkfifo")).arg(&file).ok()?;
        }
        hasty(cluster, "create data --to vault").exits_with(5, &["has not answered"])?;
        let status: String = cluster.run(&["status", "-o", "json"])?.stdout;
        ensure!(status.contains("BackupFailed"), "{status}");
        Ok(())
    })
}

#[test]
fn a_worker_whose_log_is_not_read_archives_and_recalls() -> Result<()> {
    with_fresh(&alone().with_settings("usage_interval_s = 1\n"), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        let (_reader, log) = full_socket()?;
        let _worker = Running(cairn(cluster, "backup serve").stderr(log).start()?);
        typed(cluster, "volume set data --sleep-target vault --sleep-after 2s")?;
        await_volume(cluster, "data", |volume| volume["asleep"] == true)?;
        ensure!(wait::until("it wakes", TIMEOUT, || read(cluster, "data"))? == data);
        Ok(())
    })
}

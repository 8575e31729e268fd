//! Real read errors cost what changed bytes cost, and nothing once they have passed.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_skip::skip;
use cairn_tests::cluster::with;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, rot, wait};
use serde_json::Value;

use crate::failing_disk::await_listed;
use crate::faulty_disk::FaultyDisk;
use crate::lost_blocks::{OFFSET, client, is_intact, lists, options, range, shows_loss_until_it_is_gone};
use crate::scene::{self, TIMEOUT};

/// The first engine's disk, and the file behind it.
struct Faulty {
    disk: FaultyDisk,
    backing: PathBuf,
}

impl Faulty {
    fn spoil(&self, content: &[u8]) -> Result<()> {
        rot::places(&self.backing, content).map(|places| self.disk.spoil(places))
    }

    /// One block in each MiB that was never written, and the first superblock.
    fn spoil_blank_space(&self) -> Result<()> {
        let content: Vec<u8> = std::fs::read(&self.backing)?;
        let blocks = (0..).step_by(4096).zip(content.as_chunks::<4096>().0);
        let blank = blocks.skip(384).step_by(256).filter(|(_, block)| **block == [0; 4096]);
        self.disk.spoil(blank.map(|(offset, _)| offset).chain([0]).collect());
        Ok(())
    }
}

fn with_faulty_disk(work: impl FnOnce(&mut Cluster, &Faulty) -> Result<()>) -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options())?;
    (0..cluster.engines.len()).try_for_each(|engine| cluster.format(engine, options().disk_bytes))?;
    let path: PathBuf = cluster.dir().join("faulty.img");
    let backing: PathBuf = std::mem::replace(&mut cluster.engines[0].config.disks[0], path.clone());
    let Ok(disk) = FaultyDisk::mount(&backing, &path) else {
        skip("it needs to mount a FUSE filesystem");
        return Ok(());
    };
    let faulty: Faulty = Faulty { disk, backing };
    cluster.found_formatted()?;
    with(cluster, |cluster| {
        cluster.ok("volume create v --size 4MiB --replicas 1 --near a")?;
        let mut writer: Client = client(cluster, 0)?;
        writer.write(OFFSET, &[rot::marked(1), rot::marked(2)].concat())?;
        writer.disconnect()?;
        let result: Result<()> = work(cluster, &faulty);
        // It cannot be unmounted while it is open, nor its folder be removed.
        let killed: Result<()> = cluster.engines[0].kill();
        drop(faulty);
        result.and(killed)
    })
}

fn scrub_exits_with(cluster: &Cluster, code: i32) -> Result<()> {
    let ran = cluster.run(&["disk", "scrub", &cluster.disk_id(0)?, "--rate", "1GiB", "--wait"])?;
    ensure!(ran.code == Some(code), "{}", ran.text());
    Ok(())
}

#[test]
fn an_unreadable_block_is_shown_as_a_changed_one_is() -> Result<()> {
    with_faulty_disk(|cluster, faulty| shows_loss_until_it_is_gone(cluster, || faulty.spoil(&rot::marked(1))))
}

#[test]
fn a_rebuild_and_a_clone_carry_an_unreadable_block_and_get_it_back() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        faulty.spoil(&rot::marked(1))?;
        cluster.ok("volume clone v twin")?;
        let clone_lacks = |bytes: Value| {
            cluster.await_volume("twin", TIMEOUT, |twin| {
                twin["origin"]["whole"] == true && twin["lost"]["bytes"] == bytes
            })
        };
        clone_lacks(4096.into())?;
        cluster.ok("volume replicas v --count 3")?;
        scene::healthy(cluster)?;
        lists(cluster, &range(true, &[]))?;
        ensure!(client(cluster, 1)?.read(OFFSET, 4096).is_err());
        ensure!(client(cluster, 1)?.read(OFFSET + 4096, 4096)? == rot::marked(2));
        scrub_exits_with(cluster, 1)?;

        faulty.disk.recover();
        wait::until("a scrub finds nothing lost", TIMEOUT, || scrub_exits_with(cluster, 0))?;
        clone_lacks(Value::Null)?;
        ensure!(Client::connect(&cluster.engines[0].nbd_tcp(), "twin")?.read(OFFSET, 4096)? == rot::marked(1));
        is_intact(cluster, 1)
    })
}

#[test]
fn a_scrub_that_repairs_every_lost_block_succeeds() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        faulty.spoil(&rot::marked(1))?;
        cluster.ok("volume clone v twin --wait")?;
        faulty.disk.recover();
        scrub_exits_with(cluster, 0)
    })
}

#[test]
fn a_repair_that_the_drive_does_not_keep_is_not_reported_as_one() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        let [vault, key]: [String; 2] = ["vault", "key"].map(|name| cluster.dir().join(name).display().to_string());
        cluster.ok(&format!(
            "backup target add vault dir {vault} --recovery-key-file {key}"
        ))?;
        cluster.ok("backup create v --to vault")?;
        faulty
            .disk
            .spoil_for_good(rot::places(&faulty.backing, &rot::marked(1))?[0]);
        scrub_exits_with(cluster, 1)?;
        let ran = cluster.run(&["volume", "repair", "v", "--from", "vault/v", "-o", "json"])?;
        ensure!(
            ran.code == Some(1) && ran.text().contains("did not keep"),
            "{}",
            ran.text()
        );
        ensure!(ran.json()?["repaired_bytes"] == 0, "{}", ran.text());
        Ok(())
    })
}

#[test]
fn a_superblock_that_is_unreadable_for_a_moment_does_not_fail_the_disk() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        faulty.disk.spoil_for_good(0);
        cluster.ok(&format!("disk scrub {} --rate 1GiB", cluster.disk_id(0)?))?;
        cluster.engines[0].await_log("superblock is corrupt", TIMEOUT)?;
        faulty.disk.recover();
        scrub_exits_with(cluster, 0)?;
        ensure!(!cluster.engines[0].log().contains("superblock cannot be repaired"));
        Ok(())
    })
}

#[test]
fn a_start_after_a_surface_scan_and_a_crash_meets_no_bad_sector() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        faulty.spoil_blank_space()?;
        cluster.ok(&format!(
            "disk scrub {} --surface --rate 1GiB --wait",
            cluster.disk_id(0)?
        ))?;
        let mut writer: Client = client(cluster, 0)?;
        (0..12).try_for_each(|_| writer.write(3 << 20, &vec![7; 1 << 20]))?;
        cluster.engines[0].kill()?;
        cluster.start_ready()?;
        is_intact(cluster, 0)
    })
}

#[test]
fn an_engine_that_stops_rewrites_what_its_next_start_could_not_read() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        faulty.spoil_blank_space()?;
        cluster.engines[0].terminate(TIMEOUT)?;
        let log: String = cluster.engines[0].log();
        if log.contains("stops before it has read") {
            skip("the machine is too slow for the pass before a stop");
            return Ok(());
        }
        cluster.start_ready()?;
        is_intact(cluster, 0)
    })
}

#[test]
fn a_structure_that_stays_unreadable_fails_the_scrub_and_the_disk() -> Result<()> {
    with_faulty_disk(|cluster, faulty| {
        // The first superblock, and the first anchor.
        for offset in [0, 64 << 10] {
            faulty.disk.spoil(vec![offset]);
            scrub_exits_with(cluster, 0)?;
            faulty.disk.spoil_for_good(offset);
            scrub_exits_with(cluster, 1)?;
            await_listed(cluster, "unstartable", None)?;
            faulty.disk.recover();
            scrub_exits_with(cluster, 0)?;
            cluster.await_output("disk list", TIMEOUT, |list| !list.contains("failing"))?;
        }
        Ok(())
    })
}

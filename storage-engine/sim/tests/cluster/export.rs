//! Exporting from a disk without its core: no acknowledged write is missing, and corruption is always reported.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::SnapshotId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::Command;
use cairn_export::{Image, Region};
use cairn_format::anchor::ANCHOR_OFFSETS;
use cairn_format::chunk;
use cairn_sim::cluster::{Cluster, Setup, checksums_of, commands};
use cairn_sim::disk::SimDisk;

use crate::common::{VOLUME, with_device};

type Checksums = BTreeMap<u64, Option<u32>>;

/// Writes blocks all over a volume, some of them twice, with two checkpoints in between.
fn written(seed: u64) -> (Cluster, Checksums) {
    let (mut cluster, _, device) = with_device(Setup::new(seed).with_small_disks(40), 4096, 3);
    let mut expected: Checksums = Checksums::new();
    for write in 1..=60_u64 {
        let (lba, data): (u64, Bytes) = (write % 45 * 89, write.to_le_bytes().repeat(512).into());
        expected.insert(lba, Some(crc32c::crc32c(&data)));
        cluster.write(0, device, lba * BLOCK_BYTES, data);
        if write == 20 || write == 40 {
            cluster.execute(0, Command::Checkpoint);
            cluster.run(Duration::from_millis(100));
        }
    }
    (cluster, expected)
}

/// The blocks, and whether the export says that it is complete.
fn export(cluster: &Cluster, node: usize) -> (Checksums, bool) {
    let region: Region<'_> = cluster.region(node);
    let image: Image<'_> = region.image(VOLUME, None).unwrap();
    let found: Checksums = checksums_of(&image);
    let is_complete: bool = image.doubts().is_empty() && found.values().all(Option::is_some);
    (found, is_complete)
}

/// The followers have not heard that the last write is committed.
#[test]
fn a_majority_has_the_last_acknowledged_write() {
    for seed in 0..4 {
        let (mut cluster, expected): (Cluster, Checksums) = written(seed);
        (0..3).for_each(|node| cluster.crash(node));
        let whole = (0..3).filter(|node| export(&cluster, *node) == (expected.clone(), true));
        assert!(whole.count() >= 2, "seed {seed}");
    }
}

#[test]
fn the_loss_of_any_one_block_is_harmless_or_reported() {
    let (mut cluster, expected): (Cluster, Checksums) = written(7);
    cluster.run(Duration::from_secs(1));
    cluster.kill(0);
    let sound: SimDisk = cluster.nodes[0].disk.clone();
    let content = |offset: u64| sound.read(offset, BLOCK_SIZE).unwrap();
    let used = (0..(40 << 20) / BLOCK_BYTES)
        .map(|block| block * BLOCK_BYTES)
        .filter(|offset| content(*offset)[..8] != [0; 8]);
    let mut reported: usize = 0;
    for offset in used {
        cluster.nodes[0].disk = sound.clone();
        if offset.is_multiple_of(3) {
            cluster.nodes[0].disk.rot(offset);
        } else {
            cluster.nodes[0].disk.spoil(offset);
        }
        let (found, is_complete): (Checksums, bool) = export(&cluster, 0);
        let wrong: usize = expected.iter().filter(|(lba, crc)| found.get(lba) != Some(crc)).count();
        assert!(!is_complete || found == expected, "the loss of byte {offset} is silent");
        assert!(
            wrong <= 1 || chunk::is_chunk(&content(offset)),
            "the loss of byte {offset} costs {wrong} blocks"
        );
        let is_redundant: bool = ANCHOR_OFFSETS.contains(&offset) || chunk::table_blocks_of(&content(offset)).is_some();
        assert!(
            is_complete || !is_redundant,
            "the older checkpoint does not make up for byte {offset}"
        );
        reported += usize::from(!is_complete);
    }
    assert!(reported >= expected.len() + 20, "only {reported} losses were reported");
}

/// The state keeps blocks of the checkpoint and of the log behind it.
#[test]
fn a_state_that_was_received_is_read_with_its_snapshots() {
    let (mut cluster, spec, device) = with_device(Setup::new(11).with_short_log(), 4096, 3);
    for write in 1..=300_u64 {
        let (lba, data): (u64, Bytes) = (
            if write < 30 { write * 100 } else { write % 50 * 20 },
            write.to_le_bytes().repeat(1024).into(),
        );
        cluster.write(0, device, lba * BLOCK_BYTES, data);
        match write {
            15 => cluster.demand(2, Command::Checkpoint),
            20 | 100 => cluster.demand(0, commands::create_snapshot(VOLUME, SnapshotId(write))),
            29 => cluster.kill(2),
            _ => {}
        }
    }
    cluster.run(Duration::from_secs(5));
    cluster.recover(2);
    cluster.quiesce(&spec);
    cluster.run(Duration::from_secs(1));
    assert!(cluster.nodes[2].caught_up_bytes > 0, "it has caught up from the log");
    assert_eq!(cluster.check_exports(2), 3);
}

//! Large maps: what a write costs with patches and incremental checkpoints, and that a start finds all of it again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockOp;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, DeviceId, GroupSpec, SpaceStatus};
use cairn_format::anchor::ANCHOR_OFFSETS;
use cairn_format::directory::Directory;
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, Setup, commands, ops};
use cairn_sim::disk::Lie;

use crate::common::{VOLUME, scrub_status, with_volume};

const LEAF: u64 = 512;
const PATTERNS: u8 = 251;
/// A fraction of every map here.
const LITTLE: u64 = 32 << 10;

/// One disk with one volume, and the pattern that each of its blocks must hold: 0 for none.
struct Disk {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
    model: Vec<u8>,
    patterns: Vec<Bytes>,
    rng: Rng,
}

impl Disk {
    /// The volume is written in full.
    fn new(seed: u64, leaves: u64, map_bytes_max: u64) -> Self {
        Self::sized(seed, leaves, map_bytes_max, leaves * 6)
    }

    fn sized(seed: u64, leaves: u64, map_bytes_max: u64, disk_mib: u64) -> Self {
        let mut setup: Setup = Setup::new(seed).with_nodes(1).with_disks(disk_mib);
        (setup.limits.map_bytes_max, setup.limits.scrub.bytes_per_s) = (map_bytes_max, 0);
        let (mut cluster, spec) = with_volume(setup, leaves * LEAF, 1);
        let mut disk: Self = Self {
            device: cluster.open(0, &spec),
            model: vec![0; spec.size_blocks as usize],
            patterns: (0..=PATTERNS).map(|pattern| vec![pattern; 1 << 20].into()).collect(),
            rng: Rng::new(seed),
            cluster,
            spec,
        };
        (0..leaves * 2).for_each(|half| disk.write(half * LEAF / 2..(half + 1) * LEAF / 2));
        disk
    }

    fn change(&mut self, blocks: Range<u64>, pattern: u8, op: BlockOp) {
        self.cluster.perform(0, self.device, op);
        self.model[blocks.start as usize..blocks.end as usize].fill(pattern);
    }

    fn write(&mut self, blocks: Range<u64>) {
        let pattern: u8 = 1 + self.rng.below(PATTERNS.into()) as u8;
        let data: Bytes =
            self.patterns[usize::from(pattern)].slice(..((blocks.end - blocks.start) * BLOCK_BYTES) as usize);
        let offset: u64 = blocks.start * BLOCK_BYTES;
        self.change(blocks, pattern, BlockOp::Write { offset, data });
    }

    fn trim(&mut self, blocks: Range<u64>) {
        let (offset, length): (u64, u64) = (blocks.start * BLOCK_BYTES, (blocks.end - blocks.start) * BLOCK_BYTES);
        self.change(blocks, 0, BlockOp::Trim { offset, length });
    }

    fn overwrite(&mut self, writes: u64) {
        for _ in 0..writes {
            let lba: u64 = self.rng.below(self.spec.size_blocks);
            self.write(lba..lba + 1);
        }
    }

    /// Checks these blocks, one by one. Returns the disk's reads.
    fn read(&mut self, blocks: impl Iterator<Item = u64>) -> u64 {
        let before: u64 = self.cluster.nodes[0].disk.reads;
        for lba in blocks {
            let found = self.cluster.read(0, self.device, lba * BLOCK_BYTES, BLOCK_SIZE);
            self.check(lba, 1, &found);
        }
        self.cluster.nodes[0].disk.reads - before
    }

    fn check(&self, first: u64, blocks: u32, found: &[u8]) {
        assert_eq!(found.len(), (blocks * BLOCK_SIZE) as usize);
        for (block, lba) in found.chunks(BLOCK_SIZE as usize).zip(first as usize..) {
            assert!(
                self.patterns[usize::from(self.model[lba])].starts_with(block),
                "block {lba}"
            );
        }
    }

    fn checkpoint(&mut self) {
        self.cluster.execute(0, Command::Checkpoint);
        self.cluster.run(Duration::from_millis(200));
    }

    fn directory(&self) -> Option<Directory> {
        self.cluster.last_table(0).unwrap().directory
    }

    /// After a power failure. Returns the reads of the start.
    fn restart(&mut self) -> u64 {
        self.cluster.crash(0);
        let before: u64 = self.cluster.nodes[0].disk.reads;
        self.cluster.recover(0);
        let reads: u64 = self.cluster.nodes[0].disk.reads - before;
        self.device = self.cluster.open(0, &self.spec);
        self.cluster.perform(0, self.device, BlockOp::Flush);
        reads
    }

    /// The count of live blocks is exact even before anything is read.
    fn verify(&mut self) {
        self.cluster.run(Duration::from_secs(3));
        let written: usize = self.model.iter().filter(|pattern| **pattern != 0).count();
        assert_eq!(self.cluster.space_of(0).live_blocks, written as u64);
        for number in 0..self.spec.size_blocks / 256 {
            let found = self.cluster.read(0, self.device, number << 20, 1 << 20);
            self.check(number * 256, 256, &found);
        }
        assert_eq!(self.cluster.space_of(0).live_blocks, written as u64);
    }

    fn restart_and_verify(&mut self) {
        self.restart();
        self.verify();
    }
}

/// Without patches, each would read a page and write one.
#[test]
fn most_random_overwrites_neither_read_nor_write_a_page() {
    const WRITES: u64 = 3000;
    let mut disk: Disk = Disk::new(1, 128, 2 * LITTLE);
    disk.overwrite(WRITES);
    let read_before: u64 = disk.cluster.space_of(0).map_pages_read;
    let mut pages: BTreeSet<(u64, u16)> = BTreeSet::new();
    for _ in 0..WRITES / 10 {
        disk.overwrite(10);
        let map = disk.cluster.nodes[0].block_map(VOLUME);
        pages.extend(map.pages().map(|page| (page.block, page.at)));
    }
    let read: u64 = disk.cluster.space_of(0).map_pages_read - read_before;
    assert!(
        read < WRITES / 3 && (pages.len() as u64) < WRITES / 4,
        "{read} read, {} written",
        pages.len()
    );
    disk.restart_and_verify();
    assert_eq!(disk.cluster.check_exports(0), 1);
}

#[test]
fn a_scan_takes_one_page_for_each_read_and_evicts_no_leaf_that_is_in_use() {
    let mut disk: Disk = Disk::new(11, 128, 2 * LITTLE);
    disk.overwrite(1000);
    disk.checkpoint();
    assert!(disk.read(0..LEAF) < LEAF + 16, "a leaf that is read again is loaded");
    let scan = || (1..128).map(|leaf| leaf * LEAF + 9);
    assert!((200..=2 * 127).contains(&disk.read(scan())));
    assert_eq!(disk.read(0..LEAF), LEAF);
    disk.cluster.nodes[0].disk.misreads_percent = 2;
    disk.read(scan().chain(scan()));
}

#[test]
fn a_lookup_reads_one_block_of_a_known_page_until_the_page_is_replaced() {
    const LEAVES: u64 = 128;
    let mut disk: Disk = Disk::new(12, LEAVES, 2 * LITTLE);
    let blocks_read = |disk: &mut Disk, slot: u64| {
        let before: u64 = disk.cluster.nodes[0].disk.bytes_read;
        disk.read((0..LEAVES).map(|leaf| leaf * LEAF + slot));
        (disk.cluster.nodes[0].disk.bytes_read - before) / BLOCK_BYTES
    };
    for writes in [LEAVES * 128, LEAVES * 32] {
        disk.overwrite(writes);
        disk.checkpoint();
        let [first, second]: [u64; 2] = [9, 400].map(|slot| blocks_read(&mut disk, slot));
        assert!(
            first > LEAVES * 5 / 2 && second < LEAVES * 9 / 4,
            "{first}, then {second}"
        );
    }
    disk.cluster.nodes[0].disk.misreads_percent = 2;
    (0..LEAF).step_by(37).for_each(|slot| _ = blocks_read(&mut disk, slot));
}

/// The volume is encrypted, so each run must also be decrypted for its own address.
#[test]
fn a_database_page_in_several_runs_is_read_without_loading_its_leaf() {
    const LEAVES: u64 = 128;
    let mut disk: Disk = Disk::new(13, LEAVES, 2 * LITTLE);
    disk.cluster.encrypt(VOLUME, 0..0);
    disk.restart();
    (0..LEAVES * 2).for_each(|half| disk.write(half * LEAF / 2..(half + 1) * LEAF / 2));
    disk.overwrite(LEAVES * 256);
    disk.checkpoint();
    disk.read(0..LEAF);
    disk.read((1..LEAVES).map(|leaf| leaf * LEAF));
    let blocks_read = |disk: &mut Disk, slot: u64, blocks: u32| {
        let before: u64 = disk.cluster.nodes[0].disk.bytes_read;
        for lba in (1..LEAVES).map(|leaf| leaf * LEAF + slot) {
            let found = disk
                .cluster
                .read(0, disk.device, lba * BLOCK_BYTES, blocks * BLOCK_SIZE);
            disk.check(lba, blocks, &found);
        }
        (disk.cluster.nodes[0].disk.bytes_read - before) / BLOCK_BYTES
    };
    for (slot, blocks) in [(40, 2), (300, 4)] {
        let read: u64 = blocks_read(&mut disk, slot, blocks);
        assert!(read < LEAVES * u64::from(4 * blocks + 5) / 4, "{read} for {blocks}");
    }
    assert_eq!(disk.read(0..LEAF), LEAF, "the leaf in use is not evicted");
    (5..=16).for_each(|blocks| _ = blocks_read(&mut disk, u64::from(blocks) * 29, blocks));
    disk.cluster.nodes[0].disk.misreads_percent = 2;
    (2..=4).for_each(|blocks| _ = blocks_read(&mut disk, u64::from(blocks) * 29, blocks));
}

/// Without the bitmap, each block that it looks at would cost a page, and each that it moves another.
#[test]
fn collection_reads_a_page_for_few_of_the_blocks_that_it_looks_at() {
    let mut disk: Disk = Disk::sized(7, 256, 4 * LITTLE, 760);
    disk.overwrite(60_000);
    let work = |disk: &mut Disk| [disk.cluster.space_of(0).map_pages_read, disk.cluster.space.moved];
    let before: [u64; 2] = work(&mut disk);
    disk.overwrite(20_000);
    let after: [u64; 2] = work(&mut disk);
    let [pages, moved]: [u64; 2] = [0, 1].map(|kind| after[kind] - before[kind]);
    eprintln!("20,000 writes: {moved} blocks moved, {pages} pages read");
    assert!(moved > 10_000 && pages < (20_000 + moved) / 4);
    disk.restart_and_verify();
    assert_eq!(disk.cluster.check_exports(0), 1);
}

#[test]
fn a_long_trim_is_applied_over_several_turns() {
    let mut disk: Disk = Disk::new(8, 256, 0);
    disk.overwrite(40_000);
    let all: u64 = disk.spec.size_blocks;
    disk.cluster.submit(0, disk.device, ops::trim(0, all * BLOCK_BYTES));
    let mut seen: BTreeSet<u64> = BTreeSet::new();
    disk.cluster.run_until(Duration::from_millis(30), |cluster| {
        seen.insert(cluster.nodes[0].block_map(VOLUME).allocated_blocks());
        false
    });
    assert_eq!(seen, BTreeSet::from([0, all / 2, all]));
}

#[test]
fn the_directory_stays_short_and_its_segments_are_freed() {
    let mut disk: Disk = Disk::new(2, 64, LITTLE);
    let (mut generations_max, mut index_max): (usize, u32) = (0, 0);
    for _ in 0..1500 {
        disk.overwrite(2);
        disk.checkpoint();
        let generations: BTreeSet<u64> = disk
            .directory()
            .unwrap()
            .chunks
            .iter()
            .map(|chunk| chunk.generation)
            .collect();
        generations_max = generations_max.max(generations.len());
        index_max = index_max.max(disk.cluster.space_of(0).index);
    }
    // A slice has 7 of 64 leaves, or 4 if both writes are to one leaf.
    assert!(
        (9..=13).contains(&generations_max) && index_max <= 2,
        "{generations_max}, {index_max}"
    );
    disk.restart_and_verify();
}

#[test]
fn a_start_in_any_part_of_a_round_finds_every_change_and_no_removed_leaf() {
    let mut disk: Disk = Disk::new(3, 32, LITTLE);
    for round in 0..40 {
        let first: u64 = disk.rng.below(32) * LEAF;
        match round % 4 {
            0 => disk.trim(first..first + LEAF),
            1 => disk.write(first..first + 3),
            2 => disk.trim(first + 7..first + 8),
            _ => disk.overwrite(3),
        }
        disk.checkpoint();
        disk.overwrite(round % 3);
        disk.restart();
        if round % 8 == 0 {
            disk.verify();
        }
    }
    disk.verify();
}

#[test]
fn a_crash_at_any_write_of_the_first_directory_loses_nothing() {
    crash_during_the_first_directory(|seed| Disk::new(seed, 16, 0));
}

#[test]
fn a_full_disk_gets_its_first_directory_through_a_crash_at_any_write() {
    crash_during_the_first_directory(|seed| {
        let mut disk: Disk = Disk::sized(seed, 21, 0, 96);
        disk.overwrite(4000);
        let space: SpaceStatus = disk.cluster.space_of(0);
        assert!(
            space.capacity_blocks - space.live_blocks < 2 * LEAF && disk.cluster.space.moved > 0,
            "{space:?}"
        );
        disk
    });
}

/// The table of version 1 is what earlier releases have stored.
fn crash_during_the_first_directory(stored: impl Fn(u64) -> Disk) {
    for writes in 0.. {
        let mut disk: Disk = stored(writes);
        disk.overwrite(300);
        disk.checkpoint();
        assert_eq!(disk.directory(), None);
        disk.cluster.nodes[0].config.limits.map_bytes_max = LITTLE;
        disk.restart();
        disk.overwrite(5);
        let done: u64 = disk.cluster.space.checkpoints;
        disk.cluster.start_command(0, Command::Checkpoint);
        for _ in 0..writes {
            let before: u64 = disk.cluster.nodes[0].disk.bytes_written;
            disk.cluster.run_until(Duration::from_secs(1), |cluster| {
                cluster.nodes[0].disk.bytes_written > before
            });
        }
        let is_done: bool = disk.cluster.space.checkpoints > done;
        disk.restart_and_verify();
        if is_done {
            return assert!(writes >= 4 && disk.directory().is_some(), "{writes}");
        }
    }
}

#[test]
fn a_start_reads_few_headers_and_survives_the_lost_write_of_an_anchor() {
    let mut disk: Disk = Disk::new(4, 64, LITTLE);
    disk.checkpoint();
    let before: u64 = disk.restart();
    let filled: u64 = disk.cluster.space_of(0).data.into();
    disk.cluster.nodes[0].disk.flip(ANCHOR_OFFSETS[0] + 20);
    assert!(
        filled > 20 && disk.restart() > before + filled,
        "with one anchor, all are read"
    );

    // A start from the checkpoint before would not look for the log in the segments that this one frees.
    disk.trim(0..63 * LEAF);
    disk.cluster.start_command(0, Command::Checkpoint);
    let is_anchoring = |cluster: &Cluster| {
        ANCHOR_OFFSETS
            .iter()
            .any(|offset| cluster.nodes[0].disk.is_writing(*offset))
    };
    assert!(disk.cluster.run_until(Duration::from_secs(1), is_anchoring));
    let old: u64 = disk.cluster.last_table(0).unwrap().next_sequence;
    disk.cluster.nodes[0].disk.lie_next = Some(Lie::Phantom);
    disk.cluster.run(Duration::from_millis(200));
    assert!(disk.cluster.last_table(0).unwrap().next_sequence > old);
    disk.overwrite(10);
    disk.restart_and_verify();
}

#[test]
fn a_corrupt_chunk_of_the_directory_is_reported_by_an_export_and_replaced_by_a_scrub() {
    let mut disk: Disk = Disk::new(6, 64, LITTLE);
    disk.checkpoint();
    disk.overwrite(2);
    disk.checkpoint();
    let oldest: u64 = disk.directory().unwrap().chunks[0].block;
    disk.cluster.nodes[0].disk.flip(oldest * BLOCK_BYTES + 100);
    let doubts = |disk: &Disk| disk.cluster.region(0).image(VOLUME, None).unwrap().doubts();
    assert!(doubts(&disk)[0].contains("the directory of the block maps is damaged"));
    disk.cluster.execute(0, commands::scrub(Some(1 << 30)));
    disk.cluster.run(Duration::from_secs(2));
    assert_eq!(doubts(&disk), [""; 0]);
    disk.restart_and_verify();
}

#[test]
fn a_volume_that_is_dropped_with_patches_frees_every_block() {
    let mut disk: Disk = Disk::new(5, 32, LITTLE);
    disk.checkpoint();
    disk.overwrite(100);
    disk.cluster.close(0, disk.device);
    // This one keeps the map until it ends.
    disk.cluster.start_command(0, Command::Checkpoint);
    disk.cluster.execute(0, Command::DropGroup(VOLUME));
    disk.cluster.run(Duration::from_secs(2));
    assert_eq!((disk.cluster.space_of(0).live_blocks, disk.directory()), (0, None));
}

/// All 16,384 leaves take more than a MiB.
#[test]
fn scrubbing_and_a_status_request_walk_a_map_in_steps() {
    let mut disk: Disk = Disk::new(9, 32, LITTLE);
    let cluster: &mut Cluster = &mut disk.cluster;
    let (spec, offset, length): (GroupSpec, u64, u64) = (cluster.spec(GroupId(3), 1 << 23, 1), 0, BLOCK_BYTES << 23);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    cluster.perform(0, device, ops::write_zeroes(offset, length, true));
    cluster.run(Duration::from_secs(2));
    let read_before: u64 = cluster.space_of(0).map_pages_read;
    cluster.call(0, device, ops::status(offset, length, 1)).unwrap();
    assert!(cluster.space_of(0).map_pages_read <= read_before + 128);
    cluster.demand(0, commands::scrub(Some(1 << 30)));
    let is_bloated = |cluster: &Cluster| cluster.nodes[0].block_map(spec.group).leaves_bytes() as u64 > 2 * LITTLE;
    assert!(!cluster.run_until(Duration::from_secs(15), is_bloated));
    assert!(scrub_status(cluster, 0).last.is_some());
}

#[test]
fn a_lower_limit_evicts_leaves_from_a_running_core() {
    let mut disk: Disk = Disk::new(10, 64, 1 << 30);
    disk.overwrite(3000);
    assert!(disk.cluster.space_of(0).map_bytes > 4 * LITTLE);
    disk.cluster.demand(0, Command::SetMapMemory(LITTLE));
    disk.overwrite(300);
    disk.checkpoint();
    assert!(disk.cluster.space_of(0).map_bytes <= LITTLE);
    disk.restart_and_verify();
}

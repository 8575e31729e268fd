//! Paging of block maps that exceed their memory limit: evicted leaves are reloaded on demand.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, CommandReply, DeviceId, IoId};
use cairn_history::rng::Rng;

use cairn_sim::cluster::{Cluster, Setup};
use cairn_sim::disk::SimDisk;

use crate::common::VOLUME;

/// 128 leaves.
const BLOCKS: u64 = 65_536;
/// So much of the map stays in memory: some leaves.
const MAP_BYTES_MAX: u64 = 16 << 10;
const WRITES: u64 = 8_000;
/// Odd, so that each write has a block of its own, and none lies behind the one before.
const STRIDE: u64 = 40_503;

fn cluster(seed: u64) -> Cluster {
    let mut setup = Setup::new(seed);
    setup.limits.map_bytes_max = MAP_BYTES_MAX;
    Cluster::new(setup)
}

const fn place(write: u64) -> u64 {
    write * STRIDE % BLOCKS
}

fn data(write: u64) -> Bytes {
    write.to_le_bytes().repeat(512).into()
}

/// A volume whose blocks are all over it, and over the disk.
fn scatter(cluster: &mut Cluster) -> DeviceId {
    let spec = cluster.create_group(VOLUME, BLOCKS, 3);
    let device = cluster.open(0, &spec);
    for write in 0..WRITES {
        cluster.write(0, device, place(write) * BLOCK_BYTES, data(write));
    }
    checkpoint(cluster);
    device
}

fn checkpoint(cluster: &mut Cluster) {
    for node in 0..3 {
        cluster.execute(node, Command::Checkpoint);
    }
    cluster.run(Duration::from_secs(1));
}

/// Reads every 13th block that was written.
fn check(cluster: &mut Cluster, node: usize, device: DeviceId) {
    for write in (0..WRITES).step_by(13) {
        let found = cluster.read(node, device, place(write) * BLOCK_BYTES, 4096);
        assert_eq!(found, data(write), "block {}", place(write));
    }
}

#[test]
fn memory_is_bounded_before_and_after_a_restart() {
    let mut cluster = cluster(1200);
    let device = scatter(&mut cluster);
    check(&mut cluster, 0, device);
    cluster.load_maps(0);
    let whole = cluster.nodes[0].block_map(VOLUME).memory_bytes() as u64;
    assert!(whole > 8 * MAP_BYTES_MAX, "the map takes {whole} bytes in all");
    cluster.run(Duration::from_secs(1));
    for node in 0..3 {
        let status = cluster.space_of(node);
        assert!(status.map_bytes <= MAP_BYTES_MAX, "node {node}: {status:?}");
        assert!(status.map_pages_read > 0, "node {node}: {status:?}");
    }
    cluster.restart_in_turn(0..3);
    cluster.run(Duration::from_secs(4));
    let spec = cluster.spec(VOLUME, BLOCKS, 3);
    let device = cluster.open(1, &spec);
    check(&mut cluster, 1, device);
    checkpoint(&mut cluster);
    for node in 0..3 {
        let status = cluster.space_of(node);
        assert!(status.map_bytes <= MAP_BYTES_MAX, "node {node}: {status:?}");
    }
    cluster.quiesce(&spec);
}

/// What the leaves name that are away is not known when the replica is dropped.
#[test]
fn a_volume_that_is_dropped_gives_back_all_its_space() {
    let mut cluster = cluster(1201);
    let device = scatter(&mut cluster);
    cluster.close(0, device);
    for node in 0..3 {
        assert_eq!(cluster.space_of(node).live_blocks, WRITES, "node {node}");
        cluster.execute(node, Command::DropGroup(VOLUME));
    }
    cluster.run(Duration::from_secs(1));
    for node in 0..3 {
        let status = cluster.space_of(node);
        assert_eq!((status.live_blocks, status.map_bytes), (0, 0), "node {node}");
    }
}

/// The blocks behind a lost page stay counted, and must not get into the counts that later starts trust.
#[test]
fn a_start_reads_no_page_and_a_lost_one_leaks_no_space() {
    let mut cluster: Cluster = cluster(1203);
    let device: DeviceId = scatter(&mut cluster);
    cluster.close(0, device);
    let restart = |cluster: &mut Cluster| {
        cluster.restart(0);
        assert_eq!(cluster.nodes[0].running_core().lost_replica(), None);
        cluster.space_of(0).live_blocks
    };
    let block: u64 = cluster.nodes[0].block_map(VOLUME).pages().last().unwrap().block;
    cluster.nodes[0].disk.spoil(block * BLOCK_BYTES);
    assert_eq!(restart(&mut cluster), WRITES);
    cluster.execute(0, Command::DropGroup(VOLUME));
    cluster.run(Duration::from_secs(2));
    assert!(cluster.space_of(0).live_blocks > 0);
    assert_eq!(restart(&mut cluster), 0);
}

/// Nobody can know what a lost part of a map said: the replica is out, and the others serve.
#[test]
fn a_replica_that_has_lost_a_part_of_its_map_is_dropped() {
    let spoil = |disk: &mut SimDisk, offset| disk.spoil(offset);
    lose_a_part_of_the_map(spoil, "cannot be read");
    // Behind the header of the frame that the leaves are in.
    let change = |disk: &mut SimDisk, offset| {
        let mut block = disk.read(offset, BLOCK_SIZE).unwrap().to_vec();
        block[200] ^= 1;
        let io = IoId(u64::MAX);
        disk.submit(io, offset, vec![block.into()]);
        assert_eq!(disk.complete(io, &mut Rng::new(1)), Some(Ok(())));
    };
    lose_a_part_of_the_map(change, "has lost what was");
}

fn lose_a_part_of_the_map(lose: impl Fn(&mut SimDisk, u64), what: &str) {
    let mut cluster = cluster(1202);
    let device = scatter(&mut cluster);
    let map = cluster.nodes[0].block_map(VOLUME);
    let blocks: BTreeSet<u64> = map.pages().map(|page| page.block).collect();
    assert!(blocks.len() > 8, "{blocks:?}");
    for block in blocks {
        lose(&mut cluster.nodes[0].disk, block * BLOCK_BYTES);
    }
    cluster.close(0, device);
    let spec = cluster.spec(VOLUME, BLOCKS, 3);
    let device = cluster.open(1, &spec);
    let mut failure: String = String::new();
    for write in 0..WRITES / 10 {
        cluster.write(1, device, place(write) * BLOCK_BYTES, data(write));
        failure.extend(
            cluster.nodes[0]
                .running_core()
                .lost_replica()
                .filter(|_| failure.is_empty()),
        );
    }
    check(&mut cluster, 1, device);
    assert!(
        failure.contains(what) && failure.contains("a part of the map of group 2"),
        "{failure}"
    );
    cluster.run(Duration::from_secs(10));
    let no_groups = Ok(CommandReply::Groups(Vec::new()));
    assert_eq!(cluster.command(0, Command::Inspect), no_groups);
    cluster.restart(0);
    assert_eq!(cluster.command(0, Command::Inspect), no_groups);
    assert_eq!(cluster.space_of(0).live_blocks, 0);
}

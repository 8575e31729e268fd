//! Corruption is contained: a lost map page costs one replica, and a corrupt log header costs nothing if a running core finds it.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, CommandReply, DeviceId, GroupSpec, GroupStatus};
use cairn_format::frame;
use cairn_sim::cluster::{Cluster, Setup, checksums_of, commands, ops};

use crate::common::checkpoint;

const HARMED: GroupId = GroupId(2);
const OTHER: GroupId = GroupId(3);
const BLOCKS: u64 = 4096;

fn data(number: u64) -> Bytes {
    (number + 1).to_le_bytes().repeat(512).into()
}

/// Writes a block in each of the 8 leaves.
fn write(cluster: &mut Cluster, node: usize, spec: &GroupSpec) {
    let device: DeviceId = cluster.open(node, spec);
    for leaf in 0..8 {
        cluster.write(node, device, leaf << 21, data(leaf));
    }
    cluster.close(node, device);
    cluster.run(Duration::from_secs(1));
}

fn check(cluster: &mut Cluster, node: usize, spec: &GroupSpec) {
    let device: DeviceId = cluster.open(node, spec);
    for leaf in 0..8 {
        assert_eq!(cluster.read(node, device, leaf << 21, BLOCK_SIZE), data(leaf));
    }
    cluster.close(node, device);
}

fn two_volumes(replicas: usize) -> (Cluster, GroupSpec, GroupSpec) {
    let mut setup: Setup = Setup::new(90).with_small_disks(64);
    setup.limits.headers_kept_max = 4;
    let mut cluster: Cluster = Cluster::new(setup);
    let harmed = cluster.create_group(HARMED, BLOCKS, replicas);
    let other = cluster.create_group(OTHER, BLOCKS, 1);
    write(&mut cluster, 0, &harmed);
    (cluster, harmed, other)
}

fn restart(cluster: &mut Cluster) {
    cluster.crash(0);
    cluster.start(0);
    cluster.run(Duration::from_millis(500));
    assert!(cluster.nodes[0].recovered.is_some(), "{:?}", cluster.nodes[0].failure);
}

fn reported(cluster: &mut Cluster) -> Option<GroupStatus> {
    let Ok(CommandReply::Groups(groups)) = cluster.command(0, Command::Inspect) else {
        panic!("no answer")
    };
    groups.into_iter().find(|status| status.spec.group == HARMED)
}

/// Node 0 starts with a damaged page of one volume. The other volume's pages are in a later chunk.
fn with_lost_page(replicas: usize, is_unreadable: bool) -> (Cluster, GroupSpec, GroupSpec) {
    let (mut cluster, harmed, other) = two_volumes(replicas);
    checkpoint(&mut cluster);
    write(&mut cluster, 0, &other);
    checkpoint(&mut cluster);
    let page = cluster.nodes[0].block_map(HARMED).pages().next().unwrap();
    let offset: u64 = page.block * BLOCK_BYTES;
    if is_unreadable {
        cluster.nodes[0].disk.spoil(offset);
    } else {
        cluster.nodes[0].disk.flip(offset + u64::from(page.at) + 40);
    }
    restart(&mut cluster);
    let status: GroupStatus = reported(&mut cluster).unwrap();
    assert!(status.membership.was_removed(status.replica), "{status:?}");
    (cluster, harmed, other)
}

/// The start never counts the blocks of that page, so they must not be freed: they share a segment with the other volume's.
#[test]
fn a_page_that_can_be_read_again_after_the_start_frees_nothing() {
    let (mut cluster, _, other) = two_volumes(3);
    checkpoint(&mut cluster);
    write(&mut cluster, 0, &other);
    checkpoint(&mut cluster);
    let page = cluster.nodes[0].block_map(HARMED).pages().next().unwrap();
    cluster.nodes[0].disk.spoil(page.block * BLOCK_BYTES);
    cluster.crash(0);
    cluster.start(0);
    let is_lost = |cluster: &Cluster| cluster.nodes[0].running_core().lost_replica().is_some();
    assert!(cluster.run_until(Duration::from_secs(1), is_lost));
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(6));
    assert_eq!(cluster.space_of(0).live_blocks, 8);
    check(&mut cluster, 0, &other);
}

#[test]
fn a_page_that_is_lost_at_a_start_costs_its_replica_only() {
    for is_unreadable in [false, true] {
        let (mut cluster, harmed, other) = with_lost_page(3, is_unreadable);
        cluster.run(Duration::from_secs(6));
        for _ in 0..2 {
            assert!(reported(&mut cluster).is_none(), "it is not dropped");
            check(&mut cluster, 0, &other);
            check(&mut cluster, 0, &harmed);
            let again = cluster.make_replica(0, &harmed, harmed.members[0].replica);
            assert!(again.is_err(), "it is made again under its number");
            restart(&mut cluster);
            cluster.nodes[0].disk.clear_unreadable();
        }
        cluster.add_replica(0, &harmed, ReplicaId(9));
    }
}

#[test]
fn the_last_replica_stays_on_the_disk_until_it_is_dropped() {
    let (mut cluster, _, other) = with_lost_page(1, false);
    write(&mut cluster, 0, &other);
    checkpoint(&mut cluster);
    cluster.run(Duration::from_secs(40));
    restart(&mut cluster);
    let found = checksums_of(&cluster.region(0).image(HARMED, None).unwrap());
    assert_eq!(found.values().flatten().count(), 7, "all but one leaf can be exported");

    // The disk fails before it would have to overwrite the replica.
    let device: DeviceId = cluster.open(0, &other);
    for _ in 0..80 {
        cluster.submit(0, device, ops::write(BLOCK_BYTES, vec![7; 255 << 12]));
        cluster.run(Duration::from_millis(50));
    }
    assert!(cluster.run_until(Duration::from_secs(40), |cluster| cluster.nodes[0].failure.is_some()));
    assert!(cluster.nodes[0].failure.take().unwrap().contains("cairn disk export"));
    assert_eq!(checksums_of(&cluster.region(0).image(HARMED, None).unwrap()), found);

    cluster.recover(0);
    cluster.execute(0, Command::DropGroup(HARMED));
    restart(&mut cluster);
    assert!(reported(&mut cluster).is_none());
    cluster.run(Duration::from_secs(40));
    write(&mut cluster, 0, &other);
}

#[test]
fn the_last_replica_resumes_if_its_page_can_be_read_again() {
    let (mut cluster, harmed, other) = with_lost_page(1, true);
    write(&mut cluster, 0, &other);
    cluster.nodes[0].disk.clear_unreadable();
    restart(&mut cluster);
    check(&mut cluster, 0, &harmed);
}

/// The offsets of the frames in node 0's first segment.
fn frames(cluster: &Cluster) -> Vec<u64> {
    let is_frame = |offset: &u64| frame::decode(&cluster.nodes[0].disk.read(*offset, BLOCK_SIZE).unwrap()).is_ok();
    (256..768).map(|block| block * BLOCK_BYTES).filter(is_frame).collect()
}

#[test]
fn a_scrub_that_finds_a_damaged_header_has_the_log_cut_past_it() {
    for place in 0..3 {
        let (mut cluster, harmed, _) = two_volumes(1);
        let frames: Vec<u64> = frames(&cluster);
        let disk = &mut cluster.nodes[0].disk;
        match place {
            0 => disk.flip((1 << 20) + 40),
            1 => disk.flip(frames[frames.len() / 2] + 77),
            _ => disk.spoil(frames[frames.len() - 3]),
        }
        cluster.execute(0, commands::scrub(None));
        cluster.run(Duration::from_secs(1));
        assert_eq!(cluster.space.checkpoints, 1);
        restart(&mut cluster);
        check(&mut cluster, 0, &harmed);
    }
}

#[test]
fn so_has_a_leader_that_reads_one_for_a_follower() {
    let (mut cluster, harmed, _) = two_volumes(3);
    cluster.crash(2);
    let before: usize = frames(&cluster).len();
    write(&mut cluster, 0, &harmed);
    write(&mut cluster, 0, &harmed);
    assert_eq!(cluster.leader(HARMED), Some(0));
    for offset in frames(&cluster).into_iter().skip(before).take(6) {
        cluster.nodes[0].disk.rot(offset);
    }
    cluster.start(2);
    cluster.run(Duration::from_secs(5));
    restart(&mut cluster);
    assert_eq!(cluster.quiesce(&harmed).len(), 3);
}

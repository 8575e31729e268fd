//! Used and nearly full disks keep serving: one test for each way in which the ledger prevents a dead end.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, Tag};
use cairn_api::ids::GroupId;
use cairn_core::event::{Command, DeviceId, SpaceStatus};
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, ops};

/// Blocks of a MiB.
pub(super) const MIB: u64 = 256;
const SEED: u64 = 1;
pub(super) const SHARED: GroupId = GroupId(2);
pub(super) const LOCAL: GroupId = GroupId(3);

static DATA: [u8; 1 << 20] = [7; 1 << 20];

fn write(lba: u64, blocks: u64) -> BlockOp {
    ops::write(lba * 4096, Bytes::from_static(&DATA[..blocks as usize * 4096]))
}

pub(super) fn in_order(size: u64, blocks: u64) -> impl Iterator<Item = BlockOp> {
    (0..size / blocks).map(move |place| write(place * blocks, blocks))
}

pub(super) fn at_random(seed: u64, size: u64, blocks: u64) -> impl Iterator<Item = BlockOp> {
    let mut rng = Rng::new(seed);
    std::iter::repeat_with(move || write(rng.below(size / blocks) * blocks, blocks))
}

/// A cluster, and the capacity of each of its disks.
fn cluster(nodes: usize, disk_mib: u64, segment_mib: u64) -> (Cluster, u64) {
    let mut setup = Setup::new(SEED).with_nodes(nodes).with_disks(disk_mib);
    setup.segment_bytes = segment_mib << 20;
    setup.limits.scrub.bytes_per_s = 0;
    let mut cluster = Cluster::new(setup);
    cluster.await_recovery();
    let capacity: u64 = cluster.space_of(0).capacity_blocks;
    (cluster, capacity)
}

/// A volume that is open on the node of its first member.
#[derive(Clone, Copy)]
pub(super) struct Volume {
    node: usize,
    device: DeviceId,
}

impl Volume {
    pub(super) fn create(cluster: &mut Cluster, group: GroupId, size: u64, members: &[usize]) -> Self {
        cluster.create_group_on(group, size, members);
        Self::open(cluster, group, size, members)
    }

    pub(super) fn open(cluster: &mut Cluster, group: GroupId, size: u64, members: &[usize]) -> Self {
        let (spec, node) = (cluster.spec_on(group, size, members), members[0]);
        let device = cluster.open(node, &spec);
        Self { node, device }
    }

    /// So many requests at a time, all of which must succeed.
    #[track_caller]
    pub(super) fn serve(self, cluster: &mut Cluster, depth: usize, ops: impl Iterator<Item = BlockOp>) {
        let Self { node, device } = self;
        let mut ops = ops.peekable();
        while ops.peek().is_some() {
            let batch = ops.by_ref().take(depth);
            let tags: Vec<Tag> = batch.map(|op| cluster.submit(node, device, op)).collect();
            for tag in tags {
                cluster.await_reply(node, device, tag, Duration::from_secs(90));
                let reply = cluster.take_reply(node, device, tag);
                assert_eq!(reply, Some(Ok(BlockReply::Done)), "{}", cluster.describe_space());
            }
        }
    }
}

/// Node 2 is 90 % full of a volume of its own. While it is away, a volume of all three nodes grows by so many percent of a disk.
fn return_to_a_grown_volume(disk_mib: u64, segment_mib: u64, percent: u64) {
    let (mut cluster, capacity) = cluster(3, disk_mib, segment_mib);
    let cluster = &mut cluster;
    let shared = Volume::create(cluster, SHARED, capacity, &[0, 1, 2]);
    let local = Volume::create(cluster, LOCAL, capacity, &[2]);
    let [own, grown] = [90, percent].map(|percent| capacity * percent / 100 / 64 * 64);
    shared.serve(cluster, 1, in_order(1, 1));
    local.serve(cluster, 8, in_order(own, 64));
    cluster.run(Duration::from_secs(2));
    cluster.crash(2);
    shared.serve(cluster, 8, in_order(grown, 64));
    cluster.start(2);
    cluster.run(Duration::from_secs(20));
    shared.serve(cluster, 8, at_random(SEED, grown, 1).take(20_000));
    let local = Volume::open(cluster, LOCAL, capacity, &[2]);
    local.serve(cluster, 8, at_random(SEED, own, 1).take(5_000));
}

#[test]
fn the_log_is_cut_when_a_state_was_abandoned() {
    return_to_a_grown_volume(512, 8, 30);
}

#[test]
fn a_follower_takes_no_more_than_its_capacity() {
    return_to_a_grown_volume(256, 4, 22);
}

#[test]
fn a_follower_catches_up_on_a_disk_whose_room_is_garbage() {
    let (mut cluster, _) = cluster(3, 768, 4);
    let cluster = &mut cluster;
    let (size, own) = (150 * MIB, 250 * MIB);
    let shared = Volume::create(cluster, SHARED, size, &[0, 1, 2]);
    let local = Volume::create(cluster, LOCAL, own, &[2]);
    shared.serve(cluster, 4, in_order(size, 64));
    local.serve(cluster, 4, in_order(own, 64));
    local.serve(cluster, 8, at_random(SEED, own, 8).take(24_576));
    cluster.run(Duration::from_secs(3));
    cluster.crash(2);
    shared.serve(cluster, 4, in_order(size, 64));
    cluster.recover(2);
    let local = Volume::open(cluster, LOCAL, own, &[2]);
    let (mut ops, end) = (at_random(SEED + 1, own, 8), cluster.now + 30 * SECOND);
    while cluster.now < end {
        local.serve(cluster, 1, ops.by_ref().take(1));
        cluster.run(Duration::from_millis(2));
    }
    let [leader, follower] = [0, 2].map(|node| cluster.status(node, SHARED).applied);
    let received_mib = cluster.nodes[2].caught_up_bytes >> 20;
    assert_eq!(follower, leader, "{received_mib} MiB were received of 150");
}

#[test]
fn volumes_are_deleted_one_after_the_other() {
    let (mut cluster, capacity) = cluster(1, 1024, 4);
    let cluster = &mut cluster;
    let size = capacity * 80 / 100 / MIB * MIB;
    let volume = Volume::create(cluster, SHARED, size, &[0]);
    let others = (3..153).map(GroupId);
    for group in others.clone() {
        cluster.create_group_on(group, 16, &[0]);
    }
    volume.serve(cluster, 64, in_order(size, 1));
    volume.serve(cluster, 32, at_random(SEED, size, 1).take(87_381));
    cluster.nodes[0].write_latency = Some((4 * MILLISECOND, 8 * MILLISECOND));
    let mut ops = at_random(SEED + 1, size, 1);
    for group in others {
        for op in ops.by_ref().take(16) {
            cluster.submit(0, volume.device, op);
        }
        cluster.start_command(0, Command::DropGroup(group));
        cluster.run(Duration::from_millis(60));
    }
    cluster.nodes[0].write_latency = None;
    cluster.run(Duration::from_secs(5));
    volume.serve(cluster, 1, ops.take(1));
}

#[test]
fn zeros_in_a_thin_volume_leave_its_neighbour_alone() {
    let (mut cluster, _) = cluster(1, 64, 2);
    let cluster = &mut cluster;
    let neighbour = Volume::create(cluster, SHARED, 4 * MIB, &[0]);
    neighbour.serve(cluster, 4, in_order(4 * MIB, 64));
    let thin = Volume::create(cluster, LOCAL, MIB << 20, &[0]);
    for gib in 0..1024 {
        // It may be refused.
        drop(cluster.call(0, thin.device, ops::write_zeroes(gib << 30, 1 << 30, true)));
    }
    neighbour.serve(cluster, 4, at_random(SEED, 4 * MIB, 16).take(1024));
}

#[test]
fn a_long_write_is_served_beside_short_ones() {
    let (mut cluster, capacity) = cluster(1, 64, 2);
    let cluster = &mut cluster;
    let size = capacity / 2 / MIB * MIB;
    let volume = Volume::create(cluster, SHARED, size, &[0]);
    volume.serve(cluster, 1, in_order(size, 64));
    volume.serve(cluster, 4, at_random(SEED, size, 8).take(2048));
    let others = [3, 4].map(|group| Volume::create(cluster, GroupId(group), 16, &[0]));
    let mut tag = None;
    for round in 0..130 {
        others.iter().for_each(|other| other.serve(cluster, 1, in_order(1, 1)));
        if round == 3 {
            tag = Some(cluster.submit(0, volume.device, write(0, MIB)));
        }
        cluster.run(Duration::from_millis(500));
    }
    let reply = cluster.take_reply(0, volume.device, tag.unwrap());
    assert_eq!(reply, Some(Ok(BlockReply::Done)), "{}", cluster.describe_space());
}

/// In order, each would see 31 others complete.
#[test]
fn no_overwrite_is_starved_by_later_ones_of_its_volume() {
    const DEPTH: usize = 32;
    for (node, lengths) in [(0, [128, 128]), (3, [128, 16])] {
        let (mut cluster, capacity): (Cluster, u64) = cluster(4, 128, 2);
        let size: u64 = capacity * 9 / 10 / MIB * MIB;
        let spec = cluster.create_group_on(SHARED, size, &[0, 1, 2]);
        let device: DeviceId = cluster.open(node, &spec);
        Volume { node, device }.serve(&mut cluster, 1, in_order(size, 128));
        let mut writers = [0, 1].map(|writer| at_random(SEED + writer, size, lengths[writer as usize]));
        let (mut waiting, mut completed): (Vec<(Tag, usize)>, usize) = (Vec::new(), 0);
        while completed < 24 * DEPTH {
            while waiting.len() < DEPTH {
                let op: BlockOp = writers[(completed + waiting.len()) % 2].next().unwrap();
                waiting.push((cluster.submit(node, device, op), completed));
            }
            assert!(cluster.run_until(Duration::from_secs(30), |cluster| {
                !cluster.nodes[node].replies.is_empty()
            }));
            waiting.retain(|(tag, _)| cluster.take_reply(node, device, *tag).map(Result::unwrap).is_none());
            completed += DEPTH - waiting.len();
            let passed: usize = waiting.first().map_or(0, |(_, before)| completed - before);
            assert!(
                passed <= 6 * DEPTH,
                "{passed} writes have passed one through node {node}"
            );
        }
    }
}

/// Node 2 fills `own_percent` of its disk in writes of `blocks`, is away while the shared volume grows to `shared_percent`, and returns.
fn returned_without_room(own_percent: u64, blocks: u64, shared_percent: u64) -> (Cluster, u64, Volume) {
    let (mut cluster, capacity): (Cluster, u64) = cluster(3, 128, 2);
    let shared: Volume = Volume::create(&mut cluster, SHARED, capacity, &[0, 1, 2]);
    let local: Volume = Volume::create(&mut cluster, LOCAL, capacity, &[2]);
    local.serve(&mut cluster, 8, in_order(capacity * own_percent / 100, blocks));
    cluster.crash(2);
    shared.serve(&mut cluster, 8, in_order(capacity * shared_percent / 100, 64));
    cluster.start(2);
    cluster.run(Duration::from_secs(20));
    (cluster, capacity, shared)
}

#[test]
fn a_follower_overdraws_only_when_the_quorum_needs_it() {
    let (mut cluster, capacity, shared) = returned_without_room(90, 64, 12);
    let space: SpaceStatus = cluster.space_of(2);
    assert!(space.used_blocks() <= capacity && space.starved == 1, "{space:?}");
    cluster.crash(1);
    shared.serve(&mut cluster, 1, std::iter::once(ops::trim(0, capacity * 4096)));
}

#[test]
fn a_follower_catches_up_once_the_volume_was_trimmed_to_fit() {
    let (mut cluster, capacity, shared) = returned_without_room(96, 16, 6);
    assert!(cluster.status(2, SHARED).applied < cluster.status(0, SHARED).applied);
    shared.serve(&mut cluster, 1, std::iter::once(ops::trim(4096, capacity / 2 * 4096)));
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.status(2, SHARED).applied, cluster.status(0, SHARED).applied);
}

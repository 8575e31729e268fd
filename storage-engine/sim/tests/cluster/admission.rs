//! What waits for a quorum or for a witness ends or says why, and leaves space to the volumes beside it.

use std::time::Duration;

use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::event::{Base, CHUNK_BLOCKS, Command, GroupSpec, HistoryStep, MemberKind};
use cairn_sim::cluster::{Cluster, Setup, commands, ops};

use crate::common::{VOLUME, base_of, supply_chunk};

const OTHER: GroupId = GroupId(3);
const BALLAST: GroupId = GroupId(100);
const WITNESS: usize = 2;
const MIB_BLOCKS: u64 = 256;
const VOLUME_MIB: u64 = 24;
const OLD: SnapshotId = SnapshotId(1);

fn write_op(mib: u64, byte: u8) -> BlockOp {
    ops::write(mib << 20, vec![byte; 1 << 20])
}

/// Writes from the start until a write fails or waits, and returns how many MiB were written.
fn write(cluster: &mut Cluster, spec: &GroupSpec, mibs: u64, byte: u8) -> u64 {
    let device = cluster.open(0, spec);
    let is_done = |mib: &u64| {
        cluster.call_within(0, device, write_op(*mib, byte), Duration::from_secs(20)) == Some(Ok(BlockReply::Done))
    };
    let written = (0..mibs).take_while(is_done).count() as u64;
    cluster.close(0, device);
    written
}

fn free_mib(cluster: &mut Cluster, node: usize) -> u64 {
    let space = cluster.space_of(node);
    space.capacity_blocks.saturating_sub(space.used_blocks()) / MIB_BLOCKS
}

fn fill_but(cluster: &mut Cluster, node: usize, left_mib: u64) {
    let spec = cluster.create_group_on(BALLAST, 1 << 16, &[node]);
    let device = cluster.open(node, &spec);
    for mib in 0..free_mib(cluster, node) - left_mib {
        cluster.perform(node, device, write_op(mib, 9));
    }
}

fn with_witness(cluster: &mut Cluster, group: GroupId, base: Option<Base>) -> GroupSpec {
    let mut spec = cluster.spec(group, VOLUME_MIB * MIB_BLOCKS, 3);
    (spec.members[WITNESS].kind, spec.base) = (MemberKind::Witness, base);
    cluster.create(&spec);
    spec
}

fn small_witness(share_mib: u64) -> Cluster {
    let mut cluster = Cluster::new(Setup::new(1).with_small_disks(160));
    fill_but(&mut cluster, WITNESS, 2 * share_mib);
    cluster
}

fn snapshot(cluster: &mut Cluster, spec: &GroupSpec) -> Base {
    assert_eq!(write(cluster, spec, VOLUME_MIB, 1), VOLUME_MIB);
    cluster.demand(0, commands::create_snapshot(VOLUME, OLD));
    cluster.run(Duration::from_secs(2));
    base_of(spec, OLD)
}

fn assert_contains(cluster: &mut Cluster, spec: &GroupSpec, byte: u8) {
    let device = cluster.open(0, spec);
    for mib in 0..VOLUME_MIB {
        cluster.assert_filled(0, device, mib << 20, 1 << 20, byte);
    }
}

/// Checks that a full witness keeps its vote, and is reported only if somebody waits. Then lets the volume go on alone.
fn go_alone(cluster: &mut Cluster, group: GroupId, is_awaited: bool) {
    let status = cluster.status(0, group);
    assert!(
        status.is_witness_full == is_awaited && status.membership.voters.len() == 3,
        "{status:?}"
    );
    cluster.start_command(0, Command::SetAloneVolumes([group].into()));
}

fn revert_that_fills_the_witness() -> (Cluster, GroupSpec) {
    let mut cluster = small_witness(20);
    let spec = with_witness(&mut cluster, VOLUME, None);
    snapshot(&mut cluster, &spec);
    assert_eq!(write(&mut cluster, &spec, VOLUME_MIB, 2), VOLUME_MIB);
    cluster.demand(0, commands::detach(&spec, true));
    cluster.run(Duration::from_secs(2));
    cluster.crash(1);
    let (snapshot, target) = (SnapshotId(2), OLD);
    let revert = Command::History(VOLUME, HistoryStep::Revert { snapshot, target });
    cluster.demand(0, revert);
    cluster.run(Duration::from_secs(10));
    assert!(cluster.status(0, VOLUME).history.obstacle.is_some());
    (cluster, spec)
}

#[test]
fn a_revert_that_fills_the_witness_goes_on_alone() {
    let (mut cluster, spec) = revert_that_fills_the_witness();
    go_alone(&mut cluster, VOLUME, true);
    cluster.run(Duration::from_secs(20));
    assert!(cluster.status(0, VOLUME).holder.is_nobody());
    assert_contains(&mut cluster, &spec, 1);
}

#[test]
fn a_revert_that_fills_the_witness_can_be_cancelled() {
    let (mut cluster, spec) = revert_that_fills_the_witness();
    cluster.demand(0, Command::History(VOLUME, HistoryStep::Cancel));
    cluster.run(Duration::from_secs(20));
    assert!(cluster.status(0, VOLUME).holder.is_nobody());
    assert_contains(&mut cluster, &spec, 2);
}

#[test]
fn flattening_that_the_witness_stops_goes_on_alone() {
    let mut cluster = small_witness(20);
    let source = with_witness(&mut cluster, VOLUME, None);
    let base = snapshot(&mut cluster, &source);
    let clone = with_witness(&mut cluster, OTHER, Some(base));
    cluster.crash(1);
    cluster.run(Duration::from_secs(10));
    go_alone(&mut cluster, OTHER, false);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.status(0, OTHER).base, None);
    assert_contains(&mut cluster, &clone, 1);
}

#[test]
fn a_restore_that_the_witness_stops_goes_on_alone() {
    let mut cluster = small_witness(20);
    let spec = with_witness(&mut cluster, VOLUME, Some(Base::backup(VOLUME_MIB * MIB_BLOCKS)));
    cluster.crash(1);
    cluster.run(Duration::from_secs(2));
    let supply = |cluster: &mut Cluster, chunk: u64| {
        cluster.run(Duration::from_millis(100));
        cluster.command(0, supply_chunk(chunk, 1)).is_ok()
    };
    let chunks = spec.size_blocks / CHUNK_BLOCKS;
    let stopped = (0..chunks).find(|chunk| !supply(&mut cluster, *chunk)).unwrap();
    go_alone(&mut cluster, VOLUME, false);
    assert!((stopped..chunks).all(|chunk| (0..100).any(|_| supply(&mut cluster, chunk))));
    assert_contains(&mut cluster, &spec, 1);
}

#[test]
fn a_volume_that_fills_its_share_of_a_witness_leaves_the_next_one_space() {
    for has_witness in [true, false] {
        let mut cluster = small_witness(10);
        let first = with_witness(&mut cluster, VOLUME, None);
        let second = match has_witness {
            true => with_witness(&mut cluster, OTHER, None),
            false => cluster.create_group(OTHER, VOLUME_MIB * MIB_BLOCKS, 3),
        };
        cluster.run(Duration::from_secs(2));
        cluster.crash(1);
        assert!((7..12).contains(&write(&mut cluster, &first, VOLUME_MIB, 1)));
        assert_eq!(write(&mut cluster, &second, 4, 2), 4);
    }
}

#[test]
fn a_witness_leaves_half_of_its_disk_to_a_volume_that_was_never_used() {
    let mut cluster = Cluster::new(Setup::new(1).with_small_disks(64));
    let spec = with_witness(&mut cluster, VOLUME, None);
    cluster.create_group_on(OTHER, MIB_BLOCKS, &[WITNESS]);
    cluster.crash(WITNESS);
    cluster.recover(WITNESS);
    cluster.run(Duration::from_secs(2));
    let free = free_mib(&mut cluster, WITNESS);
    cluster.crash(1);
    assert!((free / 4..=free / 2 + 1).contains(&write(&mut cluster, &spec, VOLUME_MIB, 1)));
}

#[test]
fn flattening_leaves_clients_a_reserve_and_ends_once_there_is_space() {
    let mut cluster = Cluster::new(Setup::new(1).with_small_disks(128));
    let source = cluster.create_group(VOLUME, VOLUME_MIB * MIB_BLOCKS, 1);
    let base = Some(snapshot(&mut cluster, &source));
    let beside = cluster.create_group(OTHER.next(), VOLUME_MIB * MIB_BLOCKS, 1);
    fill_but(&mut cluster, 0, VOLUME_MIB / 2);
    let clone = cluster.spec(OTHER, source.size_blocks, 1);
    cluster.create(&GroupSpec { base, ..clone });
    cluster.run(Duration::from_secs(20));
    assert!(cluster.status(0, OTHER).base.is_some());
    assert_eq!(write(&mut cluster, &beside, 2, 2), 2);
    let ballast = cluster.spec(BALLAST, 1 << 16, 1);
    let (device, length) = (cluster.open(0, &ballast), VOLUME_MIB << 20);
    cluster.perform(0, device, BlockOp::Trim { offset: 0, length });
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.status(0, OTHER).base, None);
}

/// Leaves `volumes` without a quorum on node 0, each with 16 MiB in flight, and overwrites a volume beside them.
fn overwrite_beside_stranded(disk_mib: u64, left_mib: u64, volumes: u64, nodes: &[usize]) {
    let mut cluster = Cluster::new(Setup::new(volumes).with_small_disks(disk_mib).with_nodes(5));
    let stranded = Vec::from_iter((0..volumes).map(|number| cluster.create_group(GroupId(10 + number), 4096, 3)));
    let mibs = free_mib(&mut cluster, 0) - left_mib;
    let beside = cluster.create_group_on(VOLUME, mibs * MIB_BLOCKS, nodes);
    assert_eq!(write(&mut cluster, &beside, mibs, 1), mibs);
    let devices = Vec::from_iter(stranded.iter().map(|spec| cluster.open(0, spec)));
    for device in &devices {
        cluster.write(0, *device, 0, vec![1; 4096]);
    }
    cluster.run(Duration::from_secs(2));
    (1..3).for_each(|node| cluster.crash(node));
    for (mib, device) in (0..16).flat_map(|mib| devices.iter().map(move |device| (mib, *device))) {
        cluster.submit(0, device, write_op(mib, 2));
    }
    cluster.run(Duration::from_millis(100));
    for round in 2..5 {
        let written = write(&mut cluster, &beside, mibs, round);
        assert_eq!(written, mibs, "{volumes} volumes: {}", cluster.describe_space());
    }
    let status = cluster.status(0, stranded[0].group);
    assert!(status.last > status.committed, "nothing was tested");
    (1..3).for_each(|node| cluster.start(node));
    cluster.run(Duration::from_secs(20));
    assert!(cluster.status(0, stranded[0].group).committed >= status.last);
}

#[test]
fn uncommitted_writes_do_not_stop_overwrites_on_a_nearly_full_disk() {
    overwrite_beside_stranded(128, 18, 1, &[0]);
    overwrite_beside_stranded(128, 5, 1, &[0]);
}

#[test]
fn many_volumes_without_a_quorum_do_not_stop_a_replicated_one() {
    overwrite_beside_stranded(128, 30, 6, &[0, 3, 4]);
    // The capacity that is left covers four times the 14 MiB that stay uncommitted.
    overwrite_beside_stranded(256, 60, 12, &[0, 3, 4]);
}

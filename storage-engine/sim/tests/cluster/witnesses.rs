//! A witness beside clones, restores and recovery points, and one that returns with entries that were never committed.

use std::ops::Range;
use std::time::Duration;

use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::event::{
    Base, CHUNK_BLOCKS, Command, CommandReply, DeviceId, GroupSpec, HistoryStep, MemberKind, RestoreStep,
};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands, ops};

use crate::common::{VOLUME, base_of, leave_room, supply_chunk};

const CLONE: GroupId = GroupId(3);
const BALLAST: GroupId = GroupId(4);
const WITNESS: usize = 2;
/// A volume has 16 MiB, in chunks of 256 KiB.
const CHUNKS: u64 = 64;
const CHUNK_BYTES: u32 = 1 << 18;
const BLOCKS: u64 = CHUNKS * CHUNK_BLOCKS;
/// What is left of a small witness's disk: 14 MiB.
const ROOM_BLOCKS: u64 = 3584;

fn cluster() -> Cluster {
    let mut setup: Setup = Setup::new(1).with_small_disks(128);
    setup.limits.log_kept_max = 5;
    setup.limits.flatten_rate = 4 << 20;
    Cluster::new(setup)
}

/// The last of the nodes gets the witness.
fn create(cluster: &mut Cluster, group: GroupId, nodes: [usize; 3], base: Option<Base>) -> GroupSpec {
    let mut spec: GroupSpec = cluster.spec_on(group, BLOCKS, &nodes);
    (spec.members[2].kind, spec.base) = (MemberKind::Witness, base);
    cluster.create(&spec);
    spec
}

fn write_op(chunk: u64, byte: u8) -> BlockOp {
    ops::write(chunk * u64::from(CHUNK_BYTES), vec![byte; CHUNK_BYTES as usize])
}

const fn read_op(chunk: u64) -> BlockOp {
    ops::read(chunk * CHUNK_BYTES as u64, CHUNK_BYTES)
}

fn write(cluster: &mut Cluster, node: usize, spec: &GroupSpec, chunks: Range<u64>, byte: u8) {
    let device: DeviceId = cluster.open(node, spec);
    for chunk in chunks {
        cluster.perform(node, device, write_op(chunk, byte));
    }
    cluster.close(node, device);
}

fn check(cluster: &mut Cluster, node: usize, spec: &GroupSpec, chunks: Range<u64>, byte: u8) {
    let device: DeviceId = cluster.open(node, spec);
    for chunk in chunks {
        cluster.assert_filled(node, device, chunk * u64::from(CHUNK_BYTES), CHUNK_BYTES, byte);
    }
    cluster.close(node, device);
}

/// A snapshot of a volume that is full of sevens.
fn base_on(cluster: &mut Cluster, nodes: [usize; 3]) -> Base {
    let source: GroupSpec = create(cluster, VOLUME, nodes, None);
    write(cluster, 0, &source, 0..CHUNKS, 7);
    let snapshot: SnapshotId = SnapshotId(7);
    let leader: usize = cluster.leader(VOLUME).unwrap();
    cluster.demand(leader, commands::create_snapshot(VOLUME, snapshot));
    cluster.run(Duration::from_secs(2));
    base_of(&source, snapshot)
}

fn assert_mostly_free(cluster: &mut Cluster, group: GroupId) {
    let stored: u64 = cluster.status(WITNESS, group).space.stored();
    assert!(
        (1..ROOM_BLOCKS / 2).contains(&stored),
        "the witness stores {stored} blocks"
    );
}

#[test]
fn a_clone_never_takes_the_witness_of_its_source_for_its_base() {
    let mut cluster: Cluster = cluster();
    let base: Base = base_on(&mut cluster, [1, 2, 0]);
    let clone: GroupSpec = create(&mut cluster, CLONE, [0, 1, 2], Some(base));
    assert_eq!(cluster.leader(CLONE), Some(0), "nothing would be tested");
    check(&mut cluster, 0, &clone, 0..CHUNKS, 7);
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.status(0, CLONE).base, None);
    check(&mut cluster, 0, &clone, 0..CHUNKS, 7);
}

#[test]
fn flattening_leaves_most_of_the_witness_to_clients() {
    let mut cluster: Cluster = cluster();
    let base: Base = base_on(&mut cluster, [0, 1, 2]);
    leave_room(&mut cluster, BALLAST, WITNESS, 2 * ROOM_BLOCKS);
    cluster.run(Duration::from_secs(10));
    let clone: GroupSpec = create(&mut cluster, CLONE, [0, 1, 2], Some(base));
    cluster.crash(1);
    cluster.run(Duration::from_secs(20));
    assert_mostly_free(&mut cluster, CLONE);
    write(&mut cluster, 0, &clone, CHUNKS - 16..CHUNKS, 7);
    cluster.start(1);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.status(1, CLONE).base, None);
    check(&mut cluster, 0, &clone, 0..CHUNKS, 7);
}

/// An open volume that is being restored, beside a small witness, while its second replica is down.
fn restore_during_outage() -> (Cluster, GroupSpec, DeviceId) {
    let mut cluster: Cluster = cluster();
    leave_room(&mut cluster, BALLAST, WITNESS, 2 * ROOM_BLOCKS);
    cluster.run(Duration::from_secs(10));
    let spec: GroupSpec = create(&mut cluster, VOLUME, [0, 1, 2], Some(Base::backup(BLOCKS)));
    let device: DeviceId = cluster.open(0, &spec);
    cluster.crash(1);
    cluster.run(Duration::from_secs(2));
    (cluster, spec, device)
}

#[test]
fn a_restore_leaves_most_of_the_witness_to_clients_and_still_serves_their_reads() {
    let (mut cluster, spec, device): (Cluster, GroupSpec, DeviceId) = restore_during_outage();
    let supply = |cluster: &mut Cluster, chunk: u64| {
        cluster.run(Duration::from_millis(50));
        cluster.command(0, supply_chunk(chunk, 7))
    };
    let refused: u64 = (0..CHUNKS).find(|chunk| supply(&mut cluster, *chunk).is_err()).unwrap();
    assert_mostly_free(&mut cluster, VOLUME);
    cluster.submit(0, device, read_op(CHUNKS - 1));
    cluster.run(Duration::from_millis(200));
    let wanted = cluster.command(0, Command::Restore(VOLUME, RestoreStep::Wanted));
    assert_eq!(wanted, Ok(CommandReply::Wanted(vec![CHUNKS - 1])));
    supply(&mut cluster, CHUNKS - 1).unwrap();
    cluster.start(1);
    cluster.run(Duration::from_secs(5));
    (refused..CHUNKS).for_each(|chunk| drop(supply(&mut cluster, chunk).unwrap()));
    cluster.close(0, device);
    check(&mut cluster, 0, &spec, 0..CHUNKS, 7);
}

#[test]
fn readers_of_a_restore_leave_half_of_the_witness_to_writers() {
    let (mut cluster, _, device): (Cluster, GroupSpec, DeviceId) = restore_during_outage();
    let is_refused = |chunk: &u64| {
        cluster.submit(0, device, read_op(*chunk));
        cluster.run(Duration::from_millis(100));
        cluster.command(0, supply_chunk(*chunk, 7)).is_err()
    };
    let supplied: u64 = (0..CHUNKS).find(is_refused).unwrap() * CHUNK_BLOCKS;
    assert!(
        (ROOM_BLOCKS / 3..ROOM_BLOCKS * 2 / 3).contains(&supplied),
        "{supplied} blocks"
    );
}

#[test]
fn the_points_of_an_outage_yield_on_the_witness_and_older_ones_stay() {
    let mut cluster: Cluster = cluster();
    leave_room(&mut cluster, BALLAST, WITNESS, 2 * ROOM_BLOCKS);
    let spec: GroupSpec = create(&mut cluster, VOLUME, [0, 1, 2], None);
    for round in 1..=12 {
        if round == 2 {
            cluster.crash(1);
        }
        write(&mut cluster, 0, &spec, 0..8, round);
        let step: HistoryStep = commands::take_point(round.into());
        cluster.demand(0, Command::History(VOLUME, step));
        cluster.run(Duration::from_secs(1));
    }
    assert_eq!(cluster.status(0, VOLUME).history.oldest_point_unix_s, Some(1));
}

#[test]
fn a_witness_with_a_long_tail_of_an_old_term_catches_up_while_a_replica_is_lost() {
    let mut cluster: Cluster = cluster();
    let spec: GroupSpec = create(&mut cluster, VOLUME, [0, 1, 2], None);
    let device: DeviceId = cluster.open(0, &spec);
    cluster.run(Duration::from_secs(1));
    // Only the witness gets these writes onto its disk.
    cluster.crash(1);
    cluster.perform(0, device, write_op(0, 1));
    cluster.hang_disk(0, 10 * SECOND, false);
    for block in 0..60 {
        cluster.submit(0, device, ops::write(block * 8192, vec![1; 4096]));
    }
    cluster.run(Duration::from_millis(200));
    let tail: u64 = cluster.status(WITNESS, VOLUME).last.get();
    cluster.crash(WITNESS);
    cluster.crash(0);
    cluster.heal_disk(0);
    (0..2).for_each(|node| cluster.start(node));
    cluster.await_recovery();
    write(&mut cluster, 0, &spec, 0..20, 2);
    cluster.run(Duration::from_secs(60));
    let leader: usize = cluster.leader(VOLUME).unwrap();
    let left = cluster.status(1 - leader, VOLUME);
    assert!(
        left.last.get() < tail && left.first.get() > tail - 55,
        "{tail}: {left:?}"
    );
    cluster.crash(leader);
    cluster.recover(WITNESS);
    check(&mut cluster, 1 - leader, &spec, 0..20, 2);
}

#[test]
fn a_witness_reports_the_space_that_trims_take_and_frees_it() {
    let mut cluster: Cluster = cluster();
    let mut spec: GroupSpec = cluster.spec(VOLUME, 1 << 22, 3);
    spec.members[WITNESS].kind = MemberKind::Witness;
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    cluster.crash(1);
    for offset in (0..16).map(|gib| gib << 30) {
        let trim: BlockOp = ops::write_zeroes(offset, 1 << 30, false);
        cluster.perform(0, device, trim);
    }
    cluster.run(Duration::from_secs(1));
    assert!(cluster.status(WITNESS, VOLUME).witness_index_blocks > 500);
    cluster.start(1);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.status(WITNESS, VOLUME).witness_index_blocks, 0);
}

/// A volume that is led on node 0, which cannot exchange anything with the other replica on node 1.
fn with_broken_link() -> (Cluster, GroupSpec) {
    let mut cluster: Cluster = cluster();
    let spec: GroupSpec = create(&mut cluster, VOLUME, [0, 1, WITNESS], None);
    write(&mut cluster, 0, &spec, 0..1, 1);
    assert_eq!(cluster.leader(VOLUME), Some(0));
    cluster.block_between(0, 1);
    (cluster, spec)
}

#[test]
fn a_client_beyond_a_broken_link_is_served_with_the_writes_that_its_replica_missed() {
    let (mut cluster, spec) = with_broken_link();
    for (byte, (from, to)) in (2..).zip([(0, 1), (1, 0)]) {
        write(&mut cluster, from, &spec, 0..CHUNKS, byte);
        cluster.run(Duration::from_secs(30));
        let device: DeviceId = cluster.open(to, &spec);
        let reply = cluster.call_within(to, device, write_op(0, 9), Duration::from_secs(30));
        assert_eq!(reply, Some(Ok(BlockReply::Done)), "on node {to}");
        cluster.close(to, device);
        assert_eq!(cluster.leader(VOLUME), Some(to));
        check(&mut cluster, to, &spec, 1..CHUNKS, byte);
    }
}

#[test]
fn a_reader_beyond_a_broken_link_does_not_take_the_volume_from_its_writer() {
    let (mut cluster, spec) = with_broken_link();
    let (writer, reader): (DeviceId, DeviceId) = (cluster.open(0, &spec), cluster.open(1, &spec));
    cluster.submit(1, reader, read_op(0));
    for _ in 0..30 {
        let reply = cluster.call_within(0, writer, write_op(1, 2), Duration::from_secs(1));
        assert_eq!(reply, Some(Ok(BlockReply::Done)));
        cluster.run(Duration::from_secs(1));
        assert_eq!(cluster.leader(VOLUME), Some(0));
    }
}

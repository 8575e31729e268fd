//! Defragmentation: ranges that clients read in many fragments are rewritten sequentially, with their content unchanged.

use std::time::Duration;

use cairn_core::event::DeviceId;

use cairn_sim::cluster::{Cluster, Setup};

use crate::common::{VOLUME, with_device};

const BLOCK: u64 = 4096;
const MIB: u64 = 1 << 20;
/// What is overwritten here and there, and read from end to end.
const READ: u64 = 4 * MIB;
/// The same where so much is written that most of it may leave the log.
const READ_LONG: u64 = 32 * MIB;

fn write(cluster: &mut Cluster, device: DeviceId, offset: u64, length: u64, byte: u8) {
    cluster.write(0, device, offset, vec![byte; usize::try_from(length).unwrap()]);
}

/// Writes so much in one piece, and then four blocks in ten again, in an order that has nothing to do with the volume's. Gives what each block
/// holds.
fn write_in_pieces(cluster: &mut Cluster, device: DeviceId, length: u64) -> Vec<u8> {
    let mut bytes = vec![1_u8; usize::try_from(length / BLOCK).unwrap()];
    for offset in (0..length).step_by(1 << 18) {
        write(cluster, device, offset, 1 << 18, 1);
    }
    for number in 0..length / BLOCK * 4 / 10 {
        let block = number * 389 % (length / BLOCK);
        let byte = u8::try_from(2 + number % 200).unwrap();
        write(cluster, device, block * BLOCK, BLOCK, byte);
        bytes[usize::try_from(block).unwrap()] = byte;
    }
    bytes
}

/// Reads all of it in long reads, and says how many of the leader's disk that took.
fn read_through(cluster: &mut Cluster, device: DeviceId, bytes: &[u8]) -> u64 {
    let leader = cluster.leader(VOLUME).unwrap();
    let before = cluster.nodes[leader].disk.reads;
    for offset in (0..bytes.len() as u64 * BLOCK).step_by(1 << 20) {
        let length = 1 << 20;
        let found = cluster.read(0, device, offset, length);
        for (block, expected) in found
            .chunks(4096)
            .zip(&bytes[usize::try_from(offset / BLOCK).unwrap()..])
        {
            assert!(
                block.iter().all(|byte| byte == expected),
                "a block of the MiB at {offset}"
            );
        }
    }
    cluster.nodes[leader].disk.reads - before
}

/// Nothing else reads the disk, and the log has at most so many segments.
fn setup(seed: u64, window_segments_max: u32) -> Setup {
    let mut setup = Setup::new(seed).with_small_disks(256);
    setup.limits.scrub.bytes_per_s = 0;
    setup.limits.space.window_segments_max = Some(window_segments_max);
    setup
}

#[test]
fn what_is_read_in_many_pieces_lies_together_after_a_while() {
    let mut setup = setup(41, 2);
    setup.limits.ordering.after_reads = 2;
    let (mut cluster, spec, device) = with_device(setup, 32 * MIB / BLOCK, 3);
    let bytes = write_in_pieces(&mut cluster, device, READ);
    // What is still in the log is not moved.
    for offset in (READ..READ + 16 * MIB).step_by(1 << 18) {
        write(&mut cluster, device, offset, 1 << 18, 9);
    }
    let before = read_through(&mut cluster, device, &bytes);
    for _ in 0..20 {
        cluster.run(Duration::from_secs(2));
        read_through(&mut cluster, device, &bytes);
    }
    cluster.run(Duration::from_secs(10));
    let after = read_through(&mut cluster, device, &bytes);
    assert!(before > 150, "it should have been in many pieces: {before} reads");
    assert!(after <= 16, "{after} reads of the disk for 4 MiB, {before} before");
    let written = cluster.space.ordered * BLOCK;
    assert!(
        written <= 2 * READ,
        "{written} bytes were written to put {READ} in order"
    );
    cluster.quiesce(&spec);
    cluster.restart_in_turn(0..3);
    cluster.await_leader(VOLUME, Duration::from_secs(10));
    let device = cluster.open(0, &spec);
    let after = read_through(&mut cluster, device, &bytes);
    assert!(after < before, "a restart does not bring the disorder back");
    cluster.quiesce(&spec);
}

/// Nothing else moves the log on: what it keeps for followers that were away would stay in pieces for good.
#[test]
fn what_is_no_longer_written_leaves_the_log_to_be_put_in_order() {
    let (mut cluster, spec, device) = with_device(setup(43, 64), READ_LONG / BLOCK, 3);
    let bytes = write_in_pieces(&mut cluster, device, READ_LONG);
    let before = read_through(&mut cluster, device, &bytes);
    for _ in 0..30 {
        read_through(&mut cluster, device, &bytes);
        cluster.run(Duration::from_secs(5));
    }
    let after = read_through(&mut cluster, device, &bytes);
    assert!(before > 3000, "it should have been in many pieces: {before} reads");
    assert!(after <= 128, "{after} reads of the disk for 32 MiB, {before} before");
    cluster.quiesce(&spec);
}

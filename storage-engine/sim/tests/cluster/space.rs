//! Checkpoints and garbage collection: overwritten and trimmed space is reclaimed, and a restart begins at the last checkpoint.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, BlockReply};
use cairn_core::event::DeviceId;

use cairn_sim::cluster::{Cluster, Setup, ops};

use crate::common::with_device;

const LENGTH: u64 = 64 << 10;

fn write_op(slot: u64, byte: u8) -> BlockOp {
    ops::write(slot * LENGTH, vec![byte; LENGTH as usize])
}

fn check(cluster: &mut Cluster, node: usize, device: DeviceId, values: &[u64]) {
    for (slot, value) in values.iter().enumerate() {
        cluster.assert_filled(node, device, slot as u64 * LENGTH, LENGTH as u32, (value % 251) as u8);
    }
}

/// Otherwise a disk would be full after it was written once.
#[test]
fn a_volume_is_overwritten_many_times_its_disk() {
    for seed in 900..903 {
        let (setup, slots) = (Setup::new(seed).with_small_disks(96), 400_u64);
        let (mut cluster, spec, device) = with_device(setup, slots * LENGTH / 4096, 3);
        let mut values = vec![0; slots as usize];
        let mut draw = seed;
        for value in 1..6000_u64 {
            draw = draw
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let slot = (draw >> 33) % slots;
            cluster.perform(0, device, write_op(slot, (value % 251) as u8));
            values[slot as usize] = value;
        }
        check(&mut cluster, 0, device, &values);
        cluster.quiesce(&spec);
        cluster.restart_in_turn(0..3);
        cluster.run(Duration::from_secs(4));
        let device = cluster.open(1, &spec);
        check(&mut cluster, 1, device, &values);
        cluster.quiesce(&spec);
    }
}

/// Trims free what they cover, on every replica, again and again.
#[test]
fn a_pool_is_filled_and_trimmed_ten_times() {
    let (setup, slots) = (Setup::new(910).with_small_disks(96), 2000_u64);
    let (mut cluster, spec, device) = with_device(setup, slots * LENGTH / 4096, 3);
    let mut filled = Vec::new();
    for round in 0..10 {
        let mut slot = 0;
        loop {
            match cluster.call(0, device, write_op(slot, round + 1)) {
                Ok(BlockReply::Done) => slot += 1,
                Err(BlockError::NoSpace) => break,
                other => panic!("round {round} slot {slot}: {other:?}"),
            }
        }
        filled.push(slot);
        cluster.assert_filled(0, device, (slot - 1) * LENGTH, LENGTH as u32, round + 1);
        cluster.perform(0, device, ops::trim(0, slot * LENGTH));
    }
    let (least, most) = (filled.iter().min().unwrap(), filled.iter().max().unwrap());
    assert!(*least > 900, "at least 56 of 96 MiB: {filled:?}");
    assert!(most - least <= most / 10, "as much every time: {filled:?}");
    cluster.quiesce(&spec);
}

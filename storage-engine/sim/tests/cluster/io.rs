//! Block device semantics, checked against a reference model.

use std::time::Duration;

use cairn_api::block::{Allocation, BlockError, BlockOp, BlockReply};
use cairn_api::ids::GroupId;
use cairn_core::event::{Command, DeviceId};

use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, SECOND, Setup, ops, read_bytes};

use crate::common::{VOLUME, under_load, with_device, with_volume};

const BLOCKS: u64 = 600;

/// Does the same to the device and to the model, and compares what is read.
fn random_request(cluster: &mut Cluster, node: usize, device: DeviceId, model: &mut [u8], rng: &mut Rng) {
    let size = model.len() as u64;
    let length = [1, 511, 512, 4096, 9000, 40_960, 300 * 4096][rng.pick(7)];
    let length = rng.between(1, length).min(size);
    let offset = if rng.chance(40) {
        rng.below((size - length) / 4096 + 1) * 4096
    } else {
        rng.below(size - length + 1)
    };
    let offset = offset.min(size - length);
    let range = offset as usize..(offset + length) as usize;
    match rng.below(10) {
        0..4 => {
            let byte = rng.draw() as u8;
            let data: Vec<u8> = (0..length).map(|i| byte.wrapping_add((i % 251) as u8)).collect();
            model[range].copy_from_slice(&data);
            cluster.write(node, device, offset, data);
        }
        4 => {
            let whole = (offset.div_ceil(4096) * 4096) as usize..((offset + length) / 4096 * 4096) as usize;
            if whole.start < whole.end {
                model[whole].fill(0);
            }
            cluster.perform(node, device, BlockOp::Trim { offset, length });
        }
        5 => {
            model[range].fill(0);
            let op = ops::write_zeroes(offset, length, rng.chance(50));
            cluster.perform(node, device, op);
        }
        6 => cluster.perform(node, device, BlockOp::Flush),
        _ => {
            let reply = cluster.call(node, device, ops::read(offset, length as u32));
            assert!(read_bytes(reply) == model[range], "{length} bytes at {offset} differ");
        }
    }
}

#[test]
fn every_gateway_agrees_with_a_vec_of_bytes() {
    for seed in 0..4 {
        let (mut cluster, spec) = with_volume(Setup::new(seed), BLOCKS, 3);
        if seed % 2 == 1 {
            cluster.encrypt(VOLUME, 0..0);
        }
        let mut rng = Rng::new(seed);
        let mut model = vec![0; (BLOCKS * 4096) as usize];
        for node in 0..3 {
            let device = cluster.open(node, &spec);
            for _ in 0..120 {
                random_request(&mut cluster, node, device, &mut model, &mut rng);
            }
            cluster.close(node, device);
            cluster.run(Duration::from_millis(200));
        }
        for node in 0..3 {
            let device = cluster.open(node, &spec);
            let reply = cluster.call(node, device, ops::read(0, model.len() as u32));
            assert!(read_bytes(reply) == model, "node {node} reads something else");
        }
        cluster.quiesce(&spec);
    }
}

#[test]
fn a_volume_of_one_replica_works_and_survives_a_crash() {
    let (mut cluster, spec) = with_volume(Setup::new(11).with_nodes(2), BLOCKS, 1);
    // Through the node without a replica: every request crosses a link.
    let device = cluster.open(1, &spec);
    let mut rng = Rng::new(11);
    let mut model = vec![0; (BLOCKS * 4096) as usize];
    for _ in 0..150 {
        random_request(&mut cluster, 1, device, &mut model, &mut rng);
    }
    cluster.crash(0);
    cluster.run(Duration::from_millis(300));
    cluster.start(0);
    for _ in 0..50 {
        random_request(&mut cluster, 1, device, &mut model, &mut rng);
    }
    assert!(cluster.read(1, device, 0, model.len() as u32) == model);
}

#[test]
fn five_replicas_work() {
    let (mut cluster, mut load) = under_load(Setup::new(12).with_nodes(5), BLOCKS, 5, 3, SECOND);
    cluster.crash(0);
    cluster.crash(1);
    load.run(&mut cluster, 3 * SECOND);
    cluster.start(0);
    cluster.start(1);
    load.drain(&mut cluster, 20 * SECOND);
    assert!(load.history.acknowledged > 100);
    load.verify_all(&mut cluster, 0);
    cluster.quiesce(&load.spec);
}

#[test]
fn many_long_writes_at_once_are_served() {
    let (mut cluster, spec, device) = with_device(Setup::new(13), 16 * 256, 3);
    let tags: Vec<_> = (0..16_u64)
        .map(|i| cluster.submit(0, device, ops::write(i << 20, vec![i as u8 + 1; 1 << 20])))
        .collect();
    let done = cluster.run_until(Duration::from_secs(20), |cluster| {
        tags.iter()
            .all(|tag| cluster.nodes[0].replies.contains_key(&(device, *tag)))
    });
    assert!(done, "16 writes of 1 MiB are not done within 20 s");
    for i in 0..16_u64 {
        cluster.assert_filled(0, device, i << 20, 1 << 20, i as u8 + 1);
    }
    cluster.quiesce(&spec);
}

#[test]
fn sectors_of_one_block_written_at_once_all_stay() {
    let (mut cluster, spec) = with_volume(Setup::new(14), BLOCKS, 3);
    let devices = [cluster.open(1, &spec), cluster.open(1, &spec)];
    for round in 0..20_u8 {
        let tags: Vec<_> = (0..8_u64)
            .map(|i| {
                let device = devices[(i % 2) as usize];
                let op = ops::write(4096 + i * 512, vec![round * 8 + i as u8 + 1; 512]);
                (device, cluster.submit(1, device, op))
            })
            .collect();
        let done = cluster.run_until(Duration::from_secs(20), |cluster| {
            tags.iter().all(|key| cluster.nodes[1].replies.contains_key(key))
        });
        assert!(done);
        let bytes = cluster.read(1, devices[0], 4096, 4096);
        for i in 0..8_u8 {
            assert_eq!(
                bytes[usize::from(i) * 512],
                round * 8 + i + 1,
                "sector {i} of round {round}"
            );
        }
    }
}

#[test]
fn allocation_is_told_in_bytes() {
    let (mut cluster, _, device) = with_device(Setup::new(15), BLOCKS, 3);
    cluster.write(0, device, 8192, vec![1; 4096]);
    let zero = ops::write_zeroes(12_288, 8192, true);
    cluster.perform(0, device, zero);
    let mut extents_up_to = |most| match cluster.call(0, device, ops::status(100, 40_000, most)) {
        Ok(BlockReply::Status(extents)) => extents,
        other => panic!("no status: {other:?}"),
    };
    let got: Vec<(u64, Allocation)> = extents_up_to(16)
        .iter()
        .map(|extent| (extent.length, extent.allocation))
        .collect();
    let hole = 40_100 - 20_480;
    let expected = [
        (8092, Allocation::Hole),
        (4096, Allocation::Data),
        (8192, Allocation::Zero),
        (hole, Allocation::Hole),
    ];
    assert_eq!(got, expected);
    assert_eq!(extents_up_to(1).len(), 1);
}

#[test]
fn requests_outside_the_volume_are_refused() {
    let (mut cluster, spec) = with_volume(Setup::new(16), BLOCKS, 3);
    let device = cluster.open(2, &spec);
    let size = BLOCKS * 4096;
    for op in [
        ops::write(size - 1, vec![0; 2]),
        ops::read(size, 1),
        ops::trim(4096, u64::MAX),
        ops::write_zeroes(u64::MAX - 1, 4, false),
    ] {
        let reply = cluster.call(2, device, op);
        assert!(matches!(reply, Err(BlockError::OutOfRange { .. })), "{reply:?}");
    }
}

#[test]
fn groups_come_and_go_and_repeating_it_is_harmless() {
    let (mut cluster, spec) = with_volume(Setup::new(17), BLOCKS, 3);
    cluster.add_replica(0, &spec, spec.members[0].replica);
    let other = cluster.create_group(GroupId(3), BLOCKS, 3);
    let device = cluster.open(0, &other);
    cluster.write(0, device, 0, vec![9; 4096]);
    for node in 0..3 {
        cluster.execute(node, Command::DropGroup(VOLUME));
        cluster.execute(node, Command::DropGroup(VOLUME));
    }
    cluster.restart_in_turn(0..3);
    for node in &cluster.nodes {
        let summary = node.recovered.as_ref().unwrap();
        assert_eq!(summary.groups, [GroupId(3)], "a dropped group comes back");
    }
    let again = cluster.make_replica(0, &spec, spec.members[0].replica);
    assert!(
        again.is_err(),
        "a dropped replica is made anew under its number: {again:?}"
    );
    let device = cluster.open(1, &other);
    cluster.assert_filled(1, device, 0, 4096, 9);
}

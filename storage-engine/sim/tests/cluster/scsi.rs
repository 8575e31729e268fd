//! The operations that only iSCSI uses: compare-and-write, and the replicated table of persistent reservations.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, BlockReply, RESERVATIONS_BYTES_MAX, Tag};
use cairn_core::event::{Command, DeviceId, GroupSpec};
use cairn_sim::cluster::{Cluster, Setup, ops, read_bytes};

use crate::common::{VOLUME, with_volume};

fn cluster(seed: u64) -> (Cluster, GroupSpec) {
    with_volume(Setup::new(seed).with_short_log(), 256, 3)
}

#[test]
fn one_of_several_compare_and_writes_wins_although_the_leader_fails() {
    for seed in 0..12 {
        let (mut cluster, spec) = cluster(seed);
        let leader: usize = cluster.leader(VOLUME).unwrap();
        let node: usize = (leader + 1) % 3;
        let device: DeviceId = cluster.open(node, &spec);
        let swap = |byte: u8| BlockOp::CompareAndWrite {
            offset: 3584,
            data: [vec![0; 1024 + 600], vec![byte; 424]].concat().into(),
        };
        let tags: [Tag; 3] = [1, 2, 3].map(|byte| cluster.submit(node, device, swap(byte)));
        cluster.run(Duration::from_micros(seed * 400));
        cluster.crash(leader);
        cluster.run(Duration::from_secs(15));
        let replies: [BlockReply; 3] = tags.map(|tag| cluster.take_reply(node, device, tag).unwrap().unwrap());
        assert_eq!(
            replies,
            [
                BlockReply::Done,
                BlockReply::Miscompare(600),
                BlockReply::Miscompare(600)
            ]
        );
        let found = cluster.read(node, device, 4183, 426);
        assert_eq!(found, [vec![0], vec![1; 424], vec![0]].concat());
    }
}

#[test]
fn reservations_survive_replay_checkpoints_and_a_state_transfer() {
    let (mut cluster, spec) = cluster(20);
    for (round, is_left_behind) in [(1, false), (2, true)] {
        let table: Vec<u8> = vec![round; RESERVATIONS_BYTES_MAX];
        let device: DeviceId = cluster.open(0, &spec);
        cluster.crash(2);
        cluster
            .call(
                0,
                device,
                BlockOp::Reservations {
                    replace: Some(table.clone()),
                },
            )
            .unwrap();
        for _ in 0..if is_left_behind { 400 } else { 0 } {
            cluster.call(0, device, ops::write(0, vec![1; 65536])).unwrap();
            cluster.run(Duration::from_millis(10));
        }
        cluster.start(2);
        cluster.quiesce(&spec);
        assert_eq!(cluster.nodes[2].caught_up_bytes > 0, is_left_behind);
        for _ in 0..2 {
            cluster.restart_together(0..3);
            let device: DeviceId = cluster.open(0, &spec);
            assert_eq!(
                read_bytes(cluster.call(0, device, BlockOp::Reservations { replace: None })),
                table
            );
            for node in cluster.quiesce(&spec) {
                cluster.demand(node, Command::Checkpoint);
                cluster.run(Duration::from_secs(2));
                assert_eq!(cluster.last_table(node).unwrap().groups[0].reservations, table);
            }
        }
    }
}

#[test]
fn a_former_holder_cannot_change_the_reservations() {
    let (mut cluster, spec) = cluster(21);
    let [old, new]: [DeviceId; 2] = [0, 1].map(|node| cluster.open(node, &spec));
    let store = |byte: u8| BlockOp::Reservations {
        replace: Some(vec![byte]),
    };
    cluster.call(0, old, store(1)).unwrap();
    cluster.isolate(0);
    let late: Tag = cluster.submit(0, old, store(9));
    cluster.demand(1, Command::Detach { spec, force: true });
    cluster.heal();
    cluster.run(Duration::from_secs(10));
    assert!(matches!(
        cluster.take_reply(0, old, late),
        Some(Err(BlockError::Fenced { .. }))
    ));
    assert_eq!(
        read_bytes(cluster.call(1, new, BlockOp::Reservations { replace: None })),
        [1][..]
    );
}

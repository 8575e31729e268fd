//! A loss that a client has met is listed after any crash.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::DeviceId;
use cairn_sim::cluster::{Cluster, SECOND};

use crate::common::VOLUME;
use crate::lost_blocks::{is_readable, on_small_disks, rot, write};

fn written(replicas: usize) -> (Cluster, DeviceId) {
    let (mut cluster, _, device) = on_small_disks(replicas, 1024);
    write(&mut cluster, device, 0..200);
    (cluster, device)
}

fn listed(cluster: &mut Cluster) -> u64 {
    let leader = cluster.await_leader(VOLUME, Duration::from_secs(20));
    cluster.status(leader, VOLUME).lost.blocks()
}

#[test]
fn a_power_loss_right_after_a_failed_read_hides_nothing() {
    // The second loss comes within the pause that follows the checkpoint for the first.
    for (replicas, losses) in [(1, &[3][..]), (1, &[3, 130]), (1, &[3, 4]), (3, &[3]), (3, &[3, 130])] {
        let (mut cluster, device) = written(replicas);
        for lba in losses {
            rot(&mut cluster, 0..replicas, *lba);
            assert!(!is_readable(&mut cluster, device, *lba));
        }
        for node in 0..replicas {
            cluster.nodes[node].disk.hold_back();
            cluster.crash(node);
        }
        // Another replica leads, if there is one.
        (1..replicas).for_each(|node| cluster.start(node));
        cluster.run(Duration::from_secs(5));
        cluster.start(0);
        cluster.run(Duration::from_secs(8));
        assert_eq!(listed(&mut cluster), losses.len() as u64, "{replicas} replicas");
    }
}

#[test]
fn a_loss_that_is_stored_costs_no_further_checkpoint() {
    let (mut cluster, device) = written(1);
    rot(&mut cluster, 0..1, 3);
    assert!(!is_readable(&mut cluster, device, 3));
    let checkpoints = cluster.space.checkpoints;
    (0..5).for_each(|_| assert!(!is_readable(&mut cluster, device, 3)));
    assert_eq!(cluster.space.checkpoints, checkpoints);
}

#[test]
fn a_read_fails_in_the_end_although_its_loss_cannot_be_stored() {
    let (mut cluster, device) = written(1);
    rot(&mut cluster, 0..1, 3);
    // No write hangs, but a checkpoint takes longer than a client should wait.
    cluster.nodes[0].write_latency = Some((9 * SECOND, 9 * SECOND + 1));
    let (offset, length, checkpoints) = (3 * BLOCK_BYTES, BLOCK_SIZE, cluster.space.checkpoints);
    let reply = cluster.call(0, device, BlockOp::Read { offset, length });
    assert!(matches!(reply, Err(BlockError::Io(_))), "{reply:?}");
    assert_eq!(cluster.space.checkpoints, checkpoints, "nothing was tested");
}

//! What hibernation must not cost: failover time, wakefulness of attached volumes, or reads without a lease.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{Command, DeviceId, GroupSpec};
use cairn_sim::cluster::{Cluster, MILLISECOND, Setup, commands, ops};

use crate::common::write_block;

const VOLUME: GroupId = GroupId(2000);

fn hibernating(cluster: &Cluster) -> usize {
    cluster
        .nodes
        .iter()
        .flat_map(|node| &node.core)
        .filter(|core| core.is_hibernating(VOLUME))
        .count()
}

/// A volume that is attached at a node, and has not been used for a while. Node 3 has no replica.
fn attached(seed: u64, node: usize, idle_ticks: u32) -> (Cluster, DeviceId) {
    let mut setup: Setup = Setup::new(seed).with_nodes(4);
    setup.timing.idle_ticks = idle_ticks;
    let mut cluster: Cluster = Cluster::new(setup);
    let spec = cluster.create_group(VOLUME, 16, 3);
    let device: DeviceId = cluster.open(node, &spec);
    cluster.perform(node, device, write_block(0, 7));
    cluster.run(Duration::from_millis(6000 + seed * 7 % 150));
    (cluster, device)
}

fn failover_ms(cluster: &mut Cluster, device: DeviceId) -> u64 {
    let began: u64 = cluster.now;
    cluster.crash(cluster.leader(VOLUME).unwrap());
    cluster.perform(3, device, write_block(0, 7));
    (cluster.now - began) / MILLISECOND
}

#[test]
fn failover_takes_no_longer_from_hibernation() {
    let [awake, hibernated]: [u64; 2] = [(u32::MAX, 0), (20, 3)].map(|(idle_ticks, expected)| {
        let mut times: Vec<u64> = (0..101)
            .map(|seed| {
                let (mut cluster, device) = attached(seed, 3, idle_ticks);
                assert_eq!(hibernating(&cluster), expected);
                failover_ms(&mut cluster, device)
            })
            .collect();
        times.sort_unstable();
        times[50]
    });
    println!("median failover in simulated time: {awake} ms awake, {hibernated} ms from hibernation");
    assert!(hibernated <= awake + 50, "more than a tick slower");
}

#[test]
fn an_attached_volume_wakes_before_many_unused_ones() {
    let (mut cluster, _) = attached(1, 3, 20);
    for number in 2..300 {
        cluster.create_group(GroupId(number), 16, 3);
    }
    cluster.run(Duration::from_secs(3));
    assert_eq!((cluster.leader(VOLUME), hibernating(&cluster)), (Some(0), 3));
    cluster.crash(3);
    cluster.crash(0);
    assert!(cluster.run_until(Duration::from_millis(1100), |cluster| hibernating(cluster) == 0));
    assert!(cluster.nodes[1].running_core().is_hibernating(GroupId(299)));
    cluster.await_leader(GroupId(299), Duration::from_secs(5));
}

#[test]
fn an_attachment_is_kept_without_waking_anybody() {
    let (mut cluster, _) = attached(2, 3, 20);
    assert!(!cluster.run_until(Duration::from_secs(30), |cluster| hibernating(cluster) < 3));
    let spec: GroupSpec = cluster.spec(VOLUME, 16, 3);
    assert!(cluster.command(1, Command::Detach { spec, force: false }).is_err());
}

#[test]
fn a_volume_that_is_only_read_stays_awake() {
    let (mut cluster, device) = attached(3, 0, 20);
    for _ in 0..30 {
        cluster.call(0, device, ops::read(0, 4096)).unwrap();
        cluster.run(Duration::from_millis(300));
        assert_eq!(hibernating(&cluster), 0);
    }
}

#[test]
fn a_hibernating_leader_leaves_a_disk_that_avoids_leading() {
    for command in [Command::AvoidLeading(true), Command::HandOver] {
        let (mut cluster, _) = attached(4, 3, 20);
        let leader: usize = cluster.leader(VOLUME).unwrap();
        cluster.start_command(leader, command);
        cluster.run(Duration::from_millis(200));
        assert!(cluster.leader(VOLUME).is_some_and(|next| next != leader));
    }
}

#[test]
fn a_hibernating_leader_without_a_quorum_steps_down() {
    let (mut cluster, _) = attached(5, 3, 20);
    let leader: usize = cluster.leader(VOLUME).unwrap();
    (1..3).for_each(|step| cluster.crash((leader + step) % 3));
    assert!(cluster.run_until(Duration::from_millis(2200), |cluster| cluster.leader(VOLUME).is_none()));
}

#[test]
fn only_a_point_that_is_needed_wakes_a_volume() {
    let (mut cluster, _) = attached(6, 3, 20);
    for (unix_s, wakes) in [(6000, true), (6060, false)] {
        for node in 0..3 {
            cluster.start_command(node, Command::History(VOLUME, commands::take_point(unix_s)));
        }
        assert_eq!(
            cluster.run_until(Duration::from_secs(1), |cluster| hibernating(cluster) < 3),
            wakes
        );
        cluster.run(Duration::from_secs(3));
    }
}

//! Disks of 8 GiB that fill up, long before rebalancing begins.

use cairn_api::ids::GroupId;

use super::{GIB, Scene};
use crate::samples::{add_volume, disk, node, record};
use crate::{Command, DiskRecord, NodeRecord};

impl Scene {
    fn volume(&mut self, size_gib: u64, written_mib: u64, nodes: &[u8]) -> GroupId {
        let name = format!("w{}", self.written.len());
        let group: GroupId = add_volume(&mut self.catalogue, &name, size_gib * GIB, nodes);
        self.written.insert(group, written_mib << 20);
        self.made();
        group
    }

    /// Its number is ten more than the node's.
    fn add_disk(&mut self, number: u8, size_gib: u64) {
        let mut own: NodeRecord = record(number);
        own.disks.push(DiskRecord {
            id: disk(number + 10),
            path: "/dev/large".to_owned(),
            size_bytes: size_gib * GIB,
            ..own.disks[0].clone()
        });
        self.run(Command::RegisterNode(own));
    }
}

#[test]
fn all_replicas_of_an_attached_volume_move_to_larger_disks_of_their_own_nodes() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        let mut scene = Scene::new(4, &[]);
        scene.user = Some(node(1));
        let group: GroupId = scene.volume(20, 7000, nodes);
        (1..=4).for_each(|number| scene.add_disk(number, 32 * u64::from(number)));
        scene.settle();
        let mut disks = scene.disks_of(group);
        disks.sort();
        assert_eq!(disks, Vec::from_iter(nodes.iter().map(|number| disk(number + 10))));
    }
}

#[test]
fn the_cheapest_replicas_move_and_no_more_than_needed() {
    let mut scene = Scene::new(3, &[]);
    let groups: [GroupId; 5] = [1, 300, 400, 1300, 5000].map(|mib| scene.volume(8, mib, &[1]));
    scene.poll(0);
    scene.poll(1);
    scene.settle();
    assert_eq!(
        groups.map(|group| scene.nodes_of(group) != [1]),
        [false, true, true, false, false]
    );
}

#[test]
fn growth_moves_a_volume_early_only_if_it_can_outgrow_its_disk_and_another_is_better() {
    for (size_gib, before_mib, other_gib, moves) in [
        (20, 1000, 32, true),
        (20, 4990, 32, false),
        (6, 1000, 32, false),
        (20, 1000, 8, false),
    ] {
        let mut scene = Scene::new(3, &[]);
        let group: GroupId = scene.volume(size_gib, before_mib, &[1]);
        scene.add_disk(1, other_gib);
        scene.settle();
        scene.written.insert(group, 5000 << 20);
        scene.planner.watch(&scene.catalogue, &scene.seen(), scene.now);
        assert!(!moves || scene.planner.is_plan_due(&scene.catalogue, scene.now));
        scene.settle();
        assert_eq!(
            scene.disks_of(group) != [disk(1)],
            moves,
            "{size_gib} {before_mib} {other_gib}"
        );
    }
}

#[test]
fn the_spread_over_zones_is_not_traded_for_space() {
    let mut scene = Scene::new(4, &[]);
    scene.add_disk(4, 32);
    scene.zones("xyzz");
    let group: GroupId = scene.volume(20, 7000, &[1, 2, 3]);
    scene.settle();
    assert_eq!(scene.nodes_of(group), [1, 2, 4]);
}

#[test]
fn a_replica_that_cannot_leave_a_filling_disk_is_explained() {
    let mut scene = Scene::new(3, &[]);
    let id: GroupId = scene.volume(20, 7000, &[1, 2, 3]);
    scene.settle();
    let plan = scene.explain(id).plan;
    assert!(plan.starts_with("its disk on n1 is 85% full, and no disk"), "{plan}");
}

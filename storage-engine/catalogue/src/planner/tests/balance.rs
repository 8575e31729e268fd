//! Zones, pools, partners and the balance.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use proptest::prelude::*;

use super::{GIB, Scene};
use crate::Command;
use crate::layout::{Layout, PARTNERS_MAX};
use crate::names::DEFAULT_POOL;
use crate::placement::{self, PlacementRequest};
use crate::samples::{add_volume, disk, node, record};
use crate::tests::fixtures::{FIRST, with_two_disks};

fn balance(scene: &mut Scene) -> u64 {
    let before: u64 = scene.planner.findings().balance_moves;
    scene.poll(0);
    scene.poll(1799);
    assert_eq!(
        scene.planner.findings().balance_moves,
        before,
        "it waits for more nodes"
    );
    scene.poll(1);
    scene.settle();
    assert!(scene.planner.findings().is_at_rest);
    scene.planner.findings().balance_moves - before
}

#[test]
fn a_sixth_node_gets_its_share_of_500_volumes_and_no_replica_moves_in_vain() {
    let mut scene = Scene::new(5, &[]);
    for (number, first) in (0..500).zip((0_u8..5).cycle()) {
        add_volume(
            &mut scene.catalogue,
            &format!("v{number}"),
            20 << 20,
            &[0, 1, 2].map(|next| (first + next) % 5 + 1),
        );
    }
    scene.stored_bytes = 20 << 20;
    assert_eq!(balance(&mut scene), 0);
    scene.run(Command::RegisterNode(record(6)));
    let moves: u64 = balance(&mut scene);
    let counts = [1, 2, 3, 4, 5, 6].map(|number| scene.catalogue.replicas_on(disk(number)).count() as u64);
    assert_eq!(moves, counts[5]);
    // A twentieth of a disk is 20.5 of them.
    assert!(counts.iter().all(|count| count.abs_diff(counts[5]) <= 21), "{counts:?}");
}

#[test]
fn a_strict_volume_waits_for_a_third_zone_and_another_one_goes_there_later() {
    let mut scene = Scene::new(4, &[&[1, 2, 4], &[1, 2, 4]]);
    scene.zones("abbc");
    scene.set_strict(FIRST);
    let strict = PlacementRequest {
        is_strict: true,
        ..PlacementRequest::new(3, DEFAULT_POOL)
    };
    let places = placement::place(&scene.catalogue, &scene.seen(), &strict).unwrap();
    assert_eq!(
        BTreeSet::from_iter(places.iter().map(|(node, _)| *node)),
        [1, 3, 4].map(node).into()
    );
    scene.silence(&[4]);
    scene.run(Command::GiveUpDisk(disk(4)));
    scene.settle();
    assert_eq!(
        [FIRST, FIRST.next()].map(|group| scene.nodes_of(group)),
        [[1, 2, 4], [1, 2, 3]]
    );
    assert!(scene.waiting().contains("no further zone has a disk"));
    let refusal = placement::place(&scene.catalogue, &scene.seen(), &strict).unwrap_err();
    assert!(
        refusal.to_string().contains("needs healthy nodes in three zones"),
        "{refusal}"
    );
    scene.run(Command::RegisterNode(record(5)));
    scene.zones("abbcc");
    scene.settle();
    assert_eq!(balance(&mut scene), 1, "the second volume");
    assert!(
        scene
            .catalogue
            .groups()
            .all(|group| group.is_on(node(1)) && group.is_on(node(5)))
    );
}

#[test]
fn a_volume_moves_to_another_pool_on_the_same_nodes() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    for number in 1..=3 {
        let mut own = with_two_disks(number);
        "cold".clone_into(&mut own.disks[1].pool);
        scene.run(Command::RegisterNode(own));
    }
    scene.send(FIRST, "cold");
    scene.settle();
    let volume = &scene.catalogue.volumes[&FIRST];
    assert_eq!(scene.disks_of(FIRST), [11, 12, 13].map(disk));
    assert_eq!((scene.catalogue.pool_of(volume), &volume.policy.pool), ("cold", &None));
}

#[test]
fn a_cluster_that_began_with_one_node_gets_a_meta_group_of_three() {
    let mut scene = Scene::new(1, &[]);
    for (number, expected) in [(2, &[1][..]), (3, &[1, 2, 3])] {
        scene.run(Command::RegisterNode(record(number)));
        balance(&mut scene);
        assert_eq!(scene.nodes_of(GroupId::META), expected);
    }
}

#[test]
fn disks_of_a_large_cluster_have_few_partners_and_fill_evenly() {
    let mut scene = Scene::new(120, &[]);
    scene.zones(&"abc".repeat(40));
    let mut layout = Layout::new(&scene.catalogue, &scene.seen());
    for number in 0..3000_u64 {
        let chosen = placement::choose(&layout, &PlacementRequest::new(3, DEFAULT_POOL));
        assert_eq!(BTreeSet::from_iter(chosen.iter().map(|own| own.node.zone())).len(), 3);
        let disks: Vec<DiskId> = chosen.iter().map(|own| own.disk.id).collect();
        (0..3).for_each(|count| layout.add(disks[count], &disks[..count], (1 + number * 37 % 101) << 20));
    }
    let partners: Vec<usize> = layout.disks.values().map(|own| own.partners.len()).collect();
    assert!(
        partners.iter().all(|count| (8..=PARTNERS_MAX + 6).contains(count)),
        "{partners:?}"
    );
    let free = layout.disks.values().map(|own| own.unprovisioned_bytes());
    assert!(free.clone().max().unwrap() - free.min().unwrap() < i128::from(8 * GIB / 10));
}

#[test]
fn a_thousand_nodes_come_to_rest() {
    let mut scene = Scene::new(30, &[]);
    for (number, first) in (0..100).zip((1_u8..30).step_by(3).cycle()) {
        add_volume(
            &mut scene.catalogue,
            &format!("v{number}"),
            8 * GIB,
            &[first, first + 1, first + 2],
        );
    }
    for number in 31..=1000_u128 {
        let mut own = record(1);
        (own.id, own.name, own.disks[0].id) = (
            NodeId::from_bytes(number.to_be_bytes()),
            format!("n{number}"),
            DiskId::from_bytes(number.to_be_bytes()),
        );
        scene.catalogue.nodes.insert(own.id, own);
    }
    assert_eq!(
        balance(&mut scene),
        270,
        "each of the first thirty keeps one of its ten"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn the_balance_ends_with_every_group_in_as_many_zones_as_there_can_be(
        zones in "[a-d]{8}",
        disks in prop::collection::vec(1_u64..20, 8),
        volumes in prop::collection::vec((1_u64..40, prop::sample::subsequence(Vec::from_iter(1_u8..=8), 3)), 1..25),
    ) {
        let mut scene = Scene::new(8, &[]);
        scene.zones(&zones);
        for (id, size) in scene.catalogue.nodes.clone().keys().zip(disks) {
            scene.catalogue.nodes.update(*id, |record| record.disks[0].size_bytes = size * GIB);
        }
        for (number, (size, places)) in volumes.iter().enumerate() {
            add_volume(&mut scene.catalogue, &format!("v{number}"), size * GIB, places);
        }
        balance(&mut scene);
        for group in scene.catalogue.groups() {
            let own: BTreeSet<&str> = group.members.iter().map(|member| scene.catalogue.nodes[&member.node].zone()).collect();
            prop_assert_eq!(own.len(), BTreeSet::from_iter(zones.chars()).len().min(group.members.len()));
        }
    }
}

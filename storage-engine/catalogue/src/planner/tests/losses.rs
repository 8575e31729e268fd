//! Nodes and disks that become unreachable, are declared lost, and return.

use std::time::Duration;

use cairn_api::ids::GroupId;

use super::{GIB, Scene};
use crate::samples::{add_volume, disk, node, record, run};
use crate::tests::fixtures::{FIRST, assert_refused, delete_volume, move_replica, replace_disk};
use crate::vote::Verdict;
use crate::{Command, Domain, MaintenanceCommand};

fn lose(scene: &mut Scene, nodes: &[u8]) {
    scene.silence(nodes);
    scene.poll(0);
    scene.poll(600);
}

#[test]
fn what_a_lost_node_had_is_spread_over_the_others_and_the_node_is_forgotten() {
    let mut scene = Scene::new(6, &[&[1, 2, 3], &[1, 4, 5], &[1, 6, 2], &[1, 3, 4], &[5, 6, 2]]);
    scene.silence(&[1]);
    scene.poll(0);
    scene.poll(599);
    assert!(!scene.catalogue.is_lost_or_replaced(disk(1)));
    scene.poll(1);
    assert_eq!(
        scene.catalogue.replacements[&disk(1)].left,
        5,
        "four volumes and the meta group"
    );
    scene.settle();
    assert!(!scene.catalogue.nodes.contains_key(&node(1)) && scene.catalogue.is_removed(disk(1)));
    let gained = [(2, 3), (3, 2), (4, 2), (5, 2), (6, 2)]
        .map(|(number, before)| scene.catalogue.replicas_on(disk(number)).count() - before);
    assert_eq!(
        gained.iter().filter(|count| **count == 1).count(),
        4,
        "each to another disk: {gained:?}"
    );
    assert!(
        scene
            .catalogue
            .groups()
            .all(|group| scene.nodes_of(group.id).len() == if group.volume.is_some() { 3 } else { 5 })
    );
}

#[test]
fn without_another_node_volumes_wait_for_one_that_may_have_the_old_name() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    lose(&mut scene, &[3]);
    assert_eq!(
        scene.waiting().matches("no other node has a healthy disk").count(),
        2,
        "the meta group and the volume"
    );
    let mut newcomer = record(4);
    newcomer.name = "n3".to_owned();
    scene.run(Command::RegisterNode(newcomer));
    assert_eq!(scene.catalogue.node_by_name("n3").unwrap().id, node(4));
    scene.settle();
    assert_eq!((scene.nodes_of(FIRST), scene.waiting().as_str()), (vec![1, 2, 4], ""));
    assert_refused(
        run(&mut scene.catalogue, &Command::RegisterNode(record(3))),
        "node name 'n3' belongs to",
    );
}

#[test]
fn a_disk_that_returns_is_kept_with_what_it_still_has() {
    let mut scene = Scene::new(4, &[&[1, 2, 3], &[3]]);
    lose(&mut scene, &[3]);
    assert!(scene.waiting().contains("the volume has no quorum"));
    assert_eq!(scene.catalogue.moves().count(), 2);
    scene.run(delete_volume(FIRST.next()));
    assert_eq!(scene.catalogue.volumes.len(), 1, "nobody waits for a disk that is gone");
    scene.silence(&[]);
    scene.poll(1);
    assert_eq!(scene.catalogue.volumes[&FIRST].replicas_planned(), 3);
    scene.settle();
    assert_eq!(
        [FIRST, GroupId::META].map(|group| scene.nodes_of(group)),
        [[1, 2, 3]; 2]
    );
    // Also after everything was rebuilt elsewhere, and its node was forgotten.
    lose(&mut scene, &[3]);
    scene.settle();
    assert!(scene.catalogue.is_removed(disk(3)));
    scene.silence(&[]);
    scene.run(Command::RegisterNode(record(3)));
    scene.poll(1);
    add_volume(&mut scene.catalogue, "new", GIB, &[3]);
}

#[test]
fn a_successor_that_is_lost_on_the_way_gets_one_itself_and_few_come_at_a_time() {
    let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 3]);
    scene.stored_bytes = GIB;
    lose(&mut scene, &[3]);
    assert_eq!(scene.catalogue.moves().count(), 2);
    scene.run(Command::RegisterNode(record(5)));
    lose(&mut scene, &[3, 4]);
    scene.settle();
    assert!(
        scene
            .catalogue
            .groups()
            .all(|group| scene.nodes_of(group.id) == [1, 2, 5])
    );
    assert!(scene.catalogue.is_removed(disk(3)) && scene.catalogue.is_removed(disk(4)));
}

#[test]
fn a_repair_leaves_the_last_tenth_of_a_disk() {
    let mut scene = Scene::new(4, &[&[1, 2, 4]]);
    scene.stored_bytes = 8 * GIB * 91 / 100;
    lose(&mut scene, &[4]);
    scene.assert_waiting("a tenth to spare");
    scene.stored_bytes = 8 * GIB * 89 / 100;
    scene.settle();
    assert_eq!(scene.nodes_of(FIRST), [1, 2, 3]);
}

#[test]
fn a_disk_that_was_declared_lost_can_still_be_replaced_by_one_that_somebody_names() {
    let mut scene = Scene::new(5, &[&[1, 2, 3], &[1, 2, 3]]);
    scene.silence(&[3]);
    scene.run(Command::GiveUpDisk(disk(3)));
    scene.run(move_replica(FIRST, scene.catalogue.volumes[&FIRST].replicas[2].id, 4));
    scene.run(replace_disk(3, 5));
    assert_eq!(scene.catalogue.replacements[&disk(3)].left, 3);
    scene.settle();
    assert!(scene.catalogue.is_removed(disk(3)));
    assert_eq!(
        [FIRST, FIRST.next()].map(|group| scene.nodes_of(group)),
        [[1, 2, 4], [1, 2, 5]]
    );
}

#[test]
fn a_disk_that_has_failed_or_whose_place_another_one_has_is_not_waited_for_long() {
    for (has_failed, is_displaced, expected_s) in [(true, false, 10), (false, true, 30), (false, false, 600)] {
        let mut scene = Scene::new(3, &[]);
        let mut renewed = record(3);
        renewed.disks[0].id = disk(if is_displaced { 9 } else { 3 });
        scene.run(Command::RegisterNode(renewed));
        let mut seen = scene.seen();
        seen.capacities.remove(&disk(3));
        seen.failed.extend(has_failed.then_some(disk(3)));
        let lost = (0..1000).find(|at| {
            !scene
                .planner
                .watch(&scene.catalogue, &seen, Duration::from_secs(*at))
                .is_empty()
        });
        assert_eq!(lost, Some(expected_s));
    }
}

#[test]
fn a_node_that_its_watchers_hear_is_not_lost() {
    let mut scene = Scene::new(4, &[]);
    scene.silence(&[4]);
    let mut seen = scene.seen();
    seen.verdicts.insert(
        node(4),
        Verdict {
            silent: Duration::ZERO,
            watchers: 3,
        },
    );
    for at in [0, 10_000] {
        assert_eq!(
            scene.planner.watch(&scene.catalogue, &seen, Duration::from_secs(at)),
            []
        );
    }
}

#[test]
fn many_silent_nodes_a_zone_or_a_rack_are_an_outage_for_an_hour() {
    for (silent, outage) in [
        (&[4][..], None),
        (&[4, 8], None),
        (&[4, 5, 8], Some("3 of 8 nodes")),
        (&[7, 8], Some("all nodes of zone 'b'")),
        (&[5, 6], Some("all nodes of rack 'r'")),
    ] {
        let mut scene = Scene::new(8, &[]);
        scene.zones("aaaaaabb");
        for node in [5, 6].map(node) {
            scene.run(MaintenanceCommand::LocateNode {
                node,
                domain: Domain {
                    zone: "a".to_owned(),
                    rack: "r".to_owned(),
                },
            });
        }
        lose(&mut scene, silent);
        let told = scene.planner.findings().outage.as_ref();
        assert_eq!(told.and_then(|text| text.split(" are ").next()), outage);
        assert_eq!(scene.catalogue.replacements.is_empty(), outage.is_some());
        scene.poll(3000);
        assert_eq!(scene.catalogue.replacements.len(), silent.len());
    }
}

#[test]
fn the_last_node_to_return_from_an_outage_is_waited_for() {
    let mut scene = Scene::new(6, &[]);
    lose(&mut scene, &[5, 6]);
    scene.silence(&[6]);
    scene.poll(1);
    scene.poll(299);
    assert!(!scene.catalogue.is_lost_or_replaced(disk(6)));
    scene.poll(1);
    assert!(scene.catalogue.is_lost_or_replaced(disk(6)));
}

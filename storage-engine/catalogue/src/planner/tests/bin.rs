//! Volumes in the bin outlast the nodes and disks that leave, and lose single replicas to disks that need space.

use cairn_api::ids::GroupId;

use super::{GIB, Scene};
use crate::bin::{Eviction, choose_evictions, spare_replica, unreachable_to_shed};
use crate::placement::{self, PlacementRequest};
use crate::planner::admission;
use crate::redundancy::{Presence, has_one_copy};
use crate::samples::{add_volume, disk, node, run};
use crate::tests::fixtures::{FIRST, assert_refused, move_replica, put_in_bin, via_log};
use crate::{Command, Fate, Item, PlacementCommand, TenancyCommand, Terms, UndoCommand, VolumeRecord};

/// All volumes are in the bin, and were deleted in this order.
fn binned(nodes: u8, volumes: &[&[u8]]) -> Scene {
    let mut scene = Scene::new(nodes, volumes);
    scene.made();
    for number in 0..volumes.len() as u64 {
        scene.run(put_in_bin(GroupId(FIRST.0 + number), None, number, u64::MAX));
    }
    scene
}

fn settle(scene: &mut Scene) {
    for _ in 0..3 {
        scene.poll(5);
        scene.end_moves();
        scene.drop_removed();
    }
}

#[test]
fn a_volume_without_a_quorum_outlasts_the_removal_of_its_nodes() {
    let mut scene = binned(4, &[&[4]]);
    scene.run(PlacementCommand::SetFate {
        node: node(4),
        fate: Fate::Removed,
    });
    scene.lose(&[4]);
    settle(&mut scene);
    assert_eq!(scene.catalogue.bin().len(), 1);
    assert!(scene.planner.findings().waiting.is_empty());
}

#[test]
fn a_removed_node_returns_with_the_last_replicas_of_live_and_deleted_volumes() {
    let mut scene = binned(4, &[&[4]]);
    add_volume(&mut scene.catalogue, "live", GIB, &[4]);
    scene.made();
    let replicas = |scene: &Scene| Vec::from_iter(scene.catalogue.volumes.values().map(VolumeRecord::members));
    let before = replicas(&scene);
    scene.run(PlacementCommand::SetFate {
        node: node(4),
        fate: Fate::Removed,
    });
    scene.lose(&[4]);
    settle(&mut scene);
    assert!(scene.catalogue.is_lost_or_replaced(disk(4)));
    assert_eq!(replicas(&scene), before);
    scene.silence(&[]);
    scene.poll(1);
    assert!(!scene.catalogue.is_lost_or_replaced(disk(4)));
    assert_eq!((replicas(&scene), scene.catalogue.bin().len()), (before, 1));
}

#[test]
fn a_disk_that_leaves_sheds_a_spare_replica_and_waits_for_a_last_one() {
    let mut scene = binned(6, &[&[4, 5, 6], &[4]]);
    scene.pool(&[4, 5, 6], "fast");
    for (group, replicas) in [(FIRST, 3), (GroupId(3), 1)] {
        let pool = "fast".to_owned();
        scene.run(PlacementCommand::Record {
            group,
            pool,
            replicas: Some(replicas),
            restore_bytes: 0,
        });
    }
    scene.pool(&[5, 6], "other");
    assert_refused(
        admission::disk_removal(&scene.catalogue, &scene.seen(), &[disk(4)]),
        "`cairn bin empty v1`",
    );
    scene.run(PlacementCommand::EmptyDisk(disk(4)));
    settle(&mut scene);
    assert_eq!(
        (scene.catalogue.bin().len(), scene.disks_of(FIRST)),
        (2, vec![disk(5), disk(6)])
    );
    assert_eq!(Vec::from_iter(scene.planner.findings().waiting.keys()), [&GroupId(3)]);
}

#[test]
fn a_volume_sheds_all_replicas_but_one_and_regrows_only_when_it_is_undeleted() {
    let mut scene = binned(3, &[&[1, 2, 3]]);
    let sheds = [1, 2, 3].map(|number| {
        let replica = spare_replica(&scene.catalogue, FIRST, disk(number)).unwrap();
        Command::Undo(UndoCommand::Shed(FIRST, replica))
    });
    assert_eq!(via_log(&sheds[0]), sheds[0]);
    assert_eq!(
        sheds.each_ref().map(|shed| run(&mut scene.catalogue, shed).is_ok()),
        [true, true, false]
    );
    settle(&mut scene);
    assert_eq!(scene.disks_of(FIRST), [disk(3)]);
    let item = Item {
        group: FIRST,
        snapshot: None,
    };
    scene.run(Command::Undo(UndoCommand::Undelete(item, "v0".to_owned())));
    let is_alone = |scene: &Scene| {
        has_one_copy(&scene.catalogue, &scene.catalogue.volumes[&FIRST], |_| {
            Presence::Present
        })
    };
    assert!(is_alone(&scene));
    settle(&mut scene);
    assert!(!is_alone(&scene));
    assert_eq!(scene.disks_of(FIRST).len(), 3);
    assert_eq!(spare_replica(&scene.catalogue, FIRST, disk(3)), None);
}

#[test]
fn an_unreachable_replica_is_shed_too_only_if_that_leaves_a_reachable_one() {
    for (nodes, offline, expected) in [
        (&[1_u8, 2, 3][..], &[][..], &[][..]),
        (&[1, 2, 3], &[3], &[3]),
        (&[1, 2, 3], &[2, 3], &[]),
        (&[1, 2, 3, 4, 5], &[5], &[]),
        (&[1, 2, 3, 4, 5], &[4, 5], &[4]),
    ] {
        let mut scene = binned(5, &[nodes]);
        let on = |numbers: &[u8]| {
            Vec::from_iter(
                numbers
                    .iter()
                    .map(|own| spare_replica(&scene.catalogue, FIRST, disk(*own)).unwrap()),
            )
        };
        let (first, offline, expected) = (on(&[1])[0], on(offline), on(expected));
        scene.run(Command::Undo(UndoCommand::Shed(FIRST, first)));
        assert_eq!(
            unreachable_to_shed(&scene.catalogue, FIRST, |own| !offline.contains(&own)),
            expected
        );
    }
}

#[test]
fn a_disk_sheds_before_it_purges_and_spares_what_takes_nothing_of_it() {
    let scene = binned(3, &[&[1], &[1], &[1, 2, 3]]);
    let bin = scene.catalogue.bin();
    let freed = |wanted| choose_evictions(&scene.catalogue, disk(1), bin.iter().copied().zip([0, 10, 10]), wanted);
    let shed = Eviction::Shed(
        GroupId(4),
        spare_replica(&scene.catalogue, GroupId(4), disk(1)).unwrap(),
    );
    assert_eq!(freed(0), []);
    assert_eq!(freed(10), [shed]);
    assert_eq!(freed(u64::MAX), [shed, Eviction::Purge(bin[1].0, bin[1].1)]);
}

#[test]
fn the_bin_does_not_lower_the_largest_volume() {
    let largest = |scene: &Scene| {
        placement::largest(
            &scene.catalogue,
            &scene.seen(),
            &PlacementRequest::of_volume(3, "default"),
        )
    };
    let empty = largest(&Scene::new(3, &[]));
    assert!(empty > GIB && largest(&Scene::new(3, &[&[1_u8, 2, 3][..]; 100])) < empty);
    assert_eq!(largest(&binned(3, &[&[1_u8, 2, 3][..]; 100])), empty);
}

#[test]
fn an_optional_move_runs_only_while_it_fits_beside_the_bin() {
    for user in [None, Some(node(4))] {
        let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 4]);
        scene.stored_bytes = GIB / 2;
        scene.user = user;
        let terms = Terms {
            follows: user.is_some(),
            ..Terms::default()
        };
        // Terms need the pool and the count that the planner records.
        scene.poll(0);
        scene.run(TenancyCommand::SetTerms(FIRST, Terms::default(), terms));
        let full = scene.seen().capacities[&disk(4)];
        scene.poll(0);
        for (bin_bytes, moves) in [(full, false), (1, true), (full, false)] {
            scene.binned.insert(disk(4), bin_bytes);
            // A volume follows its user before the balance begins.
            for _ in 0..2 {
                scene.poll(if user.is_some() { 400 } else { 1800 });
            }
            let is_moving = scene.catalogue.moves().any(|(group, _)| group != GroupId::META);
            assert_eq!(is_moving, moves, "{user:?}, {bin_bytes}");
        }
    }
}

#[test]
fn a_move_stays_optional_under_a_new_leader() {
    let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 4]);
    scene.stored_bytes = GIB / 2;
    for seconds in [0, 0, 1800, 1800] {
        scene.poll(seconds);
    }
    let is_moving = |scene: &Scene| {
        let mut moves = scene.catalogue.moves();
        moves.any(|(group, _)| scene.catalogue.is_optional_on(group, disk(4)))
    };
    assert!(is_moving(&scene));
    scene.planner = crate::planner::Planner::new(scene.planner.settings);
    let full = scene.seen().capacities[&disk(4)];
    scene.binned.insert(disk(4), full);
    scene.poll(1);
    assert!(!is_moving(&scene));
}

#[test]
fn a_volume_that_moves_sheds_any_replica_and_its_move_is_cancelled() {
    for (full, left) in [(1, &[2_u8, 3][..]), (2, &[1, 3]), (4, &[1, 2, 3])] {
        let mut scene = binned(4, &[&[1, 2, 3]]);
        scene.run(move_replica(
            FIRST,
            spare_replica(&scene.catalogue, FIRST, disk(1)).unwrap(),
            4,
        ));
        let replica = spare_replica(&scene.catalogue, FIRST, disk(full)).unwrap();
        let held = [(scene.catalogue.bin()[0], 10)];
        assert_eq!(
            choose_evictions(&scene.catalogue, disk(full), held, 10),
            [Eviction::Shed(FIRST, replica)]
        );
        scene.run(Command::Undo(UndoCommand::Shed(FIRST, replica)));
        settle(&mut scene);
        assert_eq!(scene.nodes_of(FIRST), left);
        assert_eq!(scene.catalogue.volumes[&FIRST].replicas_wanted(), 3);
    }
}

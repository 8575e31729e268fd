//! Stored pools, spreads and counts, the meta group's size, and work that yields to a rebuild.

use cairn_api::ids::GroupId;

use super::{GIB, Scene};
use crate::planner::what_if;
use crate::samples::{disk, node, record};
use crate::tests::fixtures::{FIRST, advance_move, move_replica, reloaded, replace_disk};
use crate::{Command, MoveStep, PlacementCommand};

/// Takes the first volume's first move to this step.
pub(super) fn advance(scene: &mut Scene, step: MoveStep) {
    let joining = scene.catalogue.group(FIRST).unwrap().coming().next().unwrap().replica;
    let revision = scene.catalogue.applied;
    scene.run(advance_move(FIRST, joining, step, revision));
}

#[test]
fn an_old_record_gets_the_pool_of_most_of_its_replicas() {
    let mut scene = Scene::new(4, &[&[1, 2, 3]]);
    scene.pool(&[1], "fast");
    scene.settle();
    let stored = reloaded(&scene.catalogue);
    let policy = &stored.volumes[&FIRST].policy;
    assert_eq!((policy.wanted_pool(), policy.replicas), (Some("default"), Some(3)));
    assert_eq!(scene.nodes_of(FIRST), [2, 3, 4]);

    scene.pool(&[2, 3], "fast");
    assert!(scene.planner.is_plan_due(&scene.catalogue, scene.now));
    scene.settle();
    scene.assert_waiting("belongs in another pool");
    scene.send(FIRST, "fast");
    scene.settle();
    assert_eq!((scene.nodes_of(FIRST), scene.waiting().as_str()), (vec![1, 2, 3], ""));
}

#[test]
fn a_strict_spread_is_reported_and_restored_after_a_zone_was_corrected() {
    let mut scene = Scene::new(4, &[&[1, 2, 3]]);
    scene.zones("abcb");
    scene.set_strict(FIRST);
    scene.settle();
    scene.zones("abbb");
    scene.settle();
    scene.assert_waiting("no further zone");
    scene.zones("abbc");
    scene.settle();
    assert!(scene.nodes_of(FIRST).contains(&4) && scene.nodes_of(GroupId::META).contains(&4));
    assert_eq!(scene.waiting(), "");
}

#[test]
fn a_volume_and_the_meta_group_grow_from_one_to_five_as_nodes_come() {
    let mut scene = Scene::new(1, &[&[1]]);
    scene.made();
    scene.set_count(FIRST, 5);
    for (number, members) in [(2, 1), (3, 3), (4, 3), (5, 5), (6, 5)] {
        scene.run(Command::RegisterNode(record(number)));
        scene.settle();
        assert_eq!(
            [FIRST, GroupId::META].map(|group| scene.nodes_of(group).len()),
            [members; 2]
        );
        assert_eq!(
            scene.waiting().contains(&format!("has {members} of 5 replicas")),
            members < 5
        );
    }
    scene.lose(&[1, 2]);
    scene.set_count(FIRST, 3);
    scene.settle();
    assert_eq!([FIRST, GroupId::META].map(|group| scene.nodes_of(group).len()), [3; 2]);
    assert_eq!(scene.waiting(), "");
}

#[test]
fn a_meta_group_that_depends_on_one_of_three_zones_is_reported_until_it_can_be_spread() {
    let mut scene = Scene::new(5, &[]);
    scene.zones("aaabc");
    scene.settle();
    scene.assert_waiting("without zone 'a'");
    scene.run(Command::RegisterNode(record(6)));
    scene.zones("aaabcc");
    scene.settle();
    assert_eq!(
        (&scene.nodes_of(GroupId::META)[2..], scene.waiting().as_str()),
        (&[4, 5, 6][..], "")
    );
}

#[test]
fn a_clone_that_is_not_flattened_is_rebuilt_beside_its_source() {
    let mut scene = Scene::new(7, &[&[4, 5, 6]]);
    scene.clone_of(FIRST, "clone");
    assert_eq!(
        what_if(&scene.catalogue, &scene.seen(), &[node(6)].into())
            .unrestorable
            .len(),
        0
    );
    scene.lose(&[6]);
    scene.poll(0);
    scene.assert_waiting("has to be rebuilt first");
    // The source's move ends, and then the disk is back with a replica of the clone that has nothing to read from.
    advance(&mut scene, MoveStep::Settled);
    scene.silence(&[]);
    scene.settle();
    assert!(!scene.nodes_of(FIRST).contains(&6));
    assert_eq!(scene.nodes_of(FIRST.next()), scene.nodes_of(FIRST));
}

#[test]
fn a_move_and_additional_replicas_yield_to_a_rebuild() {
    for is_move in [true, false] {
        let mut scene = Scene::new(8, &[&[6, 7, 8]]);
        scene.made();
        scene.settle();
        if is_move {
            let replica = scene.catalogue.volumes[&FIRST].replicas[0].id;
            scene.run(move_replica(FIRST, replica, 1));
        } else {
            scene.set_count(FIRST, 5);
            scene.poll(0);
        }
        assert!(scene.catalogue.moves().count() > 0);
        scene.lose(&[8]);
        scene.poll(0);
        assert_eq!(scene.catalogue.moves().count(), 0);
        scene.settle();
        let nodes: Vec<u8> = scene.nodes_of(FIRST);
        assert!(
            !nodes.contains(&8) && nodes.len() == if is_move { 3 } else { 5 },
            "{nodes:?}"
        );
    }
}

#[test]
fn a_pool_move_that_is_cancelled_half_way_goes_back_although_a_node_is_dead() {
    let mut scene = Scene::new(8, &[&[1, 2, 3]]);
    scene.pool(&[4, 5], "other");
    scene.pool(&[6, 7], "cold");
    scene.pool(&[8], "none");
    scene.settle();
    scene.send(FIRST, "cold");
    scene.settle();
    assert_eq!(scene.nodes_of(FIRST), [3, 6, 7]);
    scene.lose(&[7]);
    scene.run(PlacementCommand::CancelPoolMove(FIRST));
    scene.settle();
    assert_eq!((scene.nodes_of(FIRST), scene.waiting().as_str()), (vec![1, 2, 3], ""));
}

#[test]
fn a_replacement_is_cancelled_but_for_moves_that_change_voters_already() {
    let mut scene = Scene::new(4, &[&[1, 2, 3], &[1, 2, 3]]);
    scene.stored_bytes = GIB;
    scene.run(replace_disk(3, 4));
    advance(&mut scene, MoveStep::Switch);
    scene.run(PlacementCommand::cancel_replacement(&scene.catalogue, disk(3)));
    scene.settle();
    assert_eq!(
        [GroupId::META, FIRST, FIRST.next()].map(|group| scene.nodes_of(group)),
        [[1, 2, 3], [1, 2, 4], [1, 2, 3]]
    );
    assert!(!scene.catalogue.is_lost_or_replaced(disk(3)));
}

#[test]
fn an_addition_that_may_vote_stays_until_its_group_has_withdrawn_it() {
    let mut scene = Scene::new(3, &[&[1]]);
    scene.made();
    scene.set_count(FIRST, 3);
    scene.poll(0);
    let coming: Vec<_> = scene.catalogue.moves().map(|(_, own)| own.joining.replica).collect();
    let revision = scene.catalogue.applied;
    scene.run(advance_move(FIRST, coming[0], MoveStep::Switch, revision));
    let cancel = PlacementCommand::CancelMoves {
        group: FIRST,
        joining: coming[1],
    };
    scene.set_count(FIRST, 1);
    scene.run(cancel);
    let left: Vec<_> = scene
        .catalogue
        .moves()
        .map(|(_, own)| (own.joining.replica, own.step))
        .collect();
    assert_eq!(left, [(coming[0], MoveStep::Withdraw)]);
    scene.run(advance_move(FIRST, coming[0], MoveStep::Withdrawn, revision));
    assert_eq!(
        (scene.catalogue.moves().count(), scene.catalogue.removed().count()),
        (0, 1)
    );
    scene.settle();
    assert_eq!(scene.nodes_of(FIRST), [1]);
}

#[test]
fn a_replica_that_its_disk_has_lost_is_rebuilt_there_if_no_other_node_can_take_it() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    scene.made();
    scene.settle();
    let lost = scene.catalogue.volumes[&FIRST].replicas[2].id;
    scene.void.insert(lost);
    scene.settle();
    assert_eq!(scene.nodes_of(FIRST), [1, 2, 3]);
    assert!(
        scene.catalogue.volumes[&FIRST]
            .replicas
            .iter()
            .all(|own| own.id != lost)
    );
}

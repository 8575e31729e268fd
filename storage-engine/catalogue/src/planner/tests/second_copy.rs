//! A data replica takes the node of its volume's witness, if no other can take it.

use std::collections::BTreeSet;

use cairn_api::ids::GroupId;

use super::witnesses::with_spare;
use super::{GIB, Scene};
use crate::observation::{Observation, ReplicaRole};
use crate::planner::{Planner, admission, what_if};
use crate::records::VolumeRecord;
use crate::samples::{disk, node, record};
use crate::shape::{Shape, WITNESS_POOL};
use crate::{Command, Fate, PlacementCommand};

const VOLUME: GroupId = GroupId::FIRST_VOLUME;
const WITHOUT_WITNESS: Shape = Shape { data: 2, witnesses: 0 };

type Change = fn(&mut Scene);

/// Volumes with replicas on the nodes 1 and 2, and their witnesses on 3, which could take replicas too. A fourth node
/// could take neither.
fn three_nodes_of(nodes: u8, volumes: usize) -> Scene {
    let mut scene = Scene::new(nodes, &vec![&[1_u8][..]; volumes]);
    scene.pool(&[3], WITNESS_POOL);
    scene.pool(&Vec::from_iter(4..=nodes), "other");
    scene.made();
    for group in Vec::from_iter(scene.catalogue.volumes.keys().copied()) {
        scene.set_count(group, 2);
    }
    scene.settle();
    scene.pool(&[3], "default");
    assert_eq!(scene.witness_nodes(), [3]);
    scene
}

fn set_fate(scene: &mut Scene, number: u8, fate: Fate) {
    let node = node(number);
    scene.run(PlacementCommand::SetFate { node, fate });
}

/// Does what `cairn cluster remove` does.
fn remove(scene: &mut Scene, number: u8) {
    set_fate(scene, number, Fate::Removed);
    scene.lose(&[number]);
}

fn shapes(scene: &Scene) -> Vec<Shape> {
    scene.catalogue.volumes.values().map(VolumeRecord::shape).collect()
}

#[test]
fn a_lost_replica_is_rebuilt_there_under_any_meta_leader_and_a_new_node_gets_the_witness() {
    let mut scene = three_nodes_of(3, 1);
    scene.zones("abc");
    scene.set_strict(VOLUME);
    let foreseen = what_if(&scene.catalogue, &scene.seen(), &BTreeSet::from([node(2)]));
    let told = &foreseen.unrestorable[&VOLUME];
    assert!(told.contains("`cairn cluster remove n2`"), "{told}");
    remove(&mut scene, 2);
    for _ in 0..2 {
        let (placed, waiting) = admission::rebuilds(&scene.catalogue, &scene.seen(), node(2));
        assert!(placed == 1 && waiting.iter().all(|own| own.0 != VOLUME), "{waiting:?}");
        scene.poll(0);
    }
    for step in [Scene::end_moves, Scene::drop_removed, Scene::end_moves] {
        assert!(scene.has_one_copy());
        step(&mut scene);
        scene.planner = Planner::default();
        scene.poll(0);
    }
    assert_eq!((scene.shape(), scene.nodes_of(VOLUME)), (WITHOUT_WITNESS, vec![1, 3]));
    assert!(!scene.has_one_copy());
    scene.assert_waiting("has no witness");

    scene.run(Command::RegisterNode(record(4)));
    scene.zones("abcd");
    scene.settle();
    assert_eq!((scene.shape(), scene.witness_nodes()), (Shape::wanted(2), vec![4]));
}

#[test]
fn the_witness_stays_while_the_replica_may_return_or_could_not_be_copied_and_the_reason_is_told() {
    let cases: [(Change, &str); 3] = [
        (|it| _ = it.written.insert(VOLUME, 15 * GIB / 2), "and a tenth to spare"),
        (|it| it.pool(&[3], WITNESS_POOL), "no other node has a healthy disk"),
        (|it| it.outdated = [node(1)].into(), "until all engines are upgraded"),
    ];
    for (change, reason) in cases {
        let mut scene = three_nodes_of(3, 1);
        scene.silence(&[2]);
        scene.settle();
        assert_eq!(scene.shape(), Shape::wanted(2), "it is only offline");
        change(&mut scene);
        remove(&mut scene, 2);
        scene.settle();
        assert_eq!(scene.shape(), Shape::wanted(2), "{reason}");
        let plan = scene.explain(VOLUME).plan;
        assert!(plan.contains(reason), "{plan}");
    }
}

#[test]
fn no_timeout_drops_the_witness_of_a_replica_that_may_return() {
    let mut scene = three_nodes_of(3, 1);
    scene.silence(&[2]);
    set_fate(&mut scene, 2, Fate::Lost);
    for _ in 0..3 {
        scene.poll(86_400);
        scene.settle();
    }
    assert!(scene.catalogue.is_lost(disk(2)));
    assert_eq!(scene.shape(), Shape::wanted(2));
    scene.assert_waiting("run `cairn cluster remove n2` if it is permanently lost");
    set_fate(&mut scene, 2, Fate::Removed);
    scene.settle();
    assert_eq!(scene.shape(), WITHOUT_WITNESS, "{}", scene.waiting());
}

#[test]
fn the_witness_yields_for_a_disk_that_has_failed_or_is_removed_and_if_it_has_no_vote() {
    type Sign = fn(&mut Scene, &mut Observation);
    fn demote(scene: &mut Scene, seen: &mut Observation) {
        let witness = scene.catalogue.volumes[&VOLUME].replicas[2].id;
        seen.replicas.get_mut(&witness).unwrap().role = ReplicaRole::Learner;
    }
    fn reopen(scene: &mut Scene, seen: &mut Observation) {
        set_fate(scene, 2, Fate::Removed);
        seen.recovering.insert(disk(2));
    }
    let cases: [(Sign, bool); 5] = [
        (|_, _| {}, false),
        (reopen, false),
        (|_, seen| seen.failed = [disk(2)].into(), true),
        (|it, _| it.run(PlacementCommand::EmptyDisk(disk(2))), true),
        (demote, true),
    ];
    for (number, (sign, yields)) in cases.into_iter().enumerate() {
        let mut scene = three_nodes_of(3, 1);
        scene.lose(&[2]);
        let mut seen = scene.seen();
        sign(&mut scene, &mut seen);
        let proposals = scene.planner.plan(&scene.catalogue, &seen, scene.now);
        let has_yielded = proposals.iter().any(|own| matches!(own.0, Command::SetReplicas { .. }));
        assert_eq!(has_yielded, yields, "case {number}");
    }
}

#[test]
fn neither_the_blocks_of_the_witness_nor_the_release_of_the_lost_node_keep_it_there() {
    let mut scene = three_nodes_of(3, 1);
    scene.written.insert(VOLUME, 5 * GIB);
    scene.outdated = [node(2)].into();
    remove(&mut scene, 2);
    scene.settle();
    assert_eq!(scene.shape(), WITHOUT_WITNESS, "{}", scene.waiting());
}

#[test]
fn a_replica_that_was_never_created_is_rebuilt_there_too() {
    let mut scene = three_nodes_of(3, 1);
    let mut volume = scene.catalogue.volumes[&VOLUME].clone();
    volume
        .replicas
        .iter_mut()
        .for_each(|own| own.created = own.node != node(2));
    scene.catalogue.volumes.insert(VOLUME, volume);
    remove(&mut scene, 2);
    scene.settle();
    assert_eq!(scene.shape(), WITHOUT_WITNESS, "{}", scene.waiting());
}

#[test]
fn only_as_many_witnesses_yield_as_replicas_fit_and_can_be_copied_at_once() {
    // A disk has 8 GiB, and the copies that have ended take none of it in this scene.
    for (stored_bytes, at_once) in [(GIB, 2), (4 * GIB, 1)] {
        let mut scene = three_nodes_of(3, 3);
        scene.stored_bytes = stored_bytes;
        remove(&mut scene, 2);
        for _ in 0..2 {
            scene.poll(0);
            assert_eq!(scene.catalogue.departing().count(), 2 * at_once);
        }
        scene.end_moves();
        scene.poll(0);
        assert_eq!(
            scene.catalogue.departing().count(),
            0,
            "the space and the turns are reserved"
        );
        scene.settle();
        assert_eq!(shapes(&scene), [WITHOUT_WITNESS; 3]);
    }
}

#[test]
fn a_replica_on_a_retiring_node_moves_there_and_is_never_missing() {
    for (spare_pool, witnesses) in [("other", vec![]), (WITNESS_POOL, vec![4])] {
        let mut scene = three_nodes_of(4, 1);
        scene.pool(&[4], spare_pool);
        assert_eq!(admission::retirement(&scene.catalogue, &scene.seen(), node(2)), Ok(()));
        scene.request_drain(2, "user", true);
        for _ in 0..8 {
            for step in [Scene::end_moves, Scene::drop_removed] {
                scene.poll(0);
                step(&mut scene);
                assert!(scene.shape().data == 2 && scene.shape().witnesses >= witnesses.len());
            }
        }
        assert_eq!(scene.nodes_of(VOLUME)[..2], [1, 3], "{}", scene.waiting());
        assert_eq!(scene.witness_nodes(), witnesses);
    }
}

#[test]
fn the_witness_stays_for_a_drain_a_failing_disk_and_a_retirement_that_needs_a_new_node_anyway() {
    let cases: [(u8, Change); 3] = [
        (4, |it| it.request_drain(2, "user", false)),
        (4, |it| it.failing = [disk(2)].into()),
        (3, |it| it.request_drain(2, "user", true)),
    ];
    for (nodes, change) in cases {
        let mut scene = three_nodes_of(nodes, 1);
        change(&mut scene);
        scene.settle();
        assert_eq!(
            (scene.nodes_of(VOLUME), scene.witness_nodes()),
            (vec![1, 2, 3], vec![3])
        );
    }
}

#[test]
fn any_other_place_comes_first() {
    let mut scene = with_spare();
    scene.pool(&[3], "default");
    remove(&mut scene, 2);
    scene.settle();
    assert_eq!(
        (scene.nodes_of(VOLUME), scene.witness_nodes()),
        (vec![1, 3, 4], vec![3])
    );
}

#[test]
fn a_clone_that_is_not_flattened_keeps_no_volume_from_its_second_copy() {
    let mut scene = three_nodes_of(3, 1);
    scene.clone_of(VOLUME, "clone");
    let clone = scene.catalogue.volume_by_name("clone").unwrap().clone();
    scene.made();
    scene.set_count(clone.group, 2);
    remove(&mut scene, 2);
    scene.settle();
    assert_eq!(scene.shape(), WITHOUT_WITNESS, "{}", scene.waiting());
    scene.run(Command::ReportWhole {
        group: clone.group,
        replica: clone.replicas[0].id,
    });
    scene.settle();
    assert_eq!(shapes(&scene), [WITHOUT_WITNESS; 2], "{}", scene.waiting());
}

#[test]
fn a_move_to_the_node_of_the_witness_says_what_is_there() {
    let scene = three_nodes_of(3, 1);
    let verdict = admission::requested_move(&scene.catalogue, &scene.seen(), VOLUME, node(2), Some(node(3)));
    let node = "n3".to_owned();
    assert_eq!(verdict, Err(admission::Rejection::HasWitness { node }));
}

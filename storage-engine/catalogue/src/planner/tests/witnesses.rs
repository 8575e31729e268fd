//! Volumes with two replicas and a witness.

use cairn_api::ids::GroupId;
use cairn_core::event::Member;

use super::Scene;
use crate::decide::decide;
use crate::group::Group;
use crate::observation::Observation;
use crate::placement::{self, PlacementRequest};
use crate::planner::admission;
use crate::redundancy::{self, Presence};
use crate::samples::{disk, node};
use crate::shape::{Shape, WITNESS_POOL};
use crate::tests::fixtures::{advance_move, move_replica};
use crate::{Command, Fate, MaintenanceCommand, MoveStep, PlacementCommand, PolicyChange, TenancyCommand, Terms};

const VOLUME: GroupId = GroupId::FIRST_VOLUME;

impl Scene {
    pub(super) fn reach_count(&mut self, count: u32) {
        self.made();
        self.set_count(VOLUME, count);
        self.settle();
    }

    pub(super) fn shape(&self) -> Shape {
        self.catalogue.volumes[&VOLUME].shape()
    }

    pub(super) fn has_one_copy(&self) -> bool {
        let seen: Observation = self.seen();
        redundancy::has_one_copy(&self.catalogue, &self.catalogue.volumes[&VOLUME], |replica| {
            match (self.void.contains(&replica), seen.replicas.contains_key(&replica)) {
                (true, _) => Presence::Destroyed,
                (false, true) => Presence::Present,
                (false, false) => Presence::Absent,
            }
        })
    }

    pub(super) fn witness_nodes(&self) -> Vec<u8> {
        let members = self.catalogue.volumes[&VOLUME].members().into_iter();
        Vec::from_iter(members.filter(Member::is_witness).map(|own| own.node.to_bytes()[0]))
    }
}

#[test]
fn every_count_is_reached_from_two_and_back_with_or_without_a_spare_node() {
    for (nodes, counts) in [(3, &[1, 3][..]), (4, &[1, 3]), (5, &[1, 3, 5]), (6, &[5])] {
        let mut scene = Scene::new(nodes, &[&[1, 2, 3]]);
        for count in counts.iter().flat_map(|count| [2, *count]).chain([2]) {
            scene.reach_count(count);
            let waiting: String = scene.waiting();
            assert_eq!(scene.shape(), Shape::wanted(count as usize), "{nodes} nodes: {waiting}");
        }
    }
}

#[test]
fn work_is_refused_only_if_a_needed_witness_cannot_take_it() {
    let mut scene = Scene::new(3, &[&[1]]);
    scene.pool(&[3], WITNESS_POOL);
    scene.reach_count(2);
    let source = crate::Source {
        group: VOLUME,
        ..Default::default()
    };
    let admitted = |scene: &Scene, mib: u64| {
        let (catalogue, mut seen) = (&scene.catalogue, scene.seen());
        let witness = seen.nodes.iter_mut().find(|report| report.node == node(3)).unwrap();
        witness.disks = Ok(vec![(disk(3), 100 << 20)]);
        let volume = &catalogue.volumes[&VOLUME];
        [
            admission::revert(catalogue, &seen, volume, mib << 20),
            admission::space_on_own_disks(catalogue, &seen, volume, mib << 20),
            admission::witness_of_clone(catalogue, &seen, &source, Some(mib << 20)),
        ]
        .map(|verdict| verdict.is_ok())
    };
    assert_eq!(admitted(&scene, 200), [true; 3]);
    scene.silence(&[2]);
    assert_eq!(admitted(&scene, 10), [true; 3]);
    assert_eq!(admitted(&scene, 20), [true, true, false]);
    assert_eq!(admitted(&scene, 90), [true, false, false]);
    assert_eq!(admitted(&scene, 99), [false; 3]);
}

#[test]
fn a_witness_prefers_its_pool_and_no_data_goes_there() {
    let mut scene = Scene::new(4, &[&[1]]);
    scene.pool(&[3], WITNESS_POOL);
    scene.reach_count(2);
    assert_eq!(scene.witness_nodes(), [3]);
    scene.reach_count(3);
    assert_eq!(scene.nodes_of(VOLUME), [1, 2, 4]);
}

#[test]
fn a_witness_stays_while_a_third_replica_has_no_place() {
    let mut scene = Scene::new(3, &[&[1]]);
    scene.pool(&[3], WITNESS_POOL);
    scene.reach_count(2);
    scene.reach_count(3);
    assert_eq!(scene.shape(), Shape::wanted(2));
    scene.assert_waiting("has 2 of 3 replicas");
}

#[test]
fn a_lost_member_is_replaced_by_one_of_its_kind() {
    for (lost, witness) in [(1, 3), (3, 4)] {
        let mut scene = with_spare();
        scene.lose(&[lost]);
        scene.settle();
        assert_eq!(
            (scene.shape(), scene.witness_nodes()),
            (Shape::wanted(2), vec![witness])
        );
        assert!(!scene.nodes_of(VOLUME).contains(&lost));
    }
}

#[test]
fn a_witness_leaves_the_zone_of_a_replica() {
    let mut scene = Scene::new(4, &[&[1]]);
    scene.pool(&[3], WITNESS_POOL);
    scene.pool(&[4], "other");
    scene.reach_count(2);
    scene.pool(&[4], WITNESS_POOL);
    scene.zones("abac");
    for _ in 0..3 {
        scene.poll(2000);
        scene.settle();
    }
    assert_eq!(scene.witness_nodes(), [4]);
}

#[test]
fn the_second_data_replica_goes_only_to_be_rebuilt_on_its_disk() {
    let mut scene = Scene::new(3, &[&[1]]);
    scene.reach_count(2);
    let second: Member = scene.catalogue.volumes[&VOLUME].members()[1];
    let late: Command = Command::from(PlacementCommand::SetCount {
        group: VOLUME,
        from: Some(2),
        to: 2,
        coming: Vec::new(),
        going: vec![second.replica],
    });
    assert!(!second.is_witness() && decide(&scene.catalogue, &late).is_err());
    scene.void.insert(second.replica);
    scene.settle();
    assert_eq!(scene.shape(), Shape::wanted(2), "{}", scene.waiting());
    assert!(!scene.catalogue.volumes[&VOLUME].members().contains(&second));
}

#[test]
fn a_witness_moves_only_after_the_second_replica_is_back() {
    let mut scene = Scene::new(4, &[&[1]]);
    scene.reach_count(2);
    let [_, second, witness]: [Member; 3] = scene.catalogue.volumes[&VOLUME].members().try_into().unwrap();
    let spare: u8 = (1..=4).find(|own| !scene.nodes_of(VOLUME).contains(own)).unwrap();
    scene.run(Command::SetReplicas {
        group: VOLUME,
        coming: Vec::new(),
        going: vec![second.replica],
    });
    scene.end_moves();
    scene.run(move_replica(VOLUME, witness.replica, spare));
    scene.poll(0);
    assert_eq!(scene.catalogue.moves().count(), 0, "it could never finish");
    scene.end_moves();
    scene.drop_removed();
    scene.void.insert(witness.replica);
    scene.poll(0);
    let coming: Vec<Member> = Vec::from_iter(scene.catalogue.group(VOLUME).unwrap().coming().copied());
    assert!(matches!(coming[..], [only] if !only.is_witness()), "{coming:?}");
    scene.settle();
    assert_eq!(scene.shape(), Shape::wanted(2));
    assert!(!scene.catalogue.volumes[&VOLUME].members().contains(&witness));
}

#[test]
fn a_count_is_raised_while_the_removed_replicas_are_not_deleted_yet() {
    for count in [2, 3] {
        let mut scene = Scene::new(3, &[&[1, 2, 3]]);
        scene.made();
        scene.set_count(VOLUME, 1);
        scene.poll(0);
        scene.end_moves();
        let (seen, group): (Observation, Group<'_>) = (scene.seen(), scene.catalogue.group(VOLUME).unwrap());
        assert_eq!(group.changes.removed.len(), 2);
        assert_eq!(
            admission::more_replicas(&scene.catalogue, &seen, &group, 2),
            Ok(Vec::new())
        );
        assert!(admission::more_replicas(&scene.catalogue, &seen, &group, 4).is_err());
        let command: Command = admission::count_with_witness(&scene.catalogue, &seen, &group, count).unwrap();
        scene.run(command);
        scene.poll(0);
        scene.assert_waiting(&admission::Blocked::NotDroppedYet.to_string());
        scene.drop_removed();
        scene.settle();
        assert_eq!(scene.shape(), Shape::wanted(count as usize));
    }
}

/// A volume with replicas on the nodes 1 and 2, its witness on 3, and a spare node.
pub(super) fn with_spare() -> Scene {
    let mut scene = Scene::new(4, &[&[1]]);
    scene.pool(&[3], WITNESS_POOL);
    scene.pool(&[4], "other");
    scene.reach_count(2);
    scene.pool(&[4], "default");
    scene
}

#[test]
fn a_lost_replica_beside_a_witness_is_rebuilt_on_the_spare_node() {
    let mut scene: Scene = with_spare();
    scene.lose(&[2]);
    scene.settle();
    assert_eq!(scene.nodes_of(VOLUME), [1, 3, 4]);
}

#[test]
fn a_witness_is_not_moved_on_request_while_a_replica_is_missing() {
    let mut scene: Scene = with_spare();
    let moves =
        |scene: &Scene| admission::requested_move(&scene.catalogue, &scene.seen(), VOLUME, node(3), None).is_ok();
    assert!(moves(&scene));
    scene.silence(&[2]);
    assert!(!moves(&scene));
}

#[test]
fn a_restore_needs_no_free_space_on_the_disk_of_its_witness() {
    let scene = Scene::new(3, &[]);
    let place = |count: usize| {
        let request = PlacementRequest {
            lacking_space: &[disk(1)],
            ..PlacementRequest::of_volume(count, "default")
        };
        placement::place(&scene.catalogue, &scene.seen(), &request).ok()?.pop()
    };
    assert_eq!([place(2), place(3)], [Some((node(1), disk(1))), None]);
}

#[test]
fn only_its_setting_lets_a_volume_go_on_with_one_copy() {
    for fate in [Fate::Lost, Fate::Removed, Fate::Retired] {
        let mut scene = Scene::new(3, &[&[1]]);
        scene.pool(&[3], WITNESS_POOL);
        scene.reach_count(2);
        scene.run(PlacementCommand::SetFate { node: node(2), fate });
        scene.lose(&[2]);
        assert_eq!(scene.catalogue.going_alone(node(1)), [].into(), "{fate:?}");
        let change = PolicyChange {
            labels: [("cairn.storage/witness-full".to_owned(), "alone".to_owned())].into(),
            ..PolicyChange::default()
        };
        scene.run(MaintenanceCommand::SetPolicy { group: VOLUME, change });
        assert_eq!(scene.catalogue.going_alone(node(1)), [VOLUME].into());
    }
}

#[test]
fn one_copy_is_left_from_the_loss_of_a_replica_until_its_successor_has_caught_up() {
    let mut scene: Scene = with_spare();
    scene.silence(&[2]);
    assert!(!scene.has_one_copy(), "it is only offline");
    scene.lose(&[2]);
    scene.poll(0);
    assert!(scene.has_one_copy());
    let joining = scene.catalogue.group(VOLUME).unwrap().coming().next().unwrap().replica;
    for step in [MoveStep::Join, MoveStep::CatchUp, MoveStep::Switch] {
        scene.run(advance_move(VOLUME, joining, step, scene.catalogue.applied));
        assert_eq!(scene.has_one_copy(), step != MoveStep::Switch);
    }
    scene.settle();
    assert!(!scene.has_one_copy());
    scene.void.insert(joining);
    assert!(scene.has_one_copy(), "its disk has lost it");
}

#[test]
fn one_copy_is_counted_for_every_replica_count() {
    for (count, lost, expected) in [
        (1, &[][..], false),
        (2, &[3], false),
        (2, &[2], true),
        (3, &[3], false),
        (3, &[2, 3], true),
        (5, &[3, 4, 5], false),
        (5, &[2, 3, 4, 5], true),
    ] {
        let mut scene = Scene::new(count.max(3), &[&[1]]);
        if count == 2 {
            scene.pool(&[3], WITNESS_POOL);
        }
        scene.made();
        scene.set_count(VOLUME, count.into());
        scene.poll(0);
        assert!(!scene.has_one_copy(), "{count} replicas: it has never had more");
        scene.settle();
        scene.lose(lost);
        assert_eq!(scene.has_one_copy(), expected, "{count} replicas without {lost:?}");
    }
}

#[test]
fn a_witness_outside_the_zones_is_not_blamed_for_a_lack_of_nodes() {
    let mut scene = Scene::new(3, &[&[1]]);
    scene.zones("abc");
    scene.reach_count(2);
    let terms = Terms {
        zones: vec!["a".to_owned()],
        ..Terms::default()
    };
    let command = TenancyCommand::SetTerms(VOLUME, Terms::default(), terms).into();
    let refusal = admission::zone_change(&scene.catalogue, &scene.seen(), VOLUME, &command).unwrap_err();
    assert!(refusal.to_string().contains("its zones (a)"), "{refusal}");
}

#[test]
fn the_explanation_of_an_unfinished_volume_names_the_replica_that_it_pauses_for() {
    let mut scene: Scene = with_spare();
    scene.clone_of(VOLUME, "clone");
    let id: GroupId = scene.catalogue.volume_by_name("clone").unwrap().group;
    scene.set_count(id, 2);
    let pauses = |scene: &Scene, id: GroupId| {
        let plan = scene.explain(id).plan;
        plan.contains("until the replica on n2 is back or rebuilt, its restore or flattening pauses")
    };
    assert!(!pauses(&scene, id));
    scene.silence(&[2]);
    assert!(pauses(&scene, id) && !pauses(&scene, VOLUME));
}

#[test]
fn a_witness_makes_way_for_a_replica_that_follows_its_user_and_is_never_missing() {
    for (nodes, users_pool, follows) in [(4, "default", true), (3, "default", false), (4, WITNESS_POOL, false)] {
        let mut scene = Scene::new(nodes, &[&[1]]);
        scene.reach_count(2);
        let user: u8 = scene.witness_nodes()[0];
        scene.pool(&[user], users_pool);
        let terms = Terms {
            follows: true,
            ..Terms::default()
        };
        scene.run(TenancyCommand::SetTerms(VOLUME, Terms::default(), terms));
        scene.user = Some(node(user));
        for _ in 0..6 {
            scene.poll(600);
            scene.end_moves();
            scene.drop_removed();
            assert_eq!(scene.shape(), Shape::wanted(2));
        }
        assert!(scene.nodes_of(VOLUME).contains(&user));
        assert_eq!(
            scene.witness_nodes() != [user],
            follows,
            "{nodes} nodes, pool {users_pool}"
        );
    }
}

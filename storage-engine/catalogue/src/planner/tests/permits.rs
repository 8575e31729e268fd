//! Drain approvals, node retirement, and what-if analysis.

use cairn_api::ids::GroupId;
use proptest::prelude::*;

use super::Scene;
use super::promises::advance;
use crate::member_changes::MoveStep;
use crate::planner::{Permit, what_if};
use crate::samples::{disk, node, record, run, set_aside};
use crate::tests::fixtures::{FIRST, assert_refused, move_replica};
use crate::{Command, DrainRequest, MaintenanceCommand, PlacementCommand};

fn set_drain(scene: &mut Scene, number: u8, retires: Option<bool>) {
    let request = retires.map(|retires| DrainRequest { retires, valid_s: 1800 });
    scene.run(MaintenanceCommand::SetDrain {
        node: node(number),
        holder: "test".to_owned(),
        request,
    });
}

fn judge(scene: &mut Scene, number: u8, retires: bool) -> Permit {
    set_drain(scene, number, Some(retires));
    let (seen, record) = (scene.seen(), &scene.catalogue.nodes[&node(number)]);
    scene.planner.permit(&scene.catalogue, &seen, record, "test", scene.now)
}

fn drain(scene: &mut Scene, number: u8, retires: bool) -> Result<(), String> {
    loop {
        match judge(scene, number, retires) {
            Permit::Due(command) => scene.run(*command),
            Permit::Withheld(reason) => return Err(reason),
            Permit::Granted => return Ok(()),
        }
    }
}

#[test]
fn permits_do_not_add_up_even_if_they_are_judged_at_once() {
    let mut scene = Scene::new(7, &[&[4, 5, 6]]);
    let Permit::Due(late) = judge(&mut scene, 5, false) else {
        panic!("nobody is away")
    };
    drain(&mut scene, 4, false).unwrap();
    assert!(run(&mut scene.catalogue, &late).is_err());
    let reason: String = drain(&mut scene, 5, false).unwrap_err();
    assert!(
        reason.starts_with("volume 'v0' would have 1 of 3 replicas: n4 is drained, n5 would be offline"),
        "{reason}"
    );
    drain(&mut scene, 1, false).unwrap();
    set_drain(&mut scene, 4, None);
    drain(&mut scene, 5, false).unwrap();
    scene.silence(&[6]);
    assert_refused(drain(&mut scene, 5, false), "n6 does not answer");
}

#[test]
fn a_permit_holds_through_a_move_that_is_under_way() {
    let mut scene = Scene::new(7, &[&[4, 5, 6]]);
    scene.run(move_replica(FIRST, scene.catalogue.volumes[&FIRST].replicas[2].id, 7));
    drain(&mut scene, 6, false).unwrap();
    assert_refused(drain(&mut scene, 7, false), "2 of 4 replicas while its replicas move");
}

#[test]
fn an_outgoing_voter_does_not_count_once_voters_are_being_changed() {
    let mut scene = Scene::new(7, &[&[4, 5, 6]]);
    scene.run(move_replica(FIRST, scene.catalogue.volumes[&FIRST].replicas[2].id, 7));
    advance(&mut scene, MoveStep::Switch);
    let reason: String = drain(&mut scene, 4, false).unwrap_err();
    assert!(reason.contains("n6 is being removed"), "{reason}");
}

#[test]
fn an_only_replica_moves_first_and_comes_back() {
    let mut scene = Scene::new(4, &[&[4], &[2, 3, 4]]);
    assert_refused(drain(&mut scene, 4, false), "volume 'v0'");
    scene.settle();
    drain(&mut scene, 4, false).unwrap();
    assert_eq!(
        (scene.nodes_of(FIRST), scene.nodes_of(FIRST.next())),
        (vec![1], vec![2, 3, 4])
    );
    set_drain(&mut scene, 4, None);
    scene.settle();
    assert_eq!(
        (scene.nodes_of(FIRST), scene.catalogue.volumes[&FIRST].policy.home),
        (vec![4], None)
    );
}

#[test]
fn a_permit_expires_and_renewals_keep_no_dead_node() {
    let mut scene = Scene::new(4, &[&[2, 3, 4]]);
    drain(&mut scene, 4, false).unwrap();
    scene.poll(1800);
    assert!(!scene.catalogue.is_permitted(node(4)));
    drain(&mut scene, 4, false).unwrap();
    scene.silence(&[4]);
    for after_s in [0, 1799, 1] {
        assert!(!scene.catalogue.is_lost_or_replaced(disk(4)));
        drain(&mut scene, 4, false).unwrap();
        scene.poll(after_s);
    }
    assert!(scene.catalogue.is_lost_or_replaced(disk(4)));
}

#[test]
fn a_cluster_shrinks_to_three_nodes_and_then_says_what_it_needs() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    scene.run(MaintenanceCommand::SetMetaMembers {
        coming: [4, 5].map(|number| (node(number), disk(number))).into(),
        going: Vec::new(),
    });
    for number in [1, 2, 3] {
        assert!(drain(&mut scene, number, true).is_err());
        scene.settle();
        assert_eq!(drain(&mut scene, number, true).is_ok(), number < 3);
    }
    assert!(drain(&mut scene, 3, true).unwrap_err().ends_with("add one"));
    scene.run(Command::RegisterNode(record(6)));
    scene.settle();
    drain(&mut scene, 3, true).unwrap();
    assert_eq!(
        [FIRST, GroupId::META].map(|group| scene.nodes_of(group)),
        [[4, 5, 6]; 2]
    );
    scene.silence(&[1, 2, 3]);
    scene.poll(0);
    scene.poll(30);
    assert_eq!(scene.catalogue.nodes.len(), 3);
}

#[test]
fn what_if_counts_the_room_that_earlier_repairs_would_take() {
    let mut scene = Scene::new(4, &[&[1, 2, 4], &[1, 2, 4], &[4]]);
    scene.stored_bytes = 4 * super::GIB;
    let result = what_if(&scene.catalogue, &scene.seen(), &[node(4)].into());
    assert_eq!(
        [result.stopped.len(), result.degraded.len(), result.unrestorable.len()],
        [1, 2, 1]
    );
}

proptest! {
    #[test]
    fn what_if_agrees_with_drains_and_no_majority_is_ever_away(
        volumes in prop::collection::vec(prop::sample::subsequence(Vec::from_iter(1_u8..=12), 3), 0..6),
        silent in 1_u8..=12,
        asked in prop::collection::btree_set(1_u8..=12, 1..8),
    ) {
        let mut scene = Scene::new(12, &volumes.iter().map(Vec::as_slice).collect::<Vec<&[u8]>>());
        scene.silence(&[silent]);
        let mut away: Vec<u8> = vec![silent];
        for number in asked {
            let is_borne = what_if(&scene.catalogue, &scene.seen(), &[node(number)].into()).stopped.is_empty();
            prop_assert_eq!(drain(&mut scene, number, false).is_ok(), is_borne);
            away.extend(is_borne.then_some(number));
        }
        for places in &volumes {
            prop_assert!(places.iter().filter(|number| away.contains(number)).count() <= 1);
        }
    }
}

#[test]
fn a_difference_is_named_with_the_way_out_where_waiting_does_not_help() {
    let mut scene = Scene::new(4, &[&[1, 2, 3]]);
    scene.made();
    scene.run(set_aside(&scene.catalogue, FIRST, &[2]));
    for retires in [false, true] {
        let reason = drain(&mut scene, 1, retires).unwrap_err();
        assert!(
            reason.contains("differ on n3") && reason.contains("cairn volume salvage"),
            "{reason}"
        );
        set_drain(&mut scene, 1, None);
    }
    scene.silence(&[1]);
    let reason = drain(&mut scene, 3, false).unwrap_err();
    assert!(reason.contains("n1 does not answer"), "{reason}");
    scene.silence(&[]);
    assert_eq!(drain(&mut scene, 3, false), Ok(()));
}

#[test]
fn a_retirement_waits_for_a_former_replica_that_may_have_the_last_copy_of_a_block() {
    let mut scene = Scene::new(5, &[&[4]]);
    scene.made();
    set_drain(&mut scene, 4, Some(true));
    scene.poll(0);
    scene.end_moves();
    scene.has_lost_blocks = true;
    let reason: String = drain(&mut scene, 4, true).unwrap_err();
    assert!(
        reason.starts_with("volume 'v0' has lost blocks") && reason.contains("--force"),
        "{reason}"
    );
    scene.has_lost_blocks = false;
    let holder: Vec<u8> = scene.nodes_of(FIRST);
    scene.silence(&holder);
    assert_refused(drain(&mut scene, 4, true), "has no quorum");
    scene.run(PlacementCommand::EmptyDisk(disk(4)));
    scene.run(PlacementCommand::RemoveDisk(disk(4)));
    drain(&mut scene, 4, true).unwrap();
}

#[test]
fn a_node_does_not_restart_with_a_replica_on_a_disk_that_may_not_open_again() {
    let mut scene = Scene::new(7, &[&[4, 5, 6]]);
    scene.made();
    scene.failing = [disk(4)].into();
    let judged = |scene: &mut Scene| {
        let mut seen = scene.seen();
        seen.fragile = [disk(4)].into();
        scene.planner.permit(
            &scene.catalogue,
            &seen,
            &scene.catalogue.nodes[&node(4)],
            "test",
            scene.now,
        )
    };
    set_drain(&mut scene, 4, Some(false));
    let permit: Permit = judged(&mut scene);
    assert!(
        matches!(&permit, Permit::Withheld(why) if why.contains("may not open again")),
        "{permit:?}"
    );
    scene.settle();
    assert!(matches!(judged(&mut scene), Permit::Due(_)));
}

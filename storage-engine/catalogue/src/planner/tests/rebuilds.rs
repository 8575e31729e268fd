//! Limited and paused rebuilds, and what is said of their progress.

use cairn_api::ids::{GroupId, ReplicaId};

use super::{GIB, Scene};
use crate::observation::{Observation, ReplicaReport};
use crate::planner::Explanation;
use crate::samples::{run, set_aside};
use crate::{Command, Group, MaintenanceCommand, RebuildProgress};

fn set(bytes_per_s: Option<u64>, is_paused: Option<bool>) -> Command {
    MaintenanceCommand::SetRebuilds { bytes_per_s, is_paused }.into()
}

fn explain(scene: &Scene) -> Explanation {
    let group: Group<'_> = scene.catalogue.group(GroupId(2)).unwrap();
    let (mut seen, behind): (Observation, ReplicaId) = (scene.seen(), group.members[2].replica);
    seen.replicas.get_mut(&behind).unwrap().state_left_bytes = Some(2 * GIB);
    let leader: &mut ReplicaReport = seen.replicas.get_mut(&group.members[0].replica).unwrap();
    leader.lagging.push(behind);
    leader.backlogs.push((
        behind,
        RebuildProgress {
            bytes_per_s: 10 << 20,
            left_bytes: GIB,
        },
    ));
    leader.is_slowing_writes = true;
    scene.planner.explain(&scene.catalogue, &seen, &group)
}

#[test]
fn a_rebuild_is_explained_with_its_rate_its_limit_and_its_cost() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    let Explanation { plan, writes, .. } = explain(&scene);
    assert!(
        plan.ends_with("on n3 has 3 GiB left, about 5 min at 10 MiB/s"),
        "{plan}"
    );
    assert!(writes.contains("slowed"), "{writes}");
    run(&mut scene.catalogue, &set(Some(4096), None)).unwrap_err();
    for (command, end) in [
        (set(None, Some(true)), "--resume`"),
        (set(Some(20 << 20), None), "--resume`"),
        (set(None, Some(false)), "limited to 20 MiB/s per disk"),
        (set(Some(0), None), "at 10 MiB/s"),
    ] {
        scene.run(command);
        assert!(explain(&scene).plan.ends_with(end), "{end}");
    }
}

#[test]
fn rebalancing_waits_for_the_end_of_a_pause() {
    let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 4]);
    scene.stored_bytes = GIB;
    scene.made();
    scene.settle();
    for is_paused in [true, false] {
        scene.run(set(None, Some(is_paused)));
        scene.poll(3600);
        assert_eq!(scene.planner.findings().balance_moves == 0, is_paused);
    }
}

#[test]
fn only_an_optional_move_is_cancelled_for_slowing_writes() {
    for (is_slowing_writes, is_optional) in [(true, true), (false, true), (true, false)] {
        let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 4]);
        (scene.stored_bytes, scene.is_slowing_writes) = (GIB, is_slowing_writes);
        scene.made();
        scene.settle();
        if !is_optional {
            scene.lose(&[3]);
        }
        scene.poll(3600);
        let joining: ReplicaId = scene.catalogue.moves().next().unwrap().1.joining.replica;
        for is_cancelled in [false, is_slowing_writes && is_optional] {
            scene.poll(40);
            assert_eq!(
                scene.catalogue.moves().all(|(_, own)| own.joining.replica != joining),
                is_cancelled
            );
        }
    }
}

#[test]
fn volumes_whose_replicas_differ_hold_up_no_other_rebuild() {
    for have_begun in [false, true] {
        let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 3]);
        scene.stored_bytes = GIB;
        scene.made();
        scene.lose(&[3]);
        if have_begun {
            scene.poll(0);
        }
        let is_moving = |scene: &Scene, group: GroupId| scene.catalogue.moves().any(|(own, _)| own == group);
        let mut groups: [GroupId; 3] = [2, 3, 4].map(GroupId);
        groups.sort_by_key(|group| !is_moving(&scene, *group));
        assert!(!is_moving(&scene, groups[2]), "it has to wait for its turn");
        for group in [groups[0], groups[1]] {
            scene.run(set_aside(&scene.catalogue, group, &[1]));
        }
        scene.poll(0);
        assert!(is_moving(&scene, groups[2]));
        assert_eq!(is_moving(&scene, groups[0]), have_begun);
    }
}

#[test]
fn a_move_that_a_difference_has_stopped_is_not_explained_as_under_way() {
    let mut scene = Scene::new(4, &[&[1, 2, 3]]);
    scene.made();
    scene.lose(&[3]);
    scene.poll(0);
    scene.run(set_aside(&scene.catalogue, GroupId(2), &[1]));
    let Explanation { plan, writes, .. } = scene.explain(GroupId(2));
    assert!(plan.contains("differ on n2, and the move to n4 stands still"), "{plan}");
    assert!(
        plan.contains("cairn volume salvage") && !plan.contains("is being added"),
        "{plan}"
    );
    assert_eq!(writes, "need n1 and n2; no further replica may fail");
}

//! Admission control: work must fit beside the space that is already committed. Disks have 8 GiB free, of which 7.2 can be committed.

use std::time::Duration;

use cairn_api::history::Revert;
use cairn_api::ids::{GroupId, LogIndex};

use super::{GIB, Scene};
use crate::placement::{self, PlacementRequest};
use crate::planner::{admission, what_if_drained};
use crate::samples::{add_volume, disk, node, record};
use crate::tests::fixtures::{FIRST, assert_refused, create_volume, replace_disk};
use crate::{Command, PlacementCommand, Source};

#[test]
fn clones_and_restores_count_each_other() {
    let mut scene = Scene::new(3, &[]);
    add_volume(&mut scene.catalogue, "v", 3 * GIB, &[1, 2, 3]);
    scene.stored_bytes = 3 * GIB;
    let source = Source {
        group: FIRST,
        ..Source::default()
    };
    let admit = |scene: &Scene| admission::clone(&scene.catalogue, &scene.seen(), &source, None);
    let can_restore = |scene: &Scene, bytes: u64| {
        let request = PlacementRequest {
            lacking_space: &admission::lacking_space_for(&scene.catalogue, &scene.seen(), bytes),
            ..PlacementRequest::new(3, "default")
        };
        placement::place(&scene.catalogue, &scene.seen(), &request).is_ok()
    };
    scene.clone_of(FIRST, "one");
    admit(&scene).unwrap();
    assert!(can_restore(&scene, 4 * GIB) && !can_restore(&scene, 5 * GIB));
    let backup = Source {
        backup: Some(("b".to_owned(), "b".to_owned())),
        ..Source::default()
    };
    scene.run(create_volume("restored", 4 * GIB, &[2], Some(backup)));
    let group: GroupId = scene.catalogue.volume_by_name("restored").unwrap().group;
    scene.run(PlacementCommand::Record {
        group,
        pool: "default".to_owned(),
        replicas: None,
        restore_bytes: 2 * GIB,
    });
    let refusal: String = admit(&scene).unwrap_err().to_string();
    assert!(
        refusal.contains("node n2") && refusal.contains("5 GiB is reserved"),
        "{refusal}"
    );
}

#[test]
fn a_revert_needs_the_margin_too_and_counts_a_running_one() {
    let scene = Scene::new(1, &[&[1], &[1]]);
    let (catalogue, mut seen) = (&scene.catalogue, scene.seen());
    let free: u64 = seen.free_bytes(disk(1)).unwrap();
    let admits = |seen: &_, bytes: u64| admission::revert(catalogue, seen, &catalogue.volumes[&FIRST], bytes).is_ok();
    assert!(admits(&seen, free - (6 << 20)) && !admits(&seen, free - (5 << 20)));
    let other = catalogue.volumes[&FIRST.next()].replicas[0].id;
    let (target, begun) = (LogIndex(5), LogIndex(9));
    let report = seen.replicas.get_mut(&other).unwrap();
    (report.holder, report.stored_bytes) = (Some(Revert { target, begun }.into()), GIB);
    assert!(admits(&seen, free - 2 * GIB) && !admits(&seen, free - GIB));
}

#[test]
fn a_pool_move_counts_those_that_have_not_begun() {
    let mut scene = Scene::new(6, &[&[1, 2, 3], &[1, 2, 3]]);
    scene.pool(&[4, 5, 6], "cold");
    scene.stored_bytes = 4 * GIB;
    admission::pool_move(&scene.catalogue, &scene.seen(), FIRST.next(), "cold").unwrap();
    scene.send(FIRST, "cold");
    assert_refused(
        admission::pool_move(&scene.catalogue, &scene.seen(), FIRST.next(), "cold"),
        "has 4 GiB free",
    );
    assert_refused(
        admission::replacement(&scene.catalogue, &scene.seen(), disk(1), disk(4)),
        "belongs in pool 'default'",
    );
}

#[test]
fn a_retirement_and_more_replicas_need_room_and_a_dry_run_says_the_same() {
    let mut scene = Scene::new(4, &[&[1, 2, 4], &[1, 2, 4], &[4]]);
    for (stored_bytes, blocked) in [(GIB, 0), (4 * GIB, 1)] {
        scene.stored_bytes = stored_bytes;
        let (catalogue, seen) = (&scene.catalogue, &scene.seen());
        let told = what_if_drained(catalogue, seen, node(4), true).unwrap();
        assert_eq!(
            [told.moved.len(), told.blocked.len(), told.degraded.len()],
            [3 - blocked, blocked, 0]
        );
        assert_eq!(
            admission::retirement(catalogue, seen, node(4))
                .err()
                .map(|why| why.to_string())
                .as_ref(),
            told.blocked.values().next()
        );
    }
    let told = what_if_drained(&scene.catalogue, &scene.seen(), node(4), false).unwrap();
    assert_eq!([told.moved.len(), told.stopped.len(), told.degraded.len()], [1, 0, 2]);
    for (stored_bytes, fits) in [(7 * GIB, true), (8 * GIB, false)] {
        scene.stored_bytes = stored_bytes;
        let single = scene.catalogue.group(FIRST.next().next()).unwrap();
        assert_eq!(
            admission::more_replicas(&scene.catalogue, &scene.seen(), &single, 2).is_ok(),
            fits
        );
    }
}

#[test]
fn a_disk_is_replaced_by_one_of_a_node_that_has_joined_the_meta_group() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    scene.settle();
    let (departure, _) = admission::meta_departure(&scene.catalogue, &scene.seen(), disk(1), disk(4)).unwrap();
    scene.run(departure);
    scene.run(replace_disk(1, 4));
    scene.settle();
    assert_eq!(
        (scene.nodes_of(FIRST), scene.nodes_of(GroupId::META).len()),
        (vec![2, 3, 4], 3)
    );
}

#[test]
fn the_balance_says_when_volumes_that_have_just_moved_may_move_again() {
    let mut scene = Scene::new(4, &[&[1_u8, 2, 3][..]; 4]);
    scene.planner.settings.move_pause = Duration::from_secs(86_400);
    scene.stored_bytes = GIB;
    scene.lose(&[3]);
    scene.settle();
    scene.run(Command::RegisterNode(record(5)));
    scene.poll(0);
    scene.planner.moved = scene
        .catalogue
        .volumes
        .keys()
        .map(|group| (*group, scene.now))
        .collect();
    scene.poll(1800);
    assert_eq!(
        scene.planner.findings().balance_resumes_at,
        Some(Duration::from_secs(86_400))
    );
}

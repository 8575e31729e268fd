//! Disks that still serve, and that their engines expect to fail.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId};

use super::Scene;
use crate::names::DEFAULT_POOL;
use crate::placement::{self, PlacementRequest};
use crate::planner::admission;
use crate::records::VolumeRecord;
use crate::samples::disk;

/// The disks that replicas are leaving.
fn sources(scene: &Scene) -> BTreeSet<DiskId> {
    let leaving = scene.catalogue.moves().flat_map(|(_, own)| &own.leaving);
    leaving.map(|member| member.disk).collect()
}

#[test]
fn failing_disks_are_evacuated_one_at_a_time_and_not_to_each_other() {
    let mut scene = Scene::new(7, &[&[1, 2, 3], &[4, 5, 6], &[2, 5, 7], &[4, 2, 1], &[4]]);
    scene.made();
    scene.settle();
    scene.failing = [disk(2), disk(4)].into();
    for _ in 0..3 {
        scene.poll(1);
        assert_eq!(sources(&scene), [disk(2)].into());
    }
    scene.settle();
    for failing in &scene.failing {
        assert_eq!(scene.catalogue.groups_on(*failing).count(), 0);
    }
    assert_eq!(scene.waiting(), "");
}

#[test]
fn a_failing_disk_that_cannot_be_evacuated_keeps_its_replicas_and_holds_no_other_up() {
    let mut scene = Scene::new(3, &[&[1, 2, 3], &[2]]);
    scene.made();
    scene.failing = [disk(1), disk(2)].into();
    scene.settle();
    assert_eq!(scene.nodes_of(GroupId(2)), [1, 2, 3]);
    assert_eq!(scene.nodes_of(GroupId(3)), [3]);
    scene.assert_waiting("its disk is failing");
}

#[test]
fn a_failing_disk_gets_no_new_volume() {
    let mut scene = Scene::new(4, &[]);
    scene.failing = [disk(1)].into();
    let place = |replicas: usize| {
        let request = PlacementRequest::new(replicas, DEFAULT_POOL);
        placement::place(&scene.catalogue, &scene.seen(), &request)
    };
    assert!(place(3).unwrap().iter().all(|(_, own)| *own != disk(1)));
    assert!(place(4).unwrap_err().details.contains("its disk is failing"));
}

#[test]
fn a_failing_disk_does_not_prevent_a_revert() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    scene.made();
    scene.failing = [disk(1)].into();
    let volume: &VolumeRecord = scene.catalogue.volumes.get(&GroupId(2)).unwrap();
    assert_eq!(admission::revert(&scene.catalogue, &scene.seen(), volume, 4096), Ok(()));
    assert!(admission::revert(&scene.catalogue, &scene.seen(), volume, u64::MAX).is_err());
}

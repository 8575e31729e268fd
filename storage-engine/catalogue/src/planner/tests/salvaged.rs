//! The rebuild of a salvaged volume, and what becomes of its fenced replicas meanwhile.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_core::event::Member;
use cairn_core::membership::first_revision;

use super::Scene;
use crate::donors::{self, Donor, Verdict};
use crate::duties::{self, Duty};
use crate::observation::{NodeReport, Observation, ReplicaReport};
use crate::salvage::retains_fenced;
use crate::samples::{disk, node};
use crate::shape::WITNESS_POOL;
use crate::tests::fixtures::put_in_bin;
use crate::{Command, MaintenanceCommand, PlacementCommand, SalvageCommand};

const VOLUME: GroupId = GroupId(2);

/// A volume on the first three nodes, salvaged from the first. Returns its former members.
fn salvage(scene: &mut Scene) -> Vec<Member> {
    scene.made();
    scene.settle();
    let members: Vec<Member> = scene.catalogue.volumes[&VOLUME].members();
    let snapshots: Vec<SnapshotId> = scene.catalogue.snapshots_of(VOLUME).map(|own| own.id).collect();
    scene.run(Command::Salvage(SalvageCommand::Begin {
        group: VOLUME,
        survivor: members[0],
    }));
    scene.run(Command::Salvage(SalvageCommand::Complete {
        group: VOLUME,
        revision: LogIndex(first_revision(1).get() + 1),
        snapshots,
    }));
    members
}

/// A fenced replica that nothing retains, and whose disk nothing needs.
fn fenced_on(disk: DiskId) -> Donor {
    Donor {
        disk,
        is_fenced: true,
        is_recent: false,
        is_obstacle: false,
        has_read_errors: false,
    }
}

/// `has_lost_blocks` is what the leader reports; `None` if there is no leader.
fn judge(scene: &Scene, donor: Donor, has_lost_blocks: Option<bool>) -> Verdict {
    let leader = has_lost_blocks.map(|has_lost_blocks| ReplicaReport {
        has_lost_blocks,
        ..ReplicaReport::default()
    });
    let view = &scene.catalogue;
    donors::judge(view, &view.volumes[&VOLUME], donor, leader.as_ref())
}

fn obstacles(scene: &mut Scene) -> usize {
    scene.poll(0);
    scene.planner.findings().obstacles.len()
}

#[test]
fn only_the_fenced_replicas_without_which_a_rebuild_can_begin_are_obstacles() {
    for (nodes, silent, expected) in [(3, &[][..], 2), (3, &[3], 0), (4, &[], 1), (4, &[3], 1), (5, &[], 0)] {
        let mut scene = Scene::new(nodes, &[&[1, 2, 3]]);
        salvage(&mut scene);
        scene.silence(silent);
        assert_eq!(obstacles(&mut scene), expected, "{nodes} nodes, without {silent:?}");
    }
}

#[test]
fn the_space_that_a_fenced_replica_takes_counts_as_free_for_its_successor() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    salvage(&mut scene);
    scene.stored_bytes = 1 << 30;
    let mut seen: Observation = scene.seen();
    for (_, free_bytes) in seen.nodes.iter_mut().flat_map(|node| &mut node.disks).flatten() {
        *free_bytes = 4096;
    }
    scene.planner.plan(&scene.catalogue, &seen, scene.now);
    assert_eq!(scene.planner.findings().obstacles.len(), 2);
}

#[test]
fn a_last_copy_may_use_the_last_tenth_of_a_disk() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    salvage(&mut scene);
    scene.stored_bytes = scene.catalogue.disk(disk(2)).unwrap().size_bytes / 100 * 97;
    scene.settle();
    assert_eq!(scene.nodes_of(VOLUME), [1, 2, 3], "{}", scene.waiting());
}

#[test]
fn a_clone_that_is_never_flattened_does_not_hold_up_the_rebuild() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    scene.clone_of(VOLUME, "clone");
    salvage(&mut scene);
    scene.settle();
    assert_eq!(scene.nodes_of(VOLUME), [1, 4, 5]);
}

#[test]
fn a_donor_goes_only_when_it_can_have_nothing_to_give() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    let former: Member = salvage(&mut scene)[1];
    let present: BTreeSet<(GroupId, ReplicaId)> = [(VOLUME, former.replica)].into();
    let all: Vec<(Duty, GroupId, ReplicaId)> = duties::of_disk(&scene.catalogue, former.disk, &present);
    assert_eq!(all, [(Duty::Donate, VOLUME, former.replica)]);
    // With a leader that lists nothing, with one that has lost blocks, and without one.
    let verdicts = |scene: &Scene, is_fenced: bool, is_obstacle: bool| {
        let donor = Donor {
            is_fenced,
            is_obstacle,
            ..fenced_on(former.disk)
        };
        [Some(false), Some(true), None].map(|has_lost_blocks| judge(scene, donor, has_lost_blocks))
    };
    let (keep, verify, drop): (Verdict, Verdict, Verdict) = (Verdict::Keep, Verdict::Verify, Verdict::Drop);
    assert_eq!(verdicts(&scene, true, false), [keep, keep, keep]);
    assert_eq!(verdicts(&scene, true, true), [verify, verify, keep]);
    assert_eq!(
        verdicts(&scene, false, false),
        [verify, keep, keep],
        "one replica is left"
    );
    scene.run(PlacementCommand::EmptyDisk(former.disk));
    assert_eq!(verdicts(&scene, true, false), [verify, keep, keep]);
    scene.run(PlacementCommand::CancelEmptying(former.disk));
    scene.poll(0);
    assert_eq!(verdicts(&scene, true, false), [keep, keep, keep], "while it is rebuilt");
    scene.settle();
    assert_eq!(verdicts(&scene, true, false), [drop, keep, keep]);
    assert_eq!(verdicts(&scene, false, false), [drop, keep, keep]);
    assert_eq!(verdicts(&scene, false, true), [drop, verify, keep]);
}

#[test]
fn a_donor_that_cannot_read_a_lost_block_makes_way_for_no_rebuild() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    let donor = Donor {
        is_obstacle: true,
        has_read_errors: true,
        ..fenced_on(salvage(&mut scene)[1].disk)
    };
    let verdicts = [true, false].map(|has_lost_blocks| judge(&scene, donor, Some(has_lost_blocks)));
    assert_eq!(verdicts, [Verdict::Keep, Verdict::Verify]);
}

#[test]
fn a_source_gets_its_data_and_its_witness_back_where_its_clone_has_them() {
    for witness in [2, 3] {
        let mut scene = Scene::new(3, &[&[1]]);
        scene.pool(&[witness], WITNESS_POOL);
        scene.made();
        scene.set_count(VOLUME, 2);
        scene.settle();
        scene.pool(&[witness], "default");
        scene.clone_of(VOLUME, "clone");
        salvage(&mut scene);
        scene.settle();
        let members: Vec<Member> = scene.catalogue.volumes[&VOLUME].members();
        let found: Option<&Member> = members.iter().find(|member| member.is_witness());
        assert_eq!(
            found.map(|member| member.node),
            Some(node(witness)),
            "{}",
            scene.waiting()
        );
    }
}

#[test]
fn a_fenced_replica_that_has_just_returned_outlasts_the_rebuild_unless_it_is_in_the_way() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    let former: Member = salvage(&mut scene)[1];
    assert_eq!(
        Vec::from_iter(donors::fenced(&scene.catalogue).into_keys()),
        [2, 3].map(|number| disk(number).whole())
    );
    scene.settle();
    assert_eq!(donors::fenced(&scene.catalogue).len(), 0);
    let verdicts = [(true, false), (true, true), (false, false)].map(|(is_recent, is_obstacle)| {
        let donor = Donor {
            is_recent,
            is_obstacle,
            ..fenced_on(former.disk)
        };
        judge(&scene, donor, Some(false))
    });
    assert_eq!(verdicts, [Verdict::Keep, Verdict::Drop, Verdict::Drop]);
}

#[test]
fn a_fenced_replica_of_a_volume_in_the_bin_waits_for_no_rebuild() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    let former: Member = salvage(&mut scene)[1];
    scene.run(put_in_bin(VOLUME, None, 0, u64::MAX));
    let verdicts = [(true, false), (false, true), (false, false)].map(|(is_recent, has_lost_blocks)| {
        let donor = Donor {
            is_recent,
            ..fenced_on(former.disk)
        };
        judge(&scene, donor, Some(has_lost_blocks))
    });
    assert_eq!(verdicts, [Verdict::Keep, Verdict::Keep, Verdict::Drop]);
}

#[test]
fn no_fenced_replica_makes_way_for_a_rebuild_that_is_paused() {
    let mut scene = Scene::new(3, &[&[1, 2, 3]]);
    salvage(&mut scene);
    scene.run(MaintenanceCommand::SetRebuilds {
        bytes_per_s: None,
        is_paused: Some(true),
    });
    assert_eq!(obstacles(&mut scene), 0);
    scene.assert_waiting("--resume");
}

#[test]
fn a_retained_replica_holds_up_the_removal_of_its_disk_only_while_that_serves() {
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    let former: Member = salvage(&mut scene)[1];
    assert!(donors::fenced_disks(&scene.catalogue).any(|disk| disk == former.disk));
    scene.run(PlacementCommand::EmptyDisk(former.disk));
    let view = &scene.catalogue;
    let verdicts: [Verdict; 2] = [true, false].map(|is_recent| {
        let donor = Donor {
            is_recent,
            ..fenced_on(former.disk)
        };
        judge(&scene, donor, Some(false))
    });
    assert_eq!(verdicts, [Verdict::Keep, Verdict::Verify]);

    let mut serving = Observation {
        replicas: [(former.replica, ReplicaReport::default())].into(),
        nodes: vec![NodeReport {
            node: former.node,
            disks: Ok(vec![(former.disk, 1 << 30)]),
        }],
        capacities: [(former.disk, 1 << 30)].into(),
        ..Observation::default()
    };
    let reasons: Vec<(GroupId, String)> = donors::last_copies(view, &serving, former.disk);
    assert!(
        reasons.iter().any(|(_, why)| why.contains("fenced replica")),
        "{reasons:?}"
    );
    assert_eq!(donors::last_copies(view, &Observation::default(), former.disk), []);
    let recovering = Observation {
        recovering: [former.disk].into(),
        ..Observation::default()
    };
    assert!(!donors::last_copies(view, &recovering, former.disk).is_empty());

    // A survivor that has moved away is not fenced.
    serving.replicas.get_mut(&former.replica).unwrap().generation = 1;
    let reasons = donors::last_copies(view, &serving, former.disk);
    assert!(
        !reasons.iter().any(|(_, why)| why.contains("fenced replica")),
        "{reasons:?}"
    );
}

#[test]
fn fenced_replicas_are_retained_until_they_are_dropped_unless_the_bin_is_off() {
    let retains =
        |scene: &Scene, bin_s: u64| retains_fenced(&scene.catalogue, &scene.catalogue.volumes[&VOLUME], bin_s);
    let mut scene = Scene::new(5, &[&[1, 2, 3]]);
    assert!(!retains(&scene, 60));
    salvage(&mut scene);
    assert!(retains(&scene, 60) && !retains(&scene, 0));
    scene.settle();
    assert!(!retains(&scene, 60));
}

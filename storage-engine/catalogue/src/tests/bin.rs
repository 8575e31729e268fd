//! What holds for the bin after any commands, and when it is purged.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::history::SNAPSHOTS_BESIDE_POINTS;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::SNAPSHOTS_MAX;
use proptest::prelude::*;

use crate::bin::{Expiry, TEMPORARY_MAX, evict, overflow};
use crate::commands::deletion::is_needed;
use crate::planner::displacement::{crowding_points, displaced};
use crate::samples::{add_volume, commands, run, sample, undo_commands};
use crate::tests::fixtures::{add_snapshot, create_snapshot, put_in_bin, snapshot_gone};
use crate::undo::Protection;
use crate::{Binned, Catalogue, Command, Item, SnapshotCommand, SnapshotPhase, UndoCommand, VolumeRecord};

fn check(catalogue: &Catalogue) {
    let mut names: BTreeSet<(Option<GroupId>, &str)> = BTreeSet::new();
    for volume in catalogue.volumes.values().filter(|volume| !volume.deleting) {
        let is_named: bool = !volume.hidden || catalogue.has_visible_snapshots(volume.group);
        assert!(!is_named || names.insert((None, &volume.name)), "{volume:?}");
        let is_source: bool = catalogue
            .snapshots_of(volume.group)
            .any(|own| is_needed(catalogue, own.group, own.id));
        assert!(
            is_named || is_source || catalogue.has_in_bin(volume.group),
            "leaked: {volume:?}"
        );
        assert!(!catalogue.has_in_bin(volume.group) || volume.encryption.iter().all(|key| !key.is_erased()));
        for own in catalogue
            .snapshots_of(volume.group)
            .filter(|own| own.phase != SnapshotPhase::Deleting)
        {
            let is_retained: bool = own.binned.is_some() || is_needed(catalogue, own.group, own.id);
            assert!(
                if own.hidden {
                    is_retained
                } else {
                    names.insert((Some(own.group), &own.name))
                },
                "{own:?}"
            );
        }
    }
}

proptest! {
    #[test]
    fn names_stay_unique_and_nothing_is_leaked_or_dropped_unasked(others in commands(), own in prop::collection::vec(undo_commands(), 40)) {
        let mut catalogue: Catalogue = sample(3);
        let [one, two]: [GroupId; 2] = ["a", "b"].map(|name| add_volume(&mut catalogue, name, 4096, &[1]));
        for (group, name) in [(one, "a"), (one, "b"), (two, "a")] {
            add_snapshot(&mut catalogue, group, name);
        }
        for command in others.iter().zip(&own).flat_map(<[&Command; 2]>::from) {
            let before: Vec<(Binned, Item)> = catalogue.bin();
            let _ = run(&mut catalogue, command);
            check(&catalogue);
            let takes: bool = matches!(
                command,
                Command::Undo(UndoCommand::Undelete(..) | UndoCommand::Purge(..)) | Command::DeleteVolume { .. } | Command::Snapshot(SnapshotCommand::Delete { .. })
            );
            prop_assert!(takes || before.iter().all(|entry| catalogue.bin().contains(entry)), "{:?}", command);
        }
    }
}

#[test]
fn many_snapshots_stay_until_they_have_looked_expired_for_a_while() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "a", 4096, &[1]);
    for deleted_unix_s in 0..300_u64 {
        let snapshot = add_snapshot(&mut catalogue, group, "s");
        let command = put_in_bin(group, Some(snapshot), deleted_unix_s, deleted_unix_s + 2400);
        run(&mut catalogue, &command).unwrap();
    }
    let mut expiry = Expiry::default();
    for (unix_s, now_s, count) in [(u64::MAX, 0, 0), (200, 99, 0), (2402, 200, 0), (2500, 300, 3)] {
        let due: BTreeSet<(Binned, Item)> = expiry
            .due(&catalogue, unix_s, Duration::from_secs(now_s))
            .into_iter()
            .collect();
        assert!(due.iter().eq(&catalogue.bin()[..count]), "{unix_s}: {due:?}");
    }
}

#[test]
fn a_snapshot_in_the_bin_gives_its_place_only_to_a_new_one_that_has_no_other() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "a", 4096, &[1]);
    let other: GroupId = add_volume(&mut catalogue, "b", 4096, &[1]);

    let yielding = |catalogue: &Catalogue, group: GroupId, name: &str| -> Vec<SnapshotId> {
        displaced(catalogue, &create_snapshot(group, name))
            .iter()
            .map(|own| own.id)
            .collect()
    };
    let ids: Vec<SnapshotId> = (1..SNAPSHOTS_MAX)
        .map(|number| add_snapshot(&mut catalogue, group, &format!("s{number}")))
        .collect();
    let item = |index: usize| Item {
        group,
        snapshot: Some(ids[index]),
    };
    for (index, deleted_unix_s) in [(7, 1), (3, 2)] {
        let command = put_in_bin(group, Some(ids[index]), deleted_unix_s, 2400);
        run(&mut catalogue, &command).unwrap();
    }
    assert_eq!(yielding(&catalogue, group, "last"), []);
    add_snapshot(&mut catalogue, group, "last");
    assert_eq!(Expiry::default().due(&catalogue, 0, Duration::ZERO), []);
    assert_eq!(yielding(&catalogue, group, "last"), [], "it is there already");
    assert_eq!(yielding(&catalogue, other, "new"), []);
    assert_eq!(yielding(&catalogue, group, "new"), [ids[7]]);
    run(&mut catalogue, &Command::Undo(UndoCommand::Purge(item(7), 1))).unwrap();
    assert_eq!(yielding(&catalogue, group, "new"), [ids[7]], "it pushes no other out");
    run(&mut catalogue, &snapshot_gone(group, ids[7])).unwrap();
    add_snapshot(&mut catalogue, group, "new");
    assert_eq!(catalogue.bin().len(), 1);
}

#[test]
fn the_oldest_snapshots_in_the_bin_leave_the_places_of_recovery_points() {
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "a", 4096, &[1]);
    let ids: Vec<SnapshotId> = (0..SNAPSHOTS_BESIDE_POINTS + 2)
        .map(|number| add_snapshot(&mut catalogue, group, &format!("s{number}")))
        .collect();
    let item = |index: usize| Item {
        group,
        snapshot: Some(ids[index]),
    };
    for (index, deleted_unix_s) in [(7, 1), (3, 2), (5, 3)] {
        let command = put_in_bin(group, Some(ids[index]), deleted_unix_s, 2400);
        run(&mut catalogue, &command).unwrap();
    }
    let leaving =
        |catalogue: &Catalogue| -> Vec<Item> { crowding_points(catalogue).into_iter().map(|(_, own)| own).collect() };
    assert_eq!(leaving(&catalogue), [], "it has no points");
    let protection = Protection {
        points: Some(true),
        ..Protection::default()
    };
    run(&mut catalogue, &Command::Undo(UndoCommand::Protect(group, protection))).unwrap();
    assert_eq!(leaving(&catalogue), [item(7), item(3)]);
    run(&mut catalogue, &Command::Undo(UndoCommand::Purge(item(7), 1))).unwrap();
    assert_eq!(
        leaving(&catalogue),
        [item(3)],
        "one that is being deleted pushes no other out"
    );
    run(&mut catalogue, &Command::Undo(UndoCommand::Purge(item(3), 2))).unwrap();
    assert_eq!(leaving(&catalogue), []);
    add_snapshot(&mut catalogue, group, "new");
    assert_eq!(leaving(&catalogue), [item(5)]);
}

/// A bin with one volume for each of these tenants, deleted in this order.
fn bin_of_tenants(tenants: &[&str]) -> Catalogue {
    let mut catalogue: Catalogue = sample(3);
    let first: GroupId = add_volume(&mut catalogue, "a", 4096, &[1]);
    let template: VolumeRecord = catalogue.volumes.get(&first).unwrap().clone();
    for (deleted_unix_s, tenant) in (0..).zip(tenants) {
        let mut volume = VolumeRecord {
            group: GroupId(first.0 + deleted_unix_s),
            hidden: true,
            binned: Some(Binned {
                deleted_unix_s,
                until_unix_s: u64::MAX,
            }),
            ..template.clone()
        };
        volume.policy.terms.tenant = (*tenant).to_owned();
        catalogue.volumes.insert(volume.group, volume);
    }
    catalogue
}

#[test]
fn space_comes_from_the_tenant_that_holds_most() {
    let catalogue: Catalogue = bin_of_tenants(&["shop", "ci", "ci", "ci", "shop"]);
    let purged = |wanted: u64| -> Vec<u64> {
        let chosen = evict(&catalogue, catalogue.bin().into_iter().zip([1, 32, 32, 32, 31]), wanted);
        chosen.iter().map(|(binned, _)| binned.deleted_unix_s).collect()
    };
    assert_eq!(purged(0), [0_u64; 0]);
    assert_eq!(purged(64), [1, 2]);
    assert_eq!(purged(65), [1, 2, 0], "among equals the oldest goes");
    assert_eq!(purged(u64::MAX), [1, 2, 0, 3, 4]);
}

#[test]
fn places_come_from_the_tenant_that_holds_most() {
    let catalogue: Catalogue = bin_of_tenants(&["shop", "ci", "ci", "ci"]);
    assert_eq!(overflow(&catalogue, 4), []);
    assert_eq!(overflow(&catalogue, 3), [catalogue.bin()[1]]);
}

#[test]
fn only_temporary_volumes_are_purged_for_their_number() {
    let mut catalogue: Catalogue = bin_of_tenants(&vec!["ci"; TEMPORARY_MAX + 2]);
    assert_eq!(Expiry::default().due(&catalogue, 0, Duration::ZERO), []);
    let bin: Vec<_> = catalogue.bin();
    for (_, item) in &bin[1..] {
        let mut volume: VolumeRecord = catalogue.volumes[&item.group].clone();
        volume.policy.protection.temporary = Some(true);
        catalogue.volumes.insert(volume.group, volume);
    }
    assert_eq!(Expiry::default().due(&catalogue, 0, Duration::ZERO), [bin[1]]);
}

#[test]
fn a_new_deletion_outlasts_older_jobs_that_each_have_a_namespace() {
    const JOBS: usize = 2000;
    let jobs: Vec<String> = (0..JOBS).map(|job| format!("job{job}")).collect();
    let tenants: Vec<&str> = jobs.iter().map(String::as_str).chain(["shop"; 2]).collect();
    let catalogue: Catalogue = bin_of_tenants(&tenants);
    assert_eq!(overflow(&catalogue, JOBS), catalogue.bin()[..2]);
    let purged: Vec<_> = evict(
        &catalogue,
        catalogue.bin().into_iter().map(|entry| (entry, 1)),
        u64::MAX,
    );
    assert_eq!(purged[JOBS - 2], catalogue.bin()[JOBS]);
}

#[test]
fn a_large_deletion_is_spared_unless_its_tenant_goes_on() {
    let mut catalogue: Catalogue = bin_of_tenants(&["job1", "job2", "job3", "shop"]);
    let bin: Vec<_> = catalogue.bin();
    let first = |catalogue: &Catalogue, held: u64| evict(catalogue, bin.iter().copied().zip([10, 10, 10, held]), 1);
    assert_eq!([first(&catalogue, 24), first(&catalogue, 30)], [[bin[0]], [bin[3]]]);
    let next = VolumeRecord {
        group: GroupId(bin[3].1.group.0 + 1),
        hidden: false,
        binned: None,
        ..catalogue.volumes[&bin[3].1.group].clone()
    };
    let elsewhere = VolumeRecord {
        binned: Some(bin[3].0),
        ..next.clone()
    };
    catalogue.volumes.insert(next.group, elsewhere);
    assert_eq!(
        first(&catalogue, 24),
        [bin[0]],
        "its other deleted volume is on another disk"
    );
    catalogue.volumes.insert(next.group, next);
    assert_eq!(first(&catalogue, 24), [bin[3]]);
}

#[test]
fn a_kept_snapshot_goes_with_its_last_holder() {
    const ROUND: &str = "copy-1-1-0123456789abcdef";
    for is_worker_first in [true, false] {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let snapshot: SnapshotId = add_snapshot(&mut catalogue, group, ROUND);
        let kept: String = catalogue.snapshots[&(group, snapshot)].kept_name();
        let mut names_after = |command: Command| {
            run(&mut catalogue, &command).unwrap();
            [ROUND, &kept].map(|name| {
                catalogue
                    .snapshot_by_name(group, name)
                    .is_some_and(|own| own.phase == SnapshotPhase::Ready)
            })
        };
        let by_user = |is_kept: bool| Command::Undo(UndoCommand::SetKept(group, snapshot, is_kept));
        assert_eq!(names_after(by_user(true)), [true, true]);
        let mut ends: [Command; 2] = [by_user(false), Command::Undo(UndoCommand::Disown(group, snapshot))];
        ends.rotate_left(is_worker_first.into());
        // A request may be proposed twice.
        for _ in 0..2 {
            assert_eq!(names_after(ends[0].clone()), [!is_worker_first, is_worker_first]);
        }
        assert_eq!(names_after(ends[1].clone()), [false, false]);
    }
}

#[test]
fn temporary_volumes_are_purged_first() {
    let mut catalogue: Catalogue = bin_of_tenants(&["shop", "shop", "ci"]);
    let mut scratch: VolumeRecord = catalogue.volumes[&catalogue.bin()[2].1.group].clone();
    scratch.policy.protection.temporary = Some(true);
    catalogue.volumes.insert(scratch.group, scratch);
    let chosen = evict(&catalogue, catalogue.bin().into_iter().zip([32, 32, 1]), 2);
    assert_eq!(chosen, [2, 0].map(|at| catalogue.bin()[at]));
}

#[test]
fn one_revert_at_a_time_reserves_a_volume_however_many_are_recorded() {
    use crate::{Protection, RevertRecord, RevertStage};
    let mut catalogue: Catalogue = sample(3);
    let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1]);
    let mut record = |uid: u32, stage: RevertStage| {
        let reverts: Vec<RevertRecord> = vec![RevertRecord {
            uid: uid.to_string(),
            stage: stage.into(),
            ..RevertRecord::default()
        }];
        let change = Protection {
            reverts,
            ..Protection::default()
        };
        run(&mut catalogue, &Command::Undo(UndoCommand::Protect(group, change))).is_ok()
    };
    assert!(record(0, RevertStage::Reserved) && record(0, RevertStage::Reserved));
    assert!((1..100).all(|uid| record(uid, RevertStage::Prepared) && !record(uid, RevertStage::Reserved)));
    assert!(record(0, RevertStage::Unspecified) && record(99, RevertStage::Reserved));
    assert_eq!(catalogue.volumes[&group].policy.protection.reverts.len(), 31);
}

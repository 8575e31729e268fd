//! Clones in the catalogue.

use cairn_api::ids::{GroupId, LogIndex, SnapshotId};

use crate::catalogue::Catalogue;
use crate::change::{Outcome, Refusal};
use crate::command::{Command, SnapshotCommand, Source};
use crate::member_changes::MoveStep;
use crate::records::SnapshotPhase;
use crate::samples::{add_volume, run, sample};
use crate::tests::fixtures::{
    add_snapshot, advance_move, assert_refused, create_volume, delete_snapshot, move_replica, reloaded, replace_disk,
    snapshot_taken, via_log,
};

const SIZE: u64 = 8192;

fn clone_command(name: &str, size_bytes: u64, (group, snapshot): (GroupId, Option<SnapshotId>)) -> Command {
    let source = Source {
        backup: None,
        group,
        snapshot,
        created_unix_s: 7,
    };
    create_volume(name, size_bytes, &[1, 2, 3], Some(source))
}

fn clone_of(catalogue: &mut Catalogue, name: &str, of: (GroupId, Option<SnapshotId>)) -> GroupId {
    let command = clone_command(name, SIZE, of);
    match run(catalogue, &command) {
        Ok(Outcome::Volume(group)) => group,
        other => panic!("{other:?}"),
    }
}

fn delete(catalogue: &mut Catalogue, group: GroupId) -> Result<Outcome, Refusal> {
    let delete = Command::DeleteVolume {
        group,
        snapshots: true,
        keep_snapshots: false,
    };
    run(catalogue, &delete)
}

fn one_whole(catalogue: &mut Catalogue, group: GroupId, number: usize) {
    let replica = catalogue.volumes[&group].replicas[number].id;
    run(catalogue, &Command::ReportWhole { group, replica }).unwrap();
}

/// All replicas of a clone are whole.
fn whole(catalogue: &mut Catalogue, group: GroupId) {
    (0..3).for_each(|number| one_whole(catalogue, group, number));
}

fn phase(catalogue: &Catalogue, group: GroupId, snapshot: SnapshotId) -> (SnapshotPhase, bool) {
    let record = &catalogue.snapshots[&(group, snapshot)];
    (record.phase, record.hidden)
}

#[test]
fn a_clone_of_a_volume_comes_with_a_hidden_snapshot_that_goes_when_it_is_whole() {
    let mut catalogue = sample(3);
    let source = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let clone = clone_of(&mut catalogue, "c", (source, None));
    let origin = catalogue.volumes[&clone].origin.clone().unwrap();
    assert_eq!(
        (origin.group, origin.size_bytes, origin.name.as_str()),
        (source, SIZE, "v")
    );
    assert_eq!(catalogue.volumes[&clone].spec().base, Some(origin.base()));
    assert_eq!(
        phase(&catalogue, source, origin.snapshot),
        (SnapshotPhase::Creating, true)
    );
    assert_eq!(
        clone_of(&mut catalogue, "c", (source, None)),
        clone,
        "asked twice is made once"
    );
    assert_eq!(catalogue.snapshots.len(), 1);
    run(&mut catalogue, &snapshot_taken(source, origin.snapshot, 9)).unwrap();
    assert_eq!(phase(&catalogue, source, origin.snapshot), (SnapshotPhase::Ready, true));
    assert!(catalogue.snapshot_by_name(source, "").is_none(), "nobody sees it");
    for number in [0, 2, 0, 1] {
        assert_eq!(
            phase(&catalogue, source, origin.snapshot),
            (SnapshotPhase::Ready, true),
            "a replica has a base still"
        );
        one_whole(&mut catalogue, clone, number);
        assert!(catalogue.volumes[&clone].origin.as_ref().unwrap().is_whole());
    }
    assert_eq!(
        phase(&catalogue, source, origin.snapshot),
        (SnapshotPhase::Deleting, true)
    );
    let before = catalogue.volumes.clone();
    whole(&mut catalogue, clone);
    assert_eq!(catalogue.volumes, before, "told again");
    let origin = catalogue.volumes[&clone].origin.clone().unwrap();
    assert_eq!(
        catalogue.volumes[&clone].spec().base,
        Some(origin.base()),
        "how replicas are made stays"
    );
}

#[test]
fn a_deleted_snapshot_and_a_deleted_source_stay_hidden_for_their_clones() {
    let mut catalogue = sample(3);
    let source = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let kept = add_snapshot(&mut catalogue, source, "s");
    let other = add_snapshot(&mut catalogue, source, "t");
    let clone = clone_of(&mut catalogue, "c", (source, Some(kept)));
    run(&mut catalogue, &delete_snapshot(source, kept)).unwrap();
    assert_eq!(phase(&catalogue, source, kept), (SnapshotPhase::Ready, true));
    let again = add_snapshot(&mut catalogue, source, "s");
    assert_ne!(again, kept, "its name is free");
    delete(&mut catalogue, source).unwrap();
    assert!(catalogue.volumes[&source].hidden && !catalogue.volumes[&source].deleting);
    assert_eq!(phase(&catalogue, source, other), (SnapshotPhase::Deleting, true));
    assert!(catalogue.volume_by_name("v").is_none());
    let namesake = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    assert_eq!(catalogue.volume_by_name("v").map(|volume| volume.group), Some(namesake));
    delete(&mut catalogue, source).unwrap();
    assert!(!catalogue.volumes[&source].deleting, "deleted twice is deleted once");
    whole(&mut catalogue, clone);
    assert!(catalogue.volumes[&source].deleting);
    assert!(!catalogue.volumes[&clone].deleting && !catalogue.volumes[&namesake].deleting);
}

#[test]
fn a_clone_that_is_deleted_needs_nothing_any_more() {
    let mut catalogue = sample(3);
    let source = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let first = clone_of(&mut catalogue, "c", (source, None));
    let second = clone_of(&mut catalogue, "d", (first, None));
    delete(&mut catalogue, source).unwrap();
    delete(&mut catalogue, first).unwrap();
    let is_deleting = |catalogue: &Catalogue, group| catalogue.volumes[&group].deleting;
    assert!(!is_deleting(&catalogue, source) && !is_deleting(&catalogue, first));
    delete(&mut catalogue, second).unwrap();
    assert!(
        is_deleting(&catalogue, source) && is_deleting(&catalogue, first),
        "all go together"
    );
}

#[test]
fn a_disk_that_is_gone_is_replaced_once_the_clone_is_whole_and_the_new_replica_ends_the_need() {
    let mut catalogue = sample(4);
    let source = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let base = add_snapshot(&mut catalogue, source, "s");
    let clone = clone_of(&mut catalogue, "c", (source, Some(base)));
    let replace = replace_disk(3, 4);
    assert_refused(run(&mut catalogue, &replace), "volume 'c' reads from volume 'v'");
    one_whole(&mut catalogue, clone, 0);
    one_whole(&mut catalogue, clone, 1);
    run(&mut catalogue, &replace).unwrap();
    run(&mut catalogue, &delete_snapshot(source, base)).unwrap();
    let joining = catalogue.volumes[&clone].member_changes.moves[0].joining.replica;
    let report = Command::ReportWhole {
        group: clone,
        replica: joining,
    };
    run(&mut catalogue, &report).unwrap();
    assert_eq!(
        phase(&catalogue, source, base),
        (SnapshotPhase::Ready, true),
        "it is no member yet"
    );
    let settle = advance_move(clone, joining, MoveStep::Settled, LogIndex(40));
    run(&mut catalogue, &settle).unwrap();
    run(&mut catalogue, &report).unwrap();
    assert_eq!(phase(&catalogue, source, base), (SnapshotPhase::Deleting, true));
}

#[test]
fn what_cannot_be_is_refused_and_says_why() {
    let mut catalogue = sample(4);
    let source = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let ready = add_snapshot(&mut catalogue, source, "s");
    let gone = add_snapshot(&mut catalogue, source, "gone");
    run(&mut catalogue, &delete_snapshot(source, gone)).unwrap();
    clone_of(&mut catalogue, "c", (source, Some(ready)));

    for (name, size, of, words) in [
        ("d", SIZE, (GroupId(99), None), "there is no volume 99 to clone"),
        (
            "d",
            SIZE,
            (source, Some(SnapshotId(99))),
            "volume 'v' has no snapshot 99",
        ),
        (
            "d",
            SIZE,
            (source, Some(gone)),
            "snapshot 'gone' of volume 'v' is being deleted",
        ),
        (
            "d",
            4096,
            (source, Some(ready)),
            "a clone of 'v@s' has at least its size, 8 KiB",
        ),
        ("c", SIZE, (source, None), "exists and differs: it is a clone of 'v@s'"),
        (
            "c",
            SIZE + 4096,
            (source, Some(ready)),
            "exists and differs: its size is",
        ),
        (
            "v",
            SIZE,
            (source, Some(ready)),
            "exists and differs: it is not a clone",
        ),
    ] {
        assert_refused(run(&mut catalogue, &clone_command(name, size, of)), words);
    }
    let replace = replace_disk(1, 4);
    assert_refused(run(&mut catalogue, &replace), "volume 'c' reads from volume 'v'");
    let report = Command::ReportWhole {
        group: source,
        replica: catalogue.volumes[&source].replicas[0].id,
    };
    assert_refused(run(&mut catalogue, &report), "is not a clone");
}

#[test]
fn chains_have_a_bound_that_whole_clones_do_not_count_for() {
    let mut catalogue = sample(3);
    let mut last = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let mut clones = Vec::new();
    for number in 0..cairn_core::BASES_MAX {
        last = clone_of(&mut catalogue, &format!("c{number}"), (last, None));
        clones.push(last);
    }
    let command = clone_command("more", SIZE, (last, None));
    assert_refused(run(&mut catalogue, &command), "none of which is flattened yet");
    whole(&mut catalogue, clones[3]);
    assert!(run(&mut catalogue, &command).is_ok());
}

#[test]
fn a_lost_snapshot_goes_although_clones_need_it_and_they_pin_nothing_any_more() {
    let mut catalogue: Catalogue = sample(4);
    let source: GroupId = add_volume(&mut catalogue, "v", SIZE, &[1, 2, 3]);
    let id: SnapshotId = add_snapshot(&mut catalogue, source, "s");
    let [clone, flattened] = ["c", "f"].map(|name| clone_of(&mut catalogue, name, (source, Some(id))));
    let second: GroupId = clone_of(&mut catalogue, "d", (clone, None));
    one_whole(&mut catalogue, flattened, 0);
    let relocate: Command = move_replica(source, catalogue.volumes[&source].replicas[0].id, 4);
    run(&mut catalogue, &relocate).unwrap_err();
    let lose: Command = Command::Snapshot(SnapshotCommand::Lose {
        group: source,
        snapshot: id,
    });
    run(&mut catalogue, &via_log(&lose)).unwrap();
    let mut catalogue: Catalogue = reloaded(&catalogue);
    assert_eq!(phase(&catalogue, source, id).0, SnapshotPhase::Deleting);
    let lacks_base = |group: GroupId| catalogue.volumes[&group].origin.as_ref().unwrap().lacks_base();
    assert_eq!([clone, second, flattened].map(lacks_base), [true, true, false]);
    run(&mut catalogue, &relocate).unwrap();
}

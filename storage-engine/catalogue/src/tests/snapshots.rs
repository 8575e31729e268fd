//! What the commands of snapshots do to the catalogue.

use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_core::SNAPSHOTS_MAX;

use crate::catalogue::Catalogue;
use crate::change::{Outcome, Refusal};
use crate::command::Command;
use crate::records::SnapshotPhase;
use crate::samples::{add_volume, run, sample};
use crate::tests::fixtures::{
    assert_refused, create_snapshot, delete_snapshot, replica_dropped, snapshot_gone, snapshot_taken,
};

fn create(catalogue: &mut Catalogue, group: GroupId, name: &str) -> Result<SnapshotId, Refusal> {
    match run(catalogue, &create_snapshot(group, name))? {
        Outcome::Snapshot(id) => Ok(id),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_snapshot_is_asked_for_made_deleted_and_gone_and_every_word_may_come_twice() {
    let mut catalogue = sample(3);
    let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    let id = create(&mut catalogue, group, "monday").unwrap();
    assert_eq!(create(&mut catalogue, group, "monday"), Ok(id));
    assert_eq!(catalogue.snapshots[&(group, id)].phase, SnapshotPhase::Creating);
    for _ in 0..2 {
        run(&mut catalogue, &snapshot_taken(group, id, 99)).unwrap();
        let record = &catalogue.snapshots[&(group, id)];
        assert_eq!(
            (record.phase, record.index, record.size_bytes),
            (SnapshotPhase::Ready, LogIndex(99), 8192)
        );
    }
    assert!(matches!(
        run(&mut catalogue, &snapshot_gone(group, id)),
        Err(Refusal::Precondition(_))
    ));
    let delete = delete_snapshot(group, id);
    for _ in 0..2 {
        run(&mut catalogue, &delete).unwrap();
        run(&mut catalogue, &snapshot_taken(group, id, 99)).unwrap();
        assert_eq!(catalogue.snapshots[&(group, id)].phase, SnapshotPhase::Deleting);
    }
    assert_refused(create(&mut catalogue, group, "monday"), "still being deleted");
    for _ in 0..2 {
        run(&mut catalogue, &snapshot_gone(group, id)).unwrap();
        assert!(catalogue.snapshots.is_empty());
    }
    assert!(
        create(&mut catalogue, group, "monday").unwrap() > id,
        "numbers are never given twice"
    );
}

#[test]
fn names_are_of_one_volume_and_bad_ones_are_refused() {
    let mut catalogue = sample(3);
    let one = add_volume(&mut catalogue, "one", 8192, &[1]);
    let other = add_volume(&mut catalogue, "other", 8192, &[1]);
    let first = create(&mut catalogue, one, "same").unwrap();
    assert_ne!(create(&mut catalogue, other, "same"), Ok(first));
    for (group, name, part) in [
        (one, "a@b", "snapshot name is 'a@b'"),
        (one, "", "snapshot name is ''"),
        (GroupId(77), "x", "no volume 77"),
    ] {
        assert_refused(create(&mut catalogue, group, name), part);
    }
}

#[test]
fn a_volume_has_so_many_at_most() {
    let mut catalogue = sample(3);
    let group = add_volume(&mut catalogue, "v", 8192, &[1]);
    for number in 0..SNAPSHOTS_MAX {
        create(&mut catalogue, group, &format!("s{number}")).unwrap();
    }
    assert_refused(create(&mut catalogue, group, "more"), "the maximum");
}

#[test]
fn a_volume_with_snapshots_is_deleted_with_them_or_not_at_all() {
    let mut catalogue = sample(3);
    let group = add_volume(&mut catalogue, "v", 8192, &[1]);
    create(&mut catalogue, group, "s").unwrap();
    let delete = |snapshots| Command::DeleteVolume {
        group,
        snapshots,
        keep_snapshots: false,
    };
    assert_refused(
        run(&mut catalogue, &delete(false)),
        "has a snapshot, 's': delete it first",
    );
    create(&mut catalogue, group, "later").unwrap();
    assert_refused(
        run(&mut catalogue, &delete(false)),
        "has 2 snapshots ('s' is the oldest): delete them",
    );
    run(&mut catalogue, &delete(true)).unwrap();
    assert!(create(&mut catalogue, group, "t").is_err());
    let replica = catalogue.volumes[&group].replicas[0].id;
    run(&mut catalogue, &replica_dropped(group, replica)).unwrap();
    assert!(catalogue.volumes.is_empty() && catalogue.snapshots.is_empty());
}

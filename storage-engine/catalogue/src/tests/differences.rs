//! The snapshot that keeps the versions of replicas that differ.

use cairn_api::ids::GroupId;
use cairn_core::SNAPSHOTS_MAX;

use crate::Catalogue;
use crate::samples::{add_volume, run, sample, set_aside};
use crate::tests::fixtures::{create_snapshot, delete_snapshot, via_log};

fn with_snapshots(names: impl IntoIterator<Item = String>) -> (Catalogue, GroupId) {
    let mut catalogue = sample(3);
    let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
    for name in names {
        run(&mut catalogue, &create_snapshot(group, &name)).unwrap();
    }
    (catalogue, group)
}

fn report(catalogue: &mut Catalogue, group: GroupId, place: usize) {
    let command = via_log(&set_aside(catalogue, group, &[place]));
    run(catalogue, &command).unwrap();
}

fn kept(catalogue: &Catalogue, group: GroupId) -> Option<(&str, u64)> {
    let snapshot = catalogue.versions_snapshot(&catalogue.volumes[&group])?;
    Some((&snapshot.name, snapshot.created_unix_s))
}

#[test]
fn the_first_report_takes_a_snapshot_under_a_free_name() {
    let (mut catalogue, group) = with_snapshots(["difference-1".to_owned()]);
    assert_eq!(kept(&catalogue, group), None);
    for place in [1, 2] {
        report(&mut catalogue, group, place);
        assert_eq!(kept(&catalogue, group), Some(("difference-2", 7)));
        assert_eq!(catalogue.snapshots_of(group).count(), 2);
    }

    let snapshot = catalogue.snapshot_by_name(group, "difference-2").unwrap().id;
    run(&mut catalogue, &delete_snapshot(group, snapshot)).unwrap();
    assert_eq!(kept(&catalogue, group), None);
}

#[test]
fn the_versions_are_kept_at_the_limit_of_snapshots_too() {
    let (mut catalogue, group) = with_snapshots((0..SNAPSHOTS_MAX).map(|number| format!("s{number}")));
    report(&mut catalogue, group, 1);
    assert!(catalogue.volumes[&group].difference().is_some());
    assert_eq!(kept(&catalogue, group), Some(("difference-1", 7)));
}

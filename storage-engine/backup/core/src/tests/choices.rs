//! Selecting a backup.

use super::scene::Scene;
use super::volume::Pair;
use crate::backup::Request;
use crate::format::BackupId;
use crate::{Error, Filter};

/// A backup `name` of a snapshot, whose id is also its time.
fn back_up(scene: &Scene, name: &str, (cluster, volume, snapshot): (&str, u64, u64)) -> BackupId {
    let source = Pair(&scene.volume, None);
    let mut request = Request {
        name: name.to_owned(),
        created_unix_s: snapshot,
        ..source.request()
    };
    request.subject.cluster = cluster.to_owned();
    request.subject.snapshot = format!("{cluster}/{volume}/{snapshot}/1");
    scene.submit(&request, &source).unwrap().id
}

#[test]
fn of_several_volumes_none_is_chosen() {
    for (other, has_receipts) in [(("lab", 1, 9), true), (("prod", 2, 9), true), (("lab", 1, 9), false)] {
        let scene = Scene::new();
        let own: BackupId = back_up(&scene, "monday", ("prod", 1, 5));
        back_up(&scene, "monday", other);
        if !has_receipts {
            scene.take("receipts/");
        }
        for name in [None, Some("monday")] {
            let found = scene.repository.find("data", name);
            assert!(
                matches!(&found, Err(Error::Conflict(words)) if words.contains(other.0)),
                "{found:?}"
            );
        }
        let earlier = Filter {
            before_unix_s: Some(9),
            ..Filter::default()
        };
        assert_eq!(scene.repository.choose("data", &earlier).as_ref(), Ok(&own));
        let at_home = Filter {
            cluster: Some("pr".to_owned()),
            ..Filter::default()
        };
        assert_eq!(
            scene.repository.choose("data", &at_home).ok(),
            (other.0 == "lab").then_some(own)
        );
    }
}

#[test]
fn the_newest_is_that_of_the_last_snapshot_and_is_not_passed_over() {
    let scene = Scene::new();
    let newest: BackupId = back_up(&scene, "tuesday", ("prod", 1, 6));
    let resumed: BackupId = back_up(&scene, "monday", ("prod", 1, 5));
    assert_eq!(scene.repository.find("data", None).as_ref(), Ok(&newest));
    scene.take(&newest.manifest());
    assert!(matches!(scene.repository.find("data", None), Err(Error::Conflict(_))));
    scene.repository.delete(&newest).unwrap();
    assert_eq!(scene.repository.find("data", None), Ok(resumed));
}

#[test]
fn a_name_does_not_pass_over_a_missing_backup() {
    for other in [None, Some(("lab", 1, 9)), Some(("prod", 1, 9))] {
        let scene = Scene::new();
        scene.take(&back_up(&scene, "monday", ("prod", 1, 5)).manifest());
        if let Some(origin) = other {
            back_up(&scene, "monday", origin);
        }
        let found = scene.repository.find("data", Some("monday"));
        assert!(
            matches!(&found, Err(Error::Conflict(words)) if words.contains("missing")),
            "{found:?}"
        );
    }
}

#[test]
fn a_name_of_two_instants_is_neither_chosen_nor_deleted() {
    let scene = Scene::new();
    let mut monday = Filter {
        name: Some("monday".to_owned()),
        ..Filter::default()
    };
    let deleted = |filter: &Filter, takes_all: bool| {
        scene
            .repository
            .to_delete("data", filter, takes_all)
            .ok()
            .map(|all| all.len())
    };
    for (snapshot, is_clear) in [(5, true), (5, true), (6, false)] {
        back_up(&scene, "monday", ("prod", 1, snapshot));
        assert_eq!(scene.repository.choose("data", &monday).is_ok(), is_clear);
        assert_eq!(deleted(&monday, false).is_some(), is_clear);
    }
    assert_eq!(deleted(&monday, true), Some(3));
    monday.before_unix_s = Some(6);
    assert_eq!(deleted(&monday, false), Some(2));
}

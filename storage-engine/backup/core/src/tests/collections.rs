//! Garbage collection with incomplete listings, earlier releases, default retention and clock skew.

use super::scene::{Objects, Scene};
use super::volume::{Pair, read_by_chunks};
use crate::Pin;
use crate::backup::Committed;
use crate::collect::Collected;
use crate::format::{BackupId, Generation, SessionRecord};
use crate::mutation::{Mutation, SEEDED};

const DAY_S: u64 = 86_400;

/// Three backups that share packs. The last has no object of its own.
fn three() -> (Scene, [Committed; 3]) {
    let mut scene = Scene::new();
    let made: [Committed; 3] = [scene.back_up().unwrap(), scene.change(7), scene.back_up().unwrap()];
    (scene, made)
}

/// Leaves what an earlier release would have.
fn make_old(scene: &Scene) {
    scene.take("receipts/");
    for key in scene.take("sessions/").keys() {
        scene
            .repository
            .create_record(key, &SessionRecord::default(), None)
            .unwrap();
    }
}

fn delete(scene: &Scene, backups: &[Committed]) {
    for made in backups {
        scene.repository.delete(&made.id).unwrap();
    }
}

fn delete_as_before(scene: &Scene, id: &BackupId) {
    for key in [id.key("sessions"), id.manifest()] {
        scene.repository.store.delete(&key).wait().unwrap();
    }
}

fn forget_missing(scene: &Scene) -> Collected {
    scene.repository.collect(scene.world.collection(0, true)).unwrap()
}

/// Whether a backup that is out of sight survives the deletion of the others.
fn survives(kept: usize, is_old: bool, folder: Option<&str>) -> bool {
    let (scene, made) = three();
    if is_old {
        make_old(&scene);
        scene.take("sessions/");
    }
    let mut away: Objects = scene.take(&made[kept].id.manifest());
    for other in made.iter().filter(|other| other.id != made[kept].id) {
        scene.repository.delete(&other.id).unwrap();
    }
    away.extend(folder.map(|folder| scene.take(folder)).unwrap_or_default());
    let reports: [Collected; 2] = [scene.collect(), scene.collect()];
    scene.put_back(away);
    scene.is_whole(&made[kept]) && reports[1].unaccounted_bytes > 0
}

#[test]
fn a_backup_that_the_store_does_not_show_keeps_its_data() {
    assert!((0..3).all(|kept| survives(kept, false, None) && survives(kept, false, Some("deleted/"))));
    assert!((0..2).all(|kept| survives(kept, true, None)));
    for (mutation, kept, is_old) in [(Mutation::ReceiptIgnored, 2, false), (Mutation::StraysDeleted, 1, true)] {
        SEEDED.set(Some(mutation));
        assert!(!survives(kept, is_old, None), "{mutation:?} is not caught");
    }
}

#[test]
fn no_empty_folder_costs_a_backup() {
    let folders: [&[&str]; 6] = [
        &["backups/"],
        &["receipts/"],
        &["packs/"],
        &["layers/"],
        &["backups/", "sessions/"],
        &["backups/", "receipts/", "sessions/"],
    ];
    for (hidden, is_old) in folders.into_iter().flat_map(|hidden| [(hidden, false), (hidden, true)]) {
        let (scene, made) = three();
        if is_old {
            make_old(&scene);
        }
        let away: Objects = hidden.iter().flat_map(|folder| scene.take(folder)).collect();
        assert_eq!(scene.collect().freed_bytes, 0, "{hidden:?}");
        scene.put_back(away);
        let after: Collected = scene.collect();
        assert!(made.iter().all(|made| scene.is_whole(made)), "{hidden:?}");
        assert_eq!((after, scene.count("receipts/")), (Collected::default(), 3));
    }
}

#[test]
fn a_deletion_releases_nothing_of_an_unchanged_backup_of_an_earlier_release() {
    let mut scene = Scene::new();
    let [one, two]: [Committed; 2] = [scene.back_up().unwrap(), scene.back_up().unwrap()];
    scene.collect();
    make_old(&scene);
    scene.repository.delete(&one.id).unwrap();
    let away: Objects = scene.take("backups/");
    scene.collect();
    scene.put_back(away);
    assert!(scene.is_whole(&two));
}

#[test]
fn a_deletion_record_beside_a_manifest_releases_nothing() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    scene.repository.record_deletion(made.id.session).unwrap();
    scene.world.state().unlisted = Some("backups/");
    scene.collect();
    assert!(scene.is_whole(&made) && scene.count("receipts/") == 1);

    scene.world.state().unlisted = None;
    scene.collect();
    let away: Objects = scene.take("backups/");
    assert_eq!(scene.collect().missing.len(), 1, "the record was not revoked");
    scene.put_back(away);
    assert!(scene.is_whole(&made));
}

#[test]
fn a_deletion_stays_on_record_while_its_objects_are_hidden() {
    for (hidden, deleted) in [(0, 3), (1, 3), (2, 1)] {
        let (scene, made) = three();
        delete(&scene, &made[..deleted]);
        let own = |kind: &str| format!("{kind}/{}/", made[0].id.session);
        let folders: [Vec<String>; 3] = [
            vec!["packs/".to_owned()],
            vec!["packs/".to_owned(), "layers/".to_owned()],
            vec![own("packs"), own("layers")],
        ];
        let away: Objects = folders[hidden].iter().flat_map(|folder| scene.take(folder)).collect();
        scene.collect();
        scene.put_back(away);
        delete(&scene, &made[deleted..]);
        assert_eq!(
            (scene.collect().unaccounted_bytes, scene.count("packs/")),
            (0, 0),
            "{hidden}"
        );
    }
}

#[test]
fn what_an_earlier_release_condemned_by_an_empty_listing_stays() {
    let (scene, made) = three();
    make_old(&scene);
    let key = format!("generations/{}", scene.world.new_id());
    scene
        .repository
        .create_record(&key, &Generation::needed_by(&made[1].manifest), None)
        .unwrap();
    let away: Objects = ["backups/", "sessions/"]
        .iter()
        .flat_map(|folder| scene.take(folder))
        .collect();
    scene.collect();
    scene.put_back(away);
    assert!(scene.is_whole(&made[1]));
}

/// A session that knows of a generation is not waited for, so it has to do without what that condemns.
#[test]
fn a_backup_avoids_condemned_packs_even_of_its_base() {
    for mutation in [None, Some(Mutation::CondemnedReused)] {
        SEEDED.set(mutation);
        let mut scene = Scene::new();
        let base: Committed = scene.back_up().unwrap();
        let mut condemned = Generation::needed_by(&base.manifest);
        condemned.layers.clear();
        let key = format!("generations/{}", scene.world.new_id());
        scene.repository.create_record(&key, &condemned, None).unwrap();
        let source = Pair(&scene.volume, scene.base.as_ref());
        let made: Committed = scene.submit(&source.request(), &source).unwrap();
        assert_eq!(condemned.touches(&made.manifest), mutation.is_some());
    }
}

#[test]
fn a_restore_keeps_its_data_while_its_hold_is_not_listed() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    let pin = scene.pin(&made);
    scene.repository.delete(&made.id).unwrap();
    scene.take("holds/");
    scene.collect();
    assert_eq!(
        read_by_chunks(&scene.repository, &pin).as_ref(),
        Ok(&scene.volume.values)
    );
    scene.repository.release(&pin).unwrap();
    scene.collect();
    assert_eq!(
        ["packs/", "layers/", "receipts/", "deleted/", "pins/"].map(|folder| scene.count(folder)),
        [0; 5]
    );
}

#[test]
fn what_an_earlier_release_deleted_goes_when_a_person_says_so() {
    for has_receipts in [false, true] {
        let (mut scene, made) = three();
        if !has_receipts {
            make_old(&scene);
        }
        made.iter().for_each(|made| delete_as_before(&scene, &made.id));
        let report: Collected = scene.collect();
        assert!(report.freed_bytes == 0 && report.unaccounted_bytes > 0);
        assert_eq!(report.missing.len(), if has_receipts { 3 } else { 0 });

        scene.world.state().clock_unix_s += 2 * DAY_S;
        let later: Committed = scene.change(9);
        scene.repository.delete(&later.id).unwrap();
        assert!(scene.collect().freed_bytes > 0, "later garbage is collected meanwhile");
        assert_eq!(forget_missing(&scene).freed_bytes, report.unaccounted_bytes);
        assert_eq!(scene.collect(), Collected::default());
        // Nothing is listed now, and only a person can say that this is true.
        forget_missing(&scene);
        assert_eq!(scene.count("deleted/"), 0);
    }
}

#[test]
fn saying_so_once_is_enough_for_packs_that_are_still_in_use() {
    let (scene, [first, second, third]) = three();
    make_old(&scene);
    delete_as_before(&scene, &first.id);
    assert_eq!(
        [scene.collect(), forget_missing(&scene)],
        [Collected::default(), Collected::default()]
    );
    for made in [second, third] {
        scene.repository.delete(&made.id).unwrap();
        assert_eq!(scene.collect().unaccounted_bytes, 0);
    }
    assert_eq!(
        ["packs/", "layers/", "deleted/"].map(|folder| scene.count(folder)),
        [0; 3]
    );
}

#[test]
fn a_default_retention_keeps_only_what_is_young() {
    let mut scene = Scene::new();
    let old: Committed = scene.back_up().unwrap();
    scene.world.state().default_lock = 1_000_000;
    scene.volume.write(0..512, 999);
    scene.base = None;
    let new: Committed = scene.back_up().unwrap();
    scene.repository.note_verified(&new.id, &new.manifest, 1).unwrap();
    scene.repository.note_verified(&new.id, &new.manifest, 2).unwrap();
    scene.repository.delete(&old.id).unwrap();
    assert!(scene.repository.delete(&new.id).is_err());
    assert!(scene.collect().freed_bytes > 0 && scene.collect().freed_bytes == 0);
    assert!(scene.is_whole(&new) && scene.count(&format!("packs/{}", old.id.session)) == 0);
    scene.world.state().now = 1_000_001;
    scene.collect();
    assert_eq!(
        ["generations/", "sessions/", "deleted/"].map(|folder| scene.count(folder)),
        [0; 3]
    );
}

#[test]
fn one_step_of_the_clock_ends_no_backup_and_no_restore() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    scene.pin(&made);
    let running = BackupId {
        session: scene.world.new_id(),
        ..made.id
    };
    scene.repository.begin(&running).unwrap();
    let left_after = |seconds: u64| {
        scene.world.state().clock_unix_s += seconds;
        let report: Collected = scene.repository.collect(scene.world.collection(DAY_S, false)).unwrap();
        (report.unfinished.len(), report.holds.len())
    };
    assert_eq!(
        [3650 * DAY_S, 60, DAY_S, 15 * DAY_S].map(left_after),
        [(1, 1), (1, 1), (0, 1), (0, 0)]
    );
    assert_eq!(scene.count("sightings/"), 0);
}

#[test]
fn the_backup_of_a_sleep_stays_while_a_copy_of_its_cluster_needs_it() {
    let (scene, [Committed { id, manifest, .. }, ..]) = three();
    let may_go_after = |days: u64| {
        scene.world.state().clock_unix_s += days * DAY_S;
        scene.collect();
        scene
            .repository
            .has_stayed_unneeded(&id, scene.world.collection(7 * DAY_S, false).idle_check)
            .unwrap()
    };
    assert!(may_go_after(0), "nothing sleeps in it before it is held");
    scene.repository.pin(&Pin::of_sleep(&id), &manifest).unwrap();
    for _ in 0..3 {
        assert_eq!([100, 100, 3].map(may_go_after), [false; 3]);
        scene.repository.note_needed(&id).unwrap();
    }
    assert_eq!([1, 3, 3, 1].map(may_go_after), [false, false, false, true]);
}

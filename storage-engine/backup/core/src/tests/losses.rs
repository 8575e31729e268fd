//! Objects that are lost, put back, or only seem lost.

use bytes::Bytes;

use super::scene::{Objects, Scene};
use crate::Error;
use crate::backup::Committed;
use crate::format::ObjectId;

/// The keys of three packs of one block each, which a sample would hardly meet.
fn small_packs(scene: &mut Scene) -> [String; 3] {
    (0..256).for_each(|even: usize| scene.volume.write(even * 2..even * 2 + 1, 0));
    scene.back_up().unwrap();
    [1, 201, 401].map(|block| ObjectId(scene.change(block).id.session, 0).pack())
}

#[test]
fn no_backup_builds_on_a_pack_that_is_gone_or_cut_short() {
    for is_cut in [false, true] {
        let mut scene = Scene::new();
        for key in small_packs(&mut scene) {
            let mut taken: Objects = scene.take(&key);
            taken
                .values_mut()
                .for_each(|(bytes, _)| bytes.truncate(bytes.len() - 1));
            taken.retain(|_, _| is_cut);
            scene.put_back(taken);
        }
        let next: Committed = scene.back_up().unwrap();
        assert!(scene.is_whole(&next) && scene.holds_volume(&next));
        assert_eq!((next.warnings.len(), scene.count("damaged/")), (1, 3));
    }
}

#[test]
fn the_check_of_a_backup_costs_no_more_in_a_larger_repository() {
    let requests = |others: u32| -> u64 {
        let mut scene = Scene::new();
        small_packs(&mut scene);
        scene.change(3);
        let made: Committed = scene.change(5);
        let other = |number: u32| (format!("packs/0/{number}"), (Bytes::new(), 0));
        scene.put_back((0..others).map(other).collect());
        let before: u64 = scene.world.state().now;
        assert_eq!(scene.repository.check_restorable(&made.id, &made.manifest), Ok(()));
        let requests: u64 = scene.world.state().now - before;
        scene.take(&ObjectId(made.id.session, 0).pack());
        assert!(scene.repository.check_restorable(&made.id, &made.manifest).is_err());
        requests
    };
    assert_eq!(requests(10_000), requests(30_000));
}

/// The volume has 256 extents, which are four turns. What the store holds differs from the volume in one of them.
#[test]
fn a_row_of_backups_compares_all_that_it_inherits() {
    for block in [1, 127, 129, 255, 383, 511] {
        let mut scene = Scene::new();
        (0..256).for_each(|even: usize| scene.volume.write(even * 2..even * 2 + 1, 0));
        scene.back_up().unwrap();
        scene.volume.values[block] = 9999;
        assert!((0..4).any(|_| !scene.back_up().unwrap().warnings.is_empty()), "{block}");
    }
}

#[test]
fn a_pack_that_never_reaches_the_store_is_noticed() {
    let mut scene = Scene::new();
    scene.world.state().losing = ("packs/", 1);
    let made: Committed = scene.back_up().unwrap();
    assert!(scene.is_whole(&made));
    scene.world.state().losing = ("packs/", usize::MAX);
    scene.volume.write(0..1, 999);
    assert!(scene.back_up().is_err() && scene.repository.backups(None).unwrap().len() == 1);
}

#[test]
fn a_manifest_that_never_reaches_the_store_is_no_success() {
    let mut scene = Scene::new();
    scene.world.state().losing = ("backups/", usize::MAX);
    assert!(matches!(scene.back_up(), Err(Error::Unavailable(words)) if words.contains("not saved")));
    scene.world.state().losing = ("", 0);
    let made: Committed = scene.back_up().unwrap();
    assert!(scene.holds_volume(&made) && made.manifest.figures.resumed_bytes > 0);
}

#[test]
fn a_manifest_that_changes_on_its_way_is_taken_back() {
    let mut scene = Scene::new();
    scene.world.state().flipping = ("backups/", 1);
    let made: Committed = scene.back_up().unwrap();
    assert_eq!(
        (made.warnings.len(), scene.repository.backups(None)),
        (1, Ok([made.id.clone()].into()))
    );
    assert!(scene.collect().freed_bytes > 0 && scene.holds_volume(&made));
}

#[test]
fn a_damaged_manifest_shows_in_the_list() {
    let finders: [fn(&Scene); 3] = [
        |scene| drop(scene.take("receipts/")),
        |scene| assert!(scene.repository.collect(scene.world.collection(0, false)).is_err()),
        |scene| assert_eq!(scene.repository.scrub(0, 1).unwrap().len(), 1),
    ];
    for find in finders {
        let mut scene = Scene::new();
        let key: String = scene.back_up().unwrap().id.manifest();
        let intact: Objects = scene.take(&key);
        scene.put_back([(key, (Bytes::from("something else"), 0))].into());
        find(&scene);
        assert!(scene.repository.list(None).unwrap()[0].is_damaged);
        scene.put_back(intact);
        assert!(!scene.repository.list(None).unwrap()[0].is_damaged);
        scene.collect();
        assert_eq!(scene.count("damaged/"), 0);
    }
}

#[test]
fn a_verification_notes_all_damage() {
    let mut scene = Scene::new();
    let keys: [String; 3] = small_packs(&mut scene);
    let made: Committed = scene.back_up().unwrap();
    for key in &keys {
        let mut state = scene.world.state();
        let (bytes, _) = state.objects.get_mut(key).unwrap();
        *bytes = [&[!bytes[0]], &bytes[1..]].concat().into();
    }
    assert!(!scene.is_whole(&made));
    assert_eq!(scene.repository.noted(&made.manifest).unwrap().len(), 3);
    scene.world.state().note_listings = 0;
    assert_eq!(scene.repository.scrub(0, 1).unwrap().len(), 3);
    assert_eq!(scene.world.state().note_listings, 1);
    let next: Committed = scene.back_up().unwrap();
    assert!(scene.is_whole(&next) && next.warnings.is_empty());
}

#[test]
fn one_bad_answer_is_no_damage() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    for kind in ["packs/", "layers/", "backups/"] {
        scene.world.state().spoiling = (kind, 1);
        assert!(scene.holds_volume(&made) && scene.count("damaged/") == 0, "{kind}");
    }
}

#[test]
fn whoever_reads_an_object_whole_clears_its_note() {
    let readers: [fn(&Scene, &Committed); 3] = [
        |scene, made| scene.repository.note_verified(&made.id, &made.manifest, 1).unwrap(),
        |scene, made| scene.repository.check_notes(&made.manifest).unwrap(),
        |scene, _| assert_eq!(scene.repository.scrub(0, 255), Ok(Vec::new())),
    ];
    for read in readers {
        let mut scene = Scene::new();
        let first: Committed = scene.back_up().unwrap();
        let away: Objects = scene.take(&ObjectId(first.id.session, 1).pack());
        scene.back_up().unwrap();
        assert!(matches!(
            scene.repository.check_notes(&first.manifest),
            Err(Error::Damaged { .. })
        ));
        scene.put_back(away);
        let forged = format!("damaged/{}", ObjectId(first.id.session, 0).layer());
        scene.put_back([(forged, (Bytes::new(), 0))].into());
        assert!(scene.repository.list(None).unwrap()[0].is_damaged);
        read(&scene, &first);
        assert!(!scene.repository.list(None).unwrap()[0].is_damaged);
    }
}

#[test]
fn a_wrong_digest_stays_noted_though_each_object_is_intact() {
    let mut scene = Scene::new();
    let mut made: Committed = scene.back_up().unwrap();
    made.manifest.digest.0.0[0] ^= 1;
    assert!(!scene.is_whole(&made) && scene.repository.check_notes(&made.manifest).is_err());
    assert_eq!(scene.repository.scrub(0, 1).unwrap().len(), 1);
}

#[test]
fn a_locked_note_is_overruled_and_renewed() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    scene.world.state().default_lock = 1_000_000;
    let is_damaged = || scene.repository.list(None).unwrap()[0].is_damaged;
    for time in 1..3 {
        let away: Objects = scene.take(&ObjectId(made.id.session, 1).pack());
        assert!(!scene.is_whole(&made) && is_damaged());
        scene.put_back(away);
        scene.repository.note_verified(&made.id, &made.manifest, time).unwrap();
        assert!(!is_damaged());
    }
    scene.world.state().now = 1_000_001;
    for _ in 0..2 {
        scene.collect();
    }
    assert_eq!(scene.count("damaged/"), 0);
}

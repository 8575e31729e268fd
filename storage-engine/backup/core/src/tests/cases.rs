//! Edge cases, each with a single worker.

use bytes::Bytes;
use cairn_history::rng::Rng;

use super::scene::{Objects, Scene};
use crate::backup::Committed;
use crate::format::{
    BLOCK_BYTES, BackupId, HEADER, Header, Id, Manifest, ObjectId, PackUse, RecoveryKey, RepositoryKey,
};
use crate::mutation::{Mutation, SEEDED};
use crate::store::OBJECT_BYTES_MAX;
use crate::{Error, Repository, Result};

#[test]
fn what_is_there_is_not_stored_again() {
    let mut scene = Scene::new();
    let first: Committed = scene.back_up().unwrap();
    scene.volume.write(7..8, 8);
    let figures = scene.back_up().unwrap().manifest.figures;
    assert_eq!((figures.changed_bytes, figures.stored_bytes), (BLOCK_BYTES, 0));
    (scene.volume.name, scene.base) = ("clone".to_owned(), None);
    let clone: Committed = scene.back_up().unwrap();
    assert_eq!(
        (clone.manifest.packs, clone.manifest.digest),
        (first.manifest.packs, first.manifest.digest)
    );
}

#[test]
fn a_worker_that_is_killed_at_any_request_goes_on_behind_its_packs() {
    let mut resumed: usize = 0;
    for life in 1_u64.. {
        let mut scene = Scene::new();
        scene.world.state().lives.insert(0, life);
        if scene.back_up().is_ok() {
            break;
        }
        scene.world.state().lives.clear();
        let made: Committed = scene.back_up().unwrap();
        assert!(
            scene.holds_volume(&made) && made.manifest.figures.read_bytes == 512 * BLOCK_BYTES,
            "{life}"
        );
        resumed += usize::from(made.manifest.figures.resumed_bytes > 0);
    }
    assert!(resumed >= 7, "{resumed}");
}

#[test]
fn a_long_row_of_backups_keeps_few_layers_and_lets_sparse_packs_go() {
    let mut scene = Scene::new();
    let first: Committed = scene.back_up().unwrap();
    for round in 0..60_u16 {
        for block in (usize::from(round)..512).step_by(64) {
            scene.volume.write(block..block + 1, round % 3 * (1000 + round));
        }
        let made: Committed = scene.back_up().unwrap();
        assert!(scene.holds_volume(&made) && made.manifest.layers.len() <= 3);
        assert_eq!(
            made.manifest.pack_ids().any(|pack| pack.0 == first.id.session),
            round <= 48,
            "{round}"
        );
    }
}

#[test]
fn a_change_that_the_volume_does_not_report_shows_in_the_sample() {
    for mutation in [None, Some(Mutation::NoSample)] {
        SEEDED.set(mutation);
        let mut scene = Scene::new();
        scene.back_up().unwrap();
        scene.volume.values[100] = 9999;
        let made: Committed = scene.back_up().unwrap();
        assert_eq!(
            (scene.holds_volume(&made), made.warnings.len()),
            (mutation.is_none(), usize::from(mutation.is_none()))
        );
    }
}

#[test]
fn any_damage_is_named_and_the_next_backup_is_whole() {
    let flip = |bytes: &[u8], at: usize| Some([&bytes[..at], &[!bytes[at]], &bytes[at + 1..]].concat());
    for (kind, harm) in ["packs/", "layers/"]
        .into_iter()
        .flat_map(|kind| (0..5).map(move |harm| (kind, harm)))
    {
        let mut scene = Scene::new();
        let first: Committed = scene.back_up().unwrap();
        let key: String = first.manifest.keys().find(|key| key.starts_with(kind)).unwrap();
        let (bytes, _): (Bytes, u64) = scene.world.state().objects.remove(&key).unwrap();
        let last: usize = bytes.len() - 1;
        let left: Option<Vec<u8>> = [
            None,
            Some(Vec::new()),
            Some(bytes[..last].to_vec()),
            flip(&bytes, 0),
            flip(&bytes, last),
        ][harm]
            .take();
        scene.put_back(Objects::from_iter(left.map(|left| (key.clone(), (left.into(), 0)))));
        let found: Result<()> = scene.repository.verify(&first.id, &first.manifest, &|_| {});
        assert!(
            matches!(&found, Err(Error::Damaged { key: named, .. }) if *named == key),
            "{key}, {harm}: {found:?}"
        );
        let scrubbed: Vec<Error> = (0..3)
            .flat_map(|share| scene.repository.scrub(share, 3).unwrap())
            .collect();
        assert_eq!(
            scrubbed,
            vec![found.unwrap_err(); 3],
            "what is noted is read with each share"
        );
        let next: Committed = scene.back_up().unwrap();
        assert!(scene.holds_volume(&next));
        let damaged = |scene: &Scene| {
            scene
                .repository
                .list(None)
                .unwrap()
                .iter()
                .map(|listed| listed.is_damaged)
                .collect::<Vec<bool>>()
        };
        assert_eq!(damaged(&scene), [true, false]);
        scene.world.state().objects.insert(key, (bytes, 0));
        scene.repository.note_verified(&first.id, &first.manifest, 1).unwrap();
        assert_eq!(damaged(&scene), [false, false]);
    }
}

#[test]
fn nothing_is_collected_beside_a_manifest_that_was_cut_short() {
    for length in [0, 16, 100] {
        let mut scene = Scene::new();
        let id: BackupId = scene.back_up().unwrap().id;
        scene
            .world
            .state()
            .objects
            .get_mut(&id.manifest())
            .unwrap()
            .0
            .truncate(length);
        let refusal: Error = scene.repository.collect(scene.world.collection(0, false)).unwrap_err();
        assert!(refusal.to_string().contains(&id.manifest()) && scene.world.state().violations.is_empty());
    }
}

#[test]
fn a_recovery_key_is_read_as_editors_save_it() {
    let text: String = RecoveryKey::new([0xab; 32]).to_text();
    // In UTF-16, one byte of 上 is that of a line feed.
    let noted = format!("\u{feff}# für 线上 prod\r\n  {} \r\n", text.trim().to_uppercase());
    for file in [
        text.trim().into(),
        noted.clone().into_bytes(),
        noted.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        assert_eq!(RecoveryKey::parse(&file).unwrap().to_text(), text);
    }
    assert!(
        [&text[..80], &text.repeat(2), ""]
            .iter()
            .all(|file| RecoveryKey::parse(file.as_bytes()).is_none())
    );
}

#[test]
fn a_repository_opens_without_its_header() {
    let mut scene = Scene::new();
    let made: Committed = scene.back_up().unwrap();
    let ([first, second], store) = ([2, 3].map(|byte| RecoveryKey::new([byte; 32])), &scene.repository.store);
    let opens = |recovery: &RecoveryKey| {
        Repository::recover(store.clone(), recovery).is_ok_and(|found| found.manifest(&made.id).is_ok())
    };
    let header: Objects = scene.take(HEADER);
    assert!(opens(&first) && !opens(&second));
    scene.put_back([(HEADER.to_owned(), (Bytes::from("{"), 0))].into());
    scene.collect();
    assert_eq!(scene.take(HEADER), header);

    scene.take("keys/");
    assert!(!opens(&first) && Repository::identify(store.clone(), RepositoryKey::new([9; 32])).is_err());
    let file: String = first.to_file(scene.repository.key()).unwrap();
    let key: RepositoryKey = RecoveryKey::parse(file.as_bytes())
        .unwrap()
        .key_in(file.as_bytes())
        .unwrap();
    let found = Repository::identify(store.clone(), key).unwrap();
    found.add_recovery_key(&first).unwrap();
    assert_eq!(found.is_opened_by(&second), Ok(false));
    found.add_recovery_key(&second).unwrap();
    assert!(opens(&first) && opens(&second) && scene.count(HEADER) == 1);
}

#[test]
fn a_header_with_a_wrong_id_is_repaired_and_that_of_another_repository_is_not() {
    let mut scene = Scene::new();
    scene.back_up().unwrap();
    let ([first, second], store) = ([2, 3].map(|byte| RecoveryKey::new([byte; 32])), &scene.repository.store);
    let key = || scene.repository.key().clone();
    scene.repository.add_recovery_key(&second).unwrap();
    let intact: Objects = scene.take(HEADER);
    let set = |header: &Header| scene.put_back([(HEADER.to_owned(), (header.encode().unwrap(), 0))].into());
    let mut damaged = Header::new(&key(), &first).unwrap();
    damaged.id.0[0] ^= 0x10;

    set(&damaged);
    assert!(
        [&first, &second]
            .iter()
            .all(|recovery| Repository::recover(store.clone(), recovery).is_ok())
    );
    scene.collect();
    assert_eq!(scene.take(HEADER), intact);

    set(&Header::new(&RepositoryKey::new([9; 32]), &first).unwrap());
    assert!(matches!(scene.repository.keep_header(), Err(Error::Conflict(_))));
    assert_eq!(scene.repository.is_opened_by(&second), Ok(false));
    let copies: usize = scene.count("keys/");
    for recovery in [&first, &second] {
        assert!(matches!(
            scene.repository.add_recovery_key(recovery),
            Err(Error::Conflict(_))
        ));
    }
    assert_eq!(scene.count("keys/"), copies);

    // As the last release left it.
    set(&damaged);
    scene.take("keys/");
    assert!(scene.repository.check_presence().is_err());
    Repository::identify(store.clone(), key())
        .unwrap()
        .add_recovery_key(&first)
        .unwrap();
    assert_eq!(scene.take(HEADER), intact);
}

#[test]
fn a_backup_that_a_listing_omits_is_still_the_newest() {
    let mut scene = Scene::new();
    scene.back_up().unwrap();
    let newest: BackupId = scene.change(3).id;
    scene.world.state().unlisted = Some("backups/");
    assert_eq!(scene.repository.find(&newest.volume, None), Ok(newest));
}

/// Three eighths of it, which is more than an object holds before it is compressed.
#[test]
fn the_manifest_of_the_largest_volume_fits_an_object() {
    let mut scene = Scene::new();
    let mut manifest: Manifest = scene.back_up().unwrap().manifest;
    let (mut rng, packs): (Rng, u32) = (Rng::new(1), (24 << 20) / 30);
    let sessions: Vec<Id> = (0..1000).map(|_| scene.world.new_id()).collect();
    manifest.packs = (0..packs)
        .map(|number| {
            PackUse(
                ObjectId(sessions[number as usize / 1000], number),
                7000 + rng.below(700),
                7700,
            )
        })
        .collect();
    manifest.pack_bytes = (0..packs).map(|_| (30 << 20) + rng.below(256 << 10)).collect();
    let plain: Vec<u8> = serde_json::to_vec(&manifest).unwrap();
    let sealed: Vec<u8> = scene.repository.key.seal("large", &plain).unwrap();
    assert!(
        plain.len() > OBJECT_BYTES_MAX && sealed.len() * 8 / 3 < OBJECT_BYTES_MAX * 2 / 3,
        "{}",
        sealed.len()
    );
    assert!(scene.repository.key.open("large", &sealed) == Ok(plain));
}

#[test]
fn frequent_small_backups_do_not_need_a_pack_each() {
    let mut scene = Scene::new();
    let first: usize = scene.back_up().unwrap().manifest.packs.len();
    let made: Vec<Committed> = (0..100).map(|block| scene.change(block * 5)).collect();
    assert!(made[99].manifest.packs.len() < first + 60 && scene.holds_volume(&made[99]));
}

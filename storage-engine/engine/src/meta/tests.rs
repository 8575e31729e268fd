//! The store equals the model, whenever it was stopped.

use bytes::Bytes;
use cairn_api::ids::LogIndex;
use cairn_catalogue::samples::{commands, found};
use cairn_catalogue::{Catalogue, carry_out, codec, compaction, decide};
use proptest::prelude::*;

use super::group::{Meta, MetaError};
use super::store::Store;

/// sled lets go of its lock a moment after the database is dropped.
fn open(path: &std::path::Path) -> Store {
    for _ in 0..100 {
        if let Ok(store) = Store::open(path) {
            return store;
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    Store::open(path).unwrap()
}

#[tokio::test]
async fn nothing_is_proposed_while_the_guard_refuses() {
    let directory = tempfile::tempdir().unwrap();
    let meta: Meta = Meta::start(open(&directory.path().join("store")), drop).unwrap();
    assert_eq!(meta.commit(&found(3)).await, Err(MetaError::NotLeader));
    meta.set_commit_guard(Box::new(|| {
        Box::pin(async { Err(MetaError::OldEngine("too old".to_owned())) })
    }));
    assert_eq!(
        meta.commit(&found(3)).await,
        Err(MetaError::OldEngine("too old".to_owned()))
    );
    meta.stop().await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Whatever the store held, and whatever was committed between the state and its parts.
    #[test]
    fn a_store_that_is_behind_the_cut_comes_to_the_same_catalogue(log in commands(), had in 0_usize..10, later in 0_usize..5) {
        let directory = tempfile::tempdir().unwrap();
        let (mut leader, mut store) = (open(&directory.path().join("one")), open(&directory.path().join("two")));
        let encode = |command| Bytes::from(codec::encode_command(0, &command));
        let mut log: Vec<Bytes> = std::iter::once(found(3)).chain(log).map(encode).collect();
        let contained: usize = log.len().saturating_sub(later).max(1);
        let feed = |store: &mut Store, log: &[Bytes], from: usize| {
            for (data, index) in log.iter().zip(1..).skip(from) {
                store.apply(LogIndex(index), data).unwrap();
            }
        };
        feed(&mut leader, &log[..contained], 0);
        let (state, as_of): (Vec<u8>, LogIndex) = (codec::encode_catalogue(leader.catalogue()), leader.catalogue().applied);
        log.extend(compaction::parts(&state, as_of, 1, 100).into_iter().map(Bytes::from));
        feed(&mut leader, &log, 0);
        feed(&mut store, &log[..had.min(contained - 1)], 0);
        store.skip(leader.compaction_point().unwrap().behind);
        feed(&mut store, &log, contained);
        prop_assert_eq!(store.catalogue(), leader.catalogue());
        store.flush();
        drop(store);
        let store: Store = open(&directory.path().join("two"));
        prop_assert_eq!(store.catalogue(), leader.catalogue());
    }

    /// The store on disk, re-opened at any point and fed the whole log again, equals the model in memory.
    #[test]
    fn replaying_the_log_gives_the_same_catalogue(log in commands(), stop in 0_usize..40) {
        let directory = tempfile::tempdir().unwrap();
        let log: Vec<Bytes> = std::iter::once(found(3))
            .chain(log)
            .enumerate()
            .map(|(request, command)| Bytes::from(codec::encode_command(request as u64, &command)))
            .collect();
        let mut model = Catalogue::default();
        for (data, index) in log.iter().zip(1..) {
            let (_, command) = codec::decode_command(data).unwrap();
            let changes = decide(&model, &command).map(|(_, changes)| changes).unwrap_or_default();
            carry_out(&mut model, LogIndex(index), &changes);
        }
        let verdicts_once = {
            let mut store = open(&directory.path().join("one"));
            let mut verdicts = Vec::new();
            for (data, index) in log.iter().zip(1..) {
                verdicts.push(store.apply(LogIndex(index), data).unwrap().unwrap());
            }
            prop_assert_eq!(store.catalogue(), &model);
            verdicts
        };
        {
            let mut store = open(&directory.path().join("two"));
            for (data, index) in log.iter().zip(1..).take(stop) {
                store.apply(LogIndex(index), data).unwrap();
            }
            store.flush();
        }
        let mut store = open(&directory.path().join("two"));
        let applied = usize::try_from(store.catalogue().applied.get()).unwrap();
        prop_assert_eq!(applied, stop.min(log.len()));
        for (data, index) in log.iter().zip(1..) {
            let verdict = store.apply(LogIndex(index), data).unwrap();
            let position = usize::try_from(index).unwrap();
            prop_assert_eq!(verdict.as_ref(), (position > applied).then(|| &verdicts_once[position - 1]));
        }
        prop_assert_eq!(store.catalogue(), &model);
    }
}

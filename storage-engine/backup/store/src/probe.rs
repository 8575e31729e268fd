//! Tests that a store has the semantics that a repository relies on, before any backup is written to it.

use bytes::Bytes;
use cairn_backup_core::format::{HEADER, Id};
use cairn_backup_core::store::{Object, Span};
use cairn_backup_core::{Error, Pending, Repository, Result, Store};

use crate::directory::INCOMING;
use crate::task::random;

pub(crate) const FOLDER: &str = ".probes/";
/// The number of concurrent conditional writes in the probe. Some stores enforce the condition only on serial requests.
const RIVALS: u8 = 32;

/// What a store contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// No objects, apart from temporary ones.
    Empty,
    /// A backup repository.
    Repository,
}

/// Tells an empty store from a repository, and refuses a store with any other content.
pub fn contents(store: &dyn Store) -> Result<Contents> {
    if store.read(HEADER, Span::Whole).wait()?.is_some() || Repository::is_at(store)? {
        return Ok(Contents::Repository);
    }
    // Check for backup data first: the advice for unknown content could make somebody delete it.
    if Repository::has_data_at(store)? {
        return Err(Error::Conflict(format!(
            "{} holds backups, but has lost {HEADER} and its copies; delete nothing: name the complete recovery key file of this repository, whose comment has 'cairn-repository-1-', or run `cairn backup target add-key` where the target still exists",
            store.location()
        )));
    }
    store.list("", &mut |Object { key, .. }: Object| {
        if key.is_empty() || key.starts_with(FOLDER) || key.starts_with(INCOMING) {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "{} is not empty and is not a repository: it holds '{}' and no {HEADER}; name an empty bucket, prefix or directory",
            store.location(),
            key.escape_debug()
        )))
    })?;
    Ok(Contents::Empty)
}

/// The key of an empty object that shows that the creation of this repository has begun here. A store with only this
/// object counts as empty.
pub fn creation_mark(repository: Id) -> String {
    format!("{FOLDER}creating-{repository}")
}

/// Tests the store's conditional writes, range reads and listings. Fails with [`Error::Invalid`] if one is wrong.
pub fn probe(store: &dyn Store) -> Result<()> {
    for test in [one_after_the_other, all_at_once] {
        let key = format!("{FOLDER}{}", Id(random()?));
        let tried: Result<()> = test(store, &key);
        // Credentials that only back up need no permission to delete.
        let _ = store.delete(&key).wait();
        tried?;
    }
    Ok(())
}

fn require(store: &dyn Store, holds: bool, reason: &str) -> Result<()> {
    match holds {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "{} cannot hold backups: {reason}; use a newer version of the store, or another one",
            store.location()
        ))),
    }
}

fn content(rival: u8) -> Bytes {
    (0..=u8::MAX).map(|byte| byte ^ rival).collect()
}

/// Races conditional creations of one key. The winner is found by reading the object: its response may have been lost,
/// and a throttling store may never answer the others.
fn all_at_once(store: &dyn Store, key: &str) -> Result<()> {
    let begun: Vec<Pending<bool>> = (0..RIVALS)
        .map(|rival| store.create(key, content(rival), None))
        .collect();
    let ended: Vec<Result<bool>> = begun.into_iter().map(Pending::wait).collect();
    let (mut winners, mut unanswered): (Vec<u8>, Vec<Error>) = (Vec::new(), Vec::new());
    for (rival, is_new) in (0..RIVALS).zip(ended) {
        match is_new {
            Err(error @ Error::Unavailable(_)) => unanswered.push(error),
            is_new => winners.extend(is_new?.then_some(rival)),
        }
    }
    if unanswered.len() + 2 > RIVALS.into() {
        return Err(unanswered.swap_remove(0));
    }
    let stored: Option<Bytes> = store.read(key, Span::Whole).wait()?;
    let winner: Option<u8> = (0..RIVALS).find(|rival| stored == Some(content(*rival)));
    require(
        store,
        winner.is_some() && winners.iter().all(|told| Some(*told) == winner),
        &format!(
            "of {RIVALS} conditional creations of one object (If-None-Match) at once {} succeeded, and exactly one must take effect",
            winners.len()
        ),
    )
}

fn one_after_the_other(store: &dyn Store, key: &str) -> Result<()> {
    let require = |holds: bool, reason: &str| require(store, holds, reason);
    let written: Bytes = content(0);
    store.create(key, written.clone(), None).wait()?;
    require(
        !store.create(key, content(1), None).wait()?,
        "a conditional creation (If-None-Match) succeeds although the object exists",
    )?;
    require(
        store.read(key, Span::Whole).wait()?.as_ref() == Some(&written),
        "an object does not read as it was written",
    )?;
    for (span, range) in [(Span::At(3, 7), 3..10), (Span::Last(4), 252..256)] {
        require(
            store.read(key, span).wait()? == Some(written.slice(range)),
            "it does not give the part of an object that is asked for (Range)",
        )?;
    }
    let mut is_listed: bool = false;
    store.list(FOLDER, &mut |object: Object| {
        is_listed |= object.key == key && object.bytes == written.len() as u64;
        Ok(())
    })?;
    require(is_listed, "a new object is not listed at once")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Directory;

    /// Tells everybody that he was the first.
    struct Careless(Directory);

    impl Store for Careless {
        fn location(&self) -> String {
            self.0.location()
        }
        fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Pending<bool> {
            let created: Pending<bool> = self.0.create(key, content, lock);
            Pending::new(|| created.wait().map(|_| true))
        }
        fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
            self.0.read(key, span)
        }
        fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
            self.0.list(folder, visit)
        }
        fn delete(&self, key: &str) -> Pending<()> {
            self.0.delete(key)
        }
        fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()> {
            self.0.lock(key, until_unix_s)
        }
    }

    #[test]
    fn backups_without_a_header_are_not_taken_for_a_strangers_files() {
        let folder = tempfile::tempdir().unwrap();
        let store = Directory::open(folder.path(), std::time::Duration::MAX).unwrap();
        let pack = format!("packs/{}/0", Id::default());
        for (key, advice) in [("packs/list", "name an empty"), (&pack, "complete recovery key file")] {
            std::fs::create_dir_all(folder.path().join(key).parent().unwrap()).unwrap();
            std::fs::write(folder.path().join(key), "x").unwrap();
            let said: String = contents(&store).unwrap_err().to_string();
            assert!(said.contains(advice), "{said}");
        }
    }

    #[test]
    fn a_directory_passes_and_a_store_without_conditions_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let store = Directory::open(folder.path(), std::time::Duration::MAX).unwrap();
        assert_eq!((probe(&store), contents(&store)), (Ok(()), Ok(Contents::Empty)));
        let careless = Careless(store);
        assert!(
            all_at_once(&careless, ".probes/race")
                .unwrap_err()
                .to_string()
                .contains("at once 32 succeeded")
        );
        assert!(
            probe(&careless)
                .unwrap_err()
                .to_string()
                .contains("although the object exists")
        );
    }
}

//! Adds targets, and recovery keys to their repositories.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::format::{RecoveryKey, RepositoryKey};
use cairn_backup_core::store::Span;
use cairn_backup_core::{Error, Repository, Result, Store};
use cairn_backup_store::{Contents, contents, creation_mark, probe, random};
use tokio::runtime::Handle;

use crate::target::{Location, Target};

/// Where a recovery key is kept.
pub trait KeyKeeper: fmt::Display {
    /// The stored recovery key, or `None` if there is none.
    fn read(&self) -> Result<Option<Vec<u8>>>;
    /// Stores a new recovery key durably, and never overwrites an existing one.
    fn write(&self, text: &str) -> Result<()>;
    /// Fails unless a new repository may reuse the stored key, which was generated for another repository.
    fn admit_reuse(&self) -> Result<()>;
}

/// A target that was added.
pub struct Added {
    /// The new target.
    pub target: Target,
    /// Whether the target's repository was created by this call.
    pub is_new: bool,
    /// Warnings about the store's limitations, and about likely mistakes of the user.
    pub warnings: Vec<String>,
}

/// A recovery key, and the repository's key if the file has that too.
type Kept = (RecoveryKey, Option<RepositoryKey>);

fn read(keeper: &dyn KeyKeeper) -> Result<Option<Kept>> {
    let Some(file) = keeper.read()? else { return Ok(None) };
    let recovery: RecoveryKey = RecoveryKey::parse(&file).ok_or_else(|| {
        Error::Invalid(format!(
            "{keeper} holds no recovery key, which is 'cairn-recovery-1-' and 64 hexadecimal digits: name the right one, or for a new key one that is not there"
        ))
    })?;
    let key: Option<RepositoryKey> = recovery.key_in(&file);
    Ok(Some((recovery, key)))
}

/// The stored recovery key, or a new one, which is stored before anything depends on it.
fn kept_or_new(kept: Option<Kept>, keeper: &dyn KeyKeeper, key: &RepositoryKey) -> Result<RecoveryKey> {
    if let Some((recovery, _)) = kept {
        return Ok(recovery);
    }
    let new = RecoveryKey::new(random()?);
    keeper.write(&new.to_file(key)?).map(|()| new)
}

/// Refuses a store that cannot take backups.
fn test(store: &dyn Store) -> Result<()> {
    store.check_writable().and_then(|()| probe(store))
}

/// Creates a repository in an empty store. The recovery key is saved before the header is written, so a marker object
/// in the store tells the key of an interrupted creation from that of another repository.
fn create(store: &Arc<dyn Store>, keeper: &dyn KeyKeeper, kept: Option<Kept>) -> Result<Repository> {
    let mut key = RepositoryKey::new(random()?);
    if let Some((_, Some(named))) = &kept {
        if store.read(&creation_mark(named.id()), Span::Whole).wait()?.is_some() {
            key.clone_from(named);
        } else {
            keeper.admit_reuse()?;
        }
    }
    test(&**store)?;
    let mark: String = creation_mark(key.id());
    if kept.is_none() {
        store.create(&mark, Bytes::new(), None).wait()?;
    }
    let recovery: RecoveryKey = kept_or_new(kept, keeper, &key)?;
    let repository = Repository::create(Arc::clone(store), key, &recovery)?;
    // Credentials that only back up need no permission to delete.
    let _ = store.delete(&mark).wait();
    Ok(repository)
}

/// Opens a repository whose headers are lost or corrupt, with the repository key from the recovery file or from a known
/// target, and writes a new header.
fn rescue(store: &Arc<dyn Store>, (recovery, key): &Kept, known: Option<&Target>) -> Result<Option<Repository>> {
    // If the known target finds its header, the header is fine and the recovery key is wrong.
    let known: Option<&Target> = known.filter(|known| Repository::open(Arc::clone(store), known.key.clone()).is_err());
    let mut keys = key.iter().chain(known.map(|known| &known.key));
    keys.find_map(|key| Repository::identify(Arc::clone(store), key.clone()).ok())
        .map(|repository| repository.add_recovery_key(recovery).map(|()| repository))
        .transpose()
}

impl Location {
    /// Whether the location is empty, so that adding a target there would create a repository.
    pub fn is_empty(&self, runtime: &Handle, timeout: Duration) -> Result<bool> {
        match contents(&*self.open(runtime, timeout)?) {
            Err(Error::Conflict(_)) => Ok(false),
            found => Ok(found? == Contents::Empty),
        }
    }
}

impl Target {
    /// Tests the store, and opens its repository or creates one. A new repository reuses the stored recovery key if
    /// `keeper` allows that. `known` is the target that was at this location before. If the recovery key does not open
    /// the repository, the key of one of the `former` targets may.
    pub fn add(
        location: &Location,
        keeper: &dyn KeyKeeper,
        known: Option<&Self>,
        former: Vec<Self>,
        runtime: &Handle,
        timeout: Duration,
    ) -> Result<Added> {
        let mut added: Added = match Self::open_or_create(location.clone(), keeper, known, runtime, timeout) {
            Ok(added) => added,
            Err(error @ Error::Unavailable(_)) => return Err(error),
            Err(error) => {
                let store: Arc<dyn Store> = location.open(runtime, timeout)?;
                let Some(repository) = former
                    .into_iter()
                    .find_map(|target| Repository::open(Arc::clone(&store), target.key).ok())
                else {
                    return Err(error);
                };
                // The repository may have been copied to a store that was never tested.
                let mut added: Added = Self::admit(location.clone(), &*store, &repository, &test(&*store), false)?;
                added.warnings.push(format!(
                    "an earlier target's key was used, so add a recovery key with `cairn backup target add-key`: {error}"
                ));
                return Ok(added);
            }
        };
        let is_here = |target: &Self| target.location.to_string() == location.to_string();
        if added.is_new && former.iter().any(is_here) {
            added.warnings.push(format!(
                "{location} was empty, although it was used before: if you expected backups there, check the mount or the prefix"
            ));
        }
        Ok(added)
    }

    fn open_or_create(
        location: Location,
        keeper: &dyn KeyKeeper,
        known: Option<&Self>,
        runtime: &Handle,
        timeout: Duration,
    ) -> Result<Added> {
        let kept: Option<Kept> = read(keeper)?;
        let store: Arc<dyn Store> = location.open(runtime, timeout)?;
        let found: Result<Contents> = contents(&*store);
        let is_new: bool = found == Ok(Contents::Empty);
        let (repository, probed): (Repository, Result<()>) = if is_new {
            (create(&store, keeper, kept)?, Ok(()))
        } else {
            let Some(kept) = kept else {
                return Err(found.err().unwrap_or_else(|| {
                    Error::NotFound(format!(
                        "{location} holds a repository, and its recovery key is needed: {keeper} is not there, or empty"
                    ))
                }));
            };
            let repository: Repository = match found.and_then(|_| Repository::recover(Arc::clone(&store), &kept.0)) {
                Ok(repository) => repository,
                Err(refusal) => rescue(&store, &kept, known)?.ok_or(refusal)?,
            };
            (repository, test(&*store))
        };
        Self::admit(location, &*store, &repository, &probed, is_new)
    }

    /// Makes a target of an open repository, which is read-only unless its store has passed the test.
    fn admit(
        location: Location,
        store: &dyn Store,
        repository: &Repository,
        probed: &Result<()>,
        is_new: bool,
    ) -> Result<Added> {
        let warning: Option<String> = match probed {
            Ok(()) => {
                repository.keep_header()?;
                let reason: &str =
                    "compares no checksums, so each upload is read back unless the store reports its MD5";
                (!store.compares_checksums()?).then(|| format!("{location} {reason}"))
            }
            Err(error) => Some(format!(
                "the target is read-only until its store passes the test: {error}"
            )),
        };
        Ok(Added {
            target: Self {
                location,
                key: repository.key().clone(),
                is_unproven: probed.is_err(),
                allows_local_sleep: false,
                file: None,
            },
            is_new,
            warnings: warning.into_iter().collect(),
        })
    }

    /// Lets the stored recovery key, or a new one, open the repository as well. A lost header is rewritten.
    pub fn add_key(&self, keeper: &dyn KeyKeeper, runtime: &Handle, timeout: Duration) -> Result<()> {
        let kept: Option<Kept> = read(keeper)?;
        let repository = Repository::identify(self.store(runtime, timeout)?, self.key.clone())?;
        repository.add_recovery_key(&kept_or_new(kept, keeper, &self.key)?)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[derive(Default)]
    struct Exclusive {
        text: RefCell<Option<Vec<u8>>>,
        /// The next write takes effect, and fails.
        loses_reply: Cell<bool>,
    }

    impl fmt::Display for Exclusive {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("the keeper")
        }
    }

    impl KeyKeeper for Exclusive {
        fn read(&self) -> Result<Option<Vec<u8>>> {
            Ok(self.text.borrow().clone())
        }

        fn write(&self, text: &str) -> Result<()> {
            self.text.replace(Some(text.into()));
            if self.loses_reply.take() {
                return Err(Error::Unavailable(String::new()));
            }
            Ok(())
        }

        fn admit_reuse(&self) -> Result<()> {
            Err(Error::Invalid(String::new()))
        }
    }

    #[test]
    fn a_generated_key_starts_no_second_repository_unless_its_keeper_admits_it() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let keeper = Exclusive::default();
        let add = |dir: &tempfile::TempDir| {
            let (location, timeout) = (Location::Dir(dir.path().into()), Duration::from_secs(15));
            Target::add(&location, &keeper, None, Vec::new(), runtime.handle(), timeout).map(|added| added.is_new)
        };
        keeper.loses_reply.set(true);
        assert!(matches!(add(&first), Err(Error::Unavailable(_))));
        assert_eq!([add(&first), add(&first)], [Ok(true), Ok(false)]);
        assert!(matches!(add(&second), Err(Error::Invalid(_))));
        keeper.write(&RecoveryKey::new([7; 32]).to_text()).unwrap();
        assert_eq!(add(&second), Ok(true));
    }
}

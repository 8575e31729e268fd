//! The repository header, which contains the repository key wrapped by a recovery key, and its copies in `keys/`, one
//! per recovery key.
//!
//! Any of them proves that the repository exists, and opens it. If all are lost, whoever has the repository key can
//! write a new one.
//!
//! A header with a different id belongs to another repository, unless a copy with the right id has the same wrapped
//! key: then the header is corrupt.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::format::{BackupId, HEADER, Header, Id, ObjectId, RecoveryKey, RepositoryKey, TOMBSTONE, VERSION};
use crate::repository::Repository;
use crate::store::{Object, Span, Store};

/// The largest size of a valid header object.
const HEADER_BYTES_MAX: u64 = 4096;
/// How many objects of each kind a key is tried on, since some may be corrupt.
const TRIALS_MAX: usize = 8;

/// Reads a header or a copy of it. `None` if it is missing or corrupt.
fn read(store: &dyn Store, key: &str) -> Result<Option<Header>> {
    let bytes: Option<Bytes> = store.read(key, Span::Whole).wait()?;
    match bytes.and_then(|bytes| Header::parse(&bytes)) {
        Some(Header { version, .. }) if version != u32::from(VERSION) => Err(Error::Failed(format!(
            "the repository at {} has format {version}, and this program reads format {VERSION}: use a newer Cairn; or, if none has ever written there, {key} is corrupt: delete it",
            store.location()
        ))),
        header => Ok(header),
    }
}

/// The object keys of the header's copies.
pub(crate) fn copies(store: &dyn Store) -> Result<BTreeSet<String>> {
    let mut keys: BTreeSet<String> = BTreeSet::new();
    store.list("keys/", &mut |Object { key, bytes, .. }: Object| {
        let is_copy: bool = bytes <= HEADER_BYTES_MAX && key.strip_prefix("keys/").and_then(Id::parse).is_some();
        keys.extend(is_copy.then_some(key));
        Ok(())
    })?;
    Ok(keys)
}

/// The header's copies that can be read.
fn read_copies(store: &dyn Store) -> Result<Vec<Header>> {
    let mut headers: Vec<Header> = Vec::new();
    for key in copies(store)? {
        let bytes: Option<Bytes> = store.read(&key, Span::Whole).wait()?;
        headers.extend(bytes.and_then(|bytes| Header::parse(&bytes)));
    }
    headers.retain(|header| header.version == u32::from(VERSION));
    Ok(headers)
}

/// The header of the repository with this id, or a copy that replaces it. `None` if that repository is absent.
fn own_header(store: &dyn Store, id: Id) -> Result<Option<Header>> {
    let main: Option<Header> = read(store, HEADER)?;
    if main.as_ref().is_some_and(|main| main.id == id) {
        return Ok(main);
    }
    let stands_in = |copy: &Header| copy.id == id && main.as_ref().is_none_or(|main| main.wraps_like(copy));
    Ok(read_copies(store)?.into_iter().find(stands_in))
}

fn any_header(store: &dyn Store) -> Result<Option<Header>> {
    if let Some(header) = read(store, HEADER)? {
        return Ok(Some(header));
    }
    let keys: BTreeSet<String> = copies(store)?;
    keys.iter().find_map(|key| read(store, key).transpose()).transpose()
}

fn header(store: &dyn Store) -> Result<Header> {
    if let Some(header) = any_header(store)? {
        return Ok(header);
    }
    let place: String = store.location();
    Err(match store.read(HEADER, Span::Whole).wait()? {
        None => Error::Unavailable(format!(
            "the repository is not there: {place} has no {HEADER}; see that it is the right place, and that it is mounted; if only that object is lost, add the target again"
        )),
        Some(_) => Error::Failed(format!(
            "{HEADER} at {place} is corrupt, or not that of a repository: recover a copy of it, or add the target again"
        )),
    })
}

impl Repository {
    /// Initializes a repository in a store by writing its header.
    pub fn create(store: Arc<dyn Store>, key: RepositoryKey, recovery: &RecoveryKey) -> Result<Self> {
        store
            .create(HEADER, Header::new(&key, recovery)?.encode()?, None)
            .wait()?;
        let repository = Self::open(store, key)?;
        repository.keep_header().map(|()| repository)
    }

    /// Whether a store has a header, or a copy of one.
    pub fn is_at(store: &dyn Store) -> Result<bool> {
        any_header(store).map(|header| header.is_some())
    }

    /// Whether a store has a manifest or a pack, which reveals a repository that has lost all its headers.
    pub fn has_data_at(store: &dyn Store) -> Result<bool> {
        let mut is_found: bool = false;
        for folder in ["backups/", "packs/"] {
            store.list(folder, &mut |Object { key, .. }: Object| {
                is_found |= BackupId::parse(&key).is_some() || ObjectId::parse(&key).is_some();
                Ok(())
            })?;
        }
        Ok(is_found)
    }

    /// Opens the repository that has this key.
    pub fn open(store: Arc<dyn Store>, key: RepositoryKey) -> Result<Self> {
        let repository = Self { store, key };
        repository.check_presence().map(|()| repository)
    }

    /// Opens a repository with only its recovery key.
    pub fn recover(store: Arc<dyn Store>, recovery: &RecoveryKey) -> Result<Self> {
        let key: RepositoryKey = unwrap_key(&*store, recovery)?.ok_or_else(|| {
            Error::Invalid(format!(
                "the recovery key is not that of the repository at {}: use the one that was written when it was made",
                store.location()
            ))
        })?;
        Ok(Self { store, key })
    }

    /// Opens a repository by its key, even without a matching header: the key must then decrypt one of its objects.
    pub fn identify(store: Arc<dyn Store>, key: RepositoryKey) -> Result<Self> {
        let repository = Self { store, key };
        if own_header(&*repository.store, repository.key.id())?.is_none() && !repository.opens_an_object()? {
            repository.check_presence()?;
        }
        Ok(repository)
    }

    fn opens_an_object(&self) -> Result<bool> {
        for folder in ["backups/", "layers/"] {
            let keys: BTreeSet<String> = self.scan(folder, |object: Object| {
                (object.bytes != TOMBSTONE.len() as u64).then_some(object.key)
            })?;
            for key in keys.iter().take(TRIALS_MAX) {
                let sealed: Option<Bytes> = self.store.read(key, Span::Whole).wait()?;
                if sealed.is_some_and(|sealed| self.key.open(key, &sealed).is_ok()) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Fails unless the store has this repository's header. An unmounted directory would otherwise look like a
    /// repository without backups.
    pub fn check_presence(&self) -> Result<()> {
        if own_header(&*self.store, self.key.id())?.is_some() {
            return Ok(());
        }
        header(&*self.store)?;
        Err(Error::Conflict(format!(
            "another repository is at {} now: add the target again, with the recovery key of that one",
            self.store.location()
        )))
    }

    /// Whether this recovery key alone suffices to open the repository.
    pub fn is_opened_by(&self, recovery: &RecoveryKey) -> Result<bool> {
        Ok(unwrap_key(&*self.store, recovery)?.is_some_and(|key| key.id() == self.key.id()))
    }

    /// Adds a recovery key that opens the repository, beside the existing ones. A header with a corrupt id is repaired.
    pub fn add_recovery_key(&self, recovery: &RecoveryKey) -> Result<()> {
        if let Some(mut wrong) = read(&*self.store, HEADER)?.filter(|header| header.id != self.key.id()) {
            wrong.id = self.key.id();
            // A header is merely corrupt if it wraps this repository's key. Another repository's header stays.
            match wrong.key(recovery) {
                Some(_) => self.write_copy(&wrong)?,
                None => self.check_presence()?,
            }
        }
        self.write_copy(&Header::new(&self.key, recovery)?)?;
        self.keep_header()?;
        match self.is_opened_by(recovery)? {
            true => Ok(()),
            false => Err(Error::Failed(format!(
                "the recovery key was not added: {} acknowledged it, and does not have it; try again",
                self.store.location()
            ))),
        }
    }

    fn write_copy(&self, header: &Header) -> Result<()> {
        let bytes: Bytes = header.encode()?;
        let key = format!("keys/{}", Id(self.key.hash(&bytes)));
        if read(&*self.store, &key)?.is_none() {
            self.store.create(&key, bytes, None).wait()?;
        }
        Ok(())
    }

    /// Writes the header's copy, or restores the header from a copy, if the store allows writes. Earlier releases
    /// neither write nor read copies.
    pub fn keep_header(&self) -> Result<()> {
        let kept: Result<()> = match read(&*self.store, HEADER)? {
            Some(header) if header.id == self.key.id() => self.write_copy(&header),
            _ => {
                self.check_presence()?;
                self.replace_header()
            }
        };
        match kept {
            Err(error @ Error::Unavailable(_)) => Err(error),
            _ => Ok(()),
        }
    }

    fn replace_header(&self) -> Result<()> {
        let Some(own) = own_header(&*self.store, self.key.id())? else {
            return Ok(());
        };
        let bytes: Bytes = own.encode()?;
        let is_damaged = |header: Header| header.id != own.id && header.wraps_like(&own);
        if !self.store.create(HEADER, bytes.clone(), None).wait()? && read(&*self.store, HEADER)?.is_none_or(is_damaged)
        {
            self.store.delete(HEADER).wait()?;
            self.store.create(HEADER, bytes, None).wait()?;
        }
        Ok(())
    }
}

fn unwrap_key(store: &dyn Store, recovery: &RecoveryKey) -> Result<Option<RepositoryKey>> {
    if let Some(key) = header(store)?.key(recovery) {
        return Ok(Some(key));
    }
    for key in read_copies(store)?.iter().filter_map(|copy| copy.key(recovery)) {
        if own_header(store, key.id())?.is_some() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

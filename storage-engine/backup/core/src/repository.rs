//! An open repository: its backups, and access to its records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result, if_intact, twice};
use crate::format::{BackupId, Footer, Generation, Id, Manifest, ObjectId, RepositoryKey, TOMBSTONE};
use crate::store::{AHEAD, MANIFESTS_AHEAD, OBJECT_BYTES_MAX, Object, Pending, Span, Store, pipelined};

/// An open backup repository: an object store, and the key that decrypts it.
#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) key: RepositoryKey,
}

/// An entry of the list of backups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The backup's id.
    pub id: BackupId,
    /// When the backup was last fully verified.
    pub verified_unix_s: Option<u64>,
    /// Whether the backup's manifest, or an object that it needs, was found missing or corrupt.
    pub is_damaged: bool,
    /// The size of the blocks that the backup lacks, because its volume had lost them.
    pub lost_bytes: u64,
}

impl Listed {
    /// Whether the backup can restore the whole volume, as far as is known.
    pub const fn is_good(&self) -> bool {
        !self.is_damaged && self.lost_bytes == 0
    }
}

impl Repository {
    /// The repository's encryption key.
    pub const fn key(&self) -> &RepositoryKey {
        &self.key
    }

    /// Fails if the store is read-only or unsafe to write to.
    pub fn check_writable(&self) -> Result<()> {
        self.store.check_writable()
    }

    /// Lists the objects below a folder, and collects the values that `parse` returns for them.
    pub(crate) fn scan<T: Ord>(&self, folder: &str, mut parse: impl FnMut(Object) -> Option<T>) -> Result<BTreeSet<T>> {
        let mut found: BTreeSet<T> = BTreeSet::new();
        self.store.list(folder, &mut |object: Object| {
            found.extend(parse(object));
            Ok(())
        })?;
        Ok(found)
    }

    /// The backups of a volume, or of all.
    pub fn backups(&self, volume: Option<&str>) -> Result<BTreeSet<BackupId>> {
        let committed =
            |object: Object| BackupId::parse(&object.key).filter(|_| object.bytes != TOMBSTONE.len() as u64);
        let found: BTreeSet<BackupId> = self.scan(&folder("backups", volume), committed)?;
        self.check_presence().map(|()| found)
    }

    /// The backups of a volume, or of all, with their known health. A manifest is read only if it has a note or no
    /// receipt, or while any object is marked as corrupt.
    pub fn list(&self, volume: Option<&str>) -> Result<Vec<Listed>> {
        let verified: BTreeMap<Id, u64> = self
            .verifications(volume)?
            .into_iter()
            .map(|(session, at, _)| (session, at))
            .collect();
        let damaged: Generation = self.damaged()?;
        let mut trusted: BTreeSet<BackupId> = self.receipts(volume)?.into_keys().collect();
        trusted = &trusted - &self.noted_manifests()?;
        let describe = |id: BackupId| {
            let is_doubtful: bool = !damaged.is_empty() || !trusted.contains(&id);
            let read: Option<Result<Manifest>> = is_doubtful.then(|| self.manifest(&id));
            let manifest: Option<Manifest> = read.map_or(Ok(None), if_intact)?;
            let is_damaged: bool = is_doubtful && manifest.as_ref().is_none_or(|own| damaged.touches(own));
            Ok(Listed {
                verified_unix_s: verified.get(&id.session).copied().filter(|_| !is_damaged),
                is_damaged,
                lost_bytes: manifest.map_or(0, |own| own.lost.bytes()),
                id,
            })
        };
        self.backups(volume)?.into_iter().map(describe).collect()
    }

    /// Reads a backup's manifest. A corrupt one is marked as such in the store.
    pub fn manifest(&self, id: &BackupId) -> Result<Manifest> {
        let key: String = id.manifest();
        twice(|| self.read_manifest(&key)).inspect_err(|error| {
            if *error == Error::altered(&key) {
                // With read-only credentials the note fails, and the caller still gets the error.
                let _ = self.store.create(&note(&key), Bytes::new(), None).wait();
            }
        })
    }

    /// [`Self::manifest`] for each of several backups, with the reads overlapping.
    pub fn manifests<'a>(&'a self, ids: impl Iterator<Item = &'a BackupId>) -> impl Iterator<Item = Result<Manifest>> {
        self.read_manifests(ids)
            .map(|(id, read)| if_intact(read)?.flatten().map_or_else(|| self.manifest(id), Ok))
    }

    /// Reads each backup's manifest once, with the reads overlapping. A missing manifest is `None`.
    pub(crate) fn read_manifests<'a>(
        &'a self,
        ids: impl Iterator<Item = &'a BackupId>,
    ) -> impl Iterator<Item = (&'a BackupId, Result<Option<Manifest>>)> {
        let reads = ids.map(|id| (id, self.record::<Manifest>(&id.manifest())));
        pipelined(reads, MANIFESTS_AHEAD)
    }

    pub(crate) fn read_manifest(&self, key: &str) -> Result<Manifest> {
        self.record(key).wait()?.ok_or_else(|| Error::missing(key))
    }

    /// Deletes an object. False if it is locked, as every new object is in a bucket with a default retention.
    pub(crate) fn delete_unless_locked(&self, key: &str) -> Result<bool> {
        unless_locked(self.store.delete(key).wait())
    }

    /// Deletes these objects, and skips the locked ones.
    pub(crate) fn delete_all(&self, keys: impl Iterator<Item = String>) -> Result<()> {
        pipelined(keys.map(|key| ((), self.store.delete(&key))), AHEAD)
            .try_for_each(|((), deleted)| unless_locked(deleted).map(drop))
    }

    pub(crate) fn record<T: DeserializeOwned>(&self, key: &str) -> Pending<Option<T>> {
        let (read, secret, key) = (self.store.read(key, Span::Whole), self.key.clone(), key.to_owned());
        Pending::new(move || {
            let decode =
                |bytes: Bytes| serde_json::from_slice(&secret.open(&key, &bytes)?).map_err(|_| Error::altered(&key));
            read.wait()?.map(decode).transpose()
        })
    }

    /// Encrypts and writes a record. False if another writer has created the key; a retried request that finds its own
    /// object counts as a success.
    pub(crate) fn create_record(&self, key: &str, record: &impl Serialize, lock: Option<u64>) -> Result<bool> {
        let sealed: Bytes = self
            .key
            .seal(key, &serde_json::to_vec(record).map_err(Error::internal)?)?
            .into();
        Ok(self.store.create(key, sealed.clone(), lock).wait()?
            || self.store.read(key, Span::Whole).wait()? == Some(sealed))
    }

    /// Reads a pack's footer, whose length is in the pack's last four bytes.
    pub(crate) fn footer(&self, pack: ObjectId) -> Result<Footer> {
        twice(|| self.read_footer(pack))
    }

    fn read_footer(&self, pack: ObjectId) -> Result<Footer> {
        let key: String = pack.pack();
        let last = |bytes: u64| {
            self.store
                .read(&key, Span::Last(bytes))
                .wait()?
                .ok_or_else(|| Error::missing(&key))
        };
        let length: Option<u32> = last(4)?.first_chunk().map(|length| u32::from_le_bytes(*length));
        let length: u32 = length
            .filter(|length| (*length as usize) < OBJECT_BYTES_MAX / 2)
            .ok_or_else(|| Error::altered(&key))?;
        let end: Bytes = last(u64::from(length) + 4)?;
        Footer::decode(&self.key.open(&key, &end[..end.len().saturating_sub(4)])?).ok_or_else(|| Error::altered(&key))
    }
}

fn unless_locked(deleted: Result<()>) -> Result<bool> {
    match deleted {
        Err(Error::Locked(_)) => Ok(false),
        deleted => deleted.map(|()| true),
    }
}

pub(crate) fn folder(kind: &str, volume: Option<&str>) -> String {
    volume.map_or_else(|| format!("{kind}/"), |volume| format!("{kind}/{volume}/"))
}

/// The key of the note that marks an object as corrupt.
pub(crate) fn note(key: &str) -> String {
    format!("damaged/{key}")
}

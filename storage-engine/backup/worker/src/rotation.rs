//! A store that watches its target's file, so that a running job picks up rotated credentials.
//!
//! The file is read before each request, which costs far less than the request. Only the store is exchanged, so a job loses no progress,
//! and a copy goes on renewing its leases. A file that is gone or cannot be read changes nothing.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use cairn_backup_core::store::{Object, Span};
use cairn_backup_core::{Pending, Result, Store};

/// A target's file as it was read.
pub(crate) struct SavedFile {
    pub(crate) path: PathBuf,
    pub(crate) content: Vec<u8>,
}

/// A store that is reopened whenever the file of its target changes.
pub(crate) struct Rotating<F> {
    path: PathBuf,
    /// The file's last content, and the store in use.
    current: Mutex<(Vec<u8>, Arc<dyn Store>)>,
    reopen: F,
}

impl<F: Fn(&[u8]) -> Result<Option<Arc<dyn Store>>>> Rotating<F> {
    /// `reopen` gets each new content of the file, and returns `None` to keep the current store.
    pub(crate) fn new(file: &SavedFile, store: Arc<dyn Store>, reopen: F) -> Self {
        Self {
            path: file.path.clone(),
            current: Mutex::new((file.content.clone(), store)),
            reopen,
        }
    }

    fn last(&self) -> (Vec<u8>, Arc<dyn Store>) {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The current store, reopened if the file has changed. Opening may wait for the network, so it holds no lock. If a
    /// slow thread puts an older store back, the next request corrects that.
    fn store(&self) -> Result<Arc<dyn Store>> {
        let (seen, store): (Vec<u8>, Arc<dyn Store>) = self.last();
        let Some(content) = fs::read(&self.path).ok().filter(|content| *content != seen) else {
            return Ok(store);
        };
        let store: Arc<dyn Store> = (self.reopen)(&content)?.unwrap_or(store);
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = (content, Arc::clone(&store));
        Ok(store)
    }

    fn begin<T>(&self, request: impl FnOnce(&dyn Store) -> Pending<T>) -> Pending<T> {
        match self.store() {
            Ok(store) => request(&*store),
            Err(error) => Pending::new(|| Err(error)),
        }
    }
}

impl<F: Fn(&[u8]) -> Result<Option<Arc<dyn Store>>> + Send + Sync> Store for Rotating<F> {
    fn location(&self) -> String {
        self.last().1.location()
    }

    fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Pending<bool> {
        self.begin(|store| store.create(key, content, lock))
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        self.begin(|store| store.read(key, span))
    }

    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        self.store()?.list(folder, visit)
    }

    fn delete(&self, key: &str) -> Pending<()> {
        self.begin(|store| store.delete(key))
    }

    fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()> {
        self.begin(|store| store.lock(key, until_unix_s))
    }

    fn check_writable(&self) -> Result<()> {
        self.store()?.check_writable()
    }

    fn compares_checksums(&self) -> Result<bool> {
        self.store()?.compares_checksums()
    }
}

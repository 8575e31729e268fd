//! A store that has not passed the [`probe`]. It can be read, and is tested before the first write.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_backup_core::store::{Object, Span};
use cairn_backup_core::{Error, Pending, Result, Store};

use crate::probe::probe;

/// Wraps a store that has not passed the [`probe`]: reads go through, and writes only once it passes.
pub struct Unproven {
    store: Arc<dyn Store>,
    verdict: OnceLock<Result<()>>,
}

impl Unproven {
    /// Wraps a store without sending any request.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            verdict: OnceLock::new(),
        }
    }

    fn write<T>(&self, begin: impl FnOnce() -> Pending<T>) -> Pending<T> {
        match self.check_writable() {
            Ok(()) => begin(),
            Err(refusal) => Pending::new(|| Err(refusal)),
        }
    }
}

impl Store for Unproven {
    fn location(&self) -> String {
        self.store.location()
    }

    fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Pending<bool> {
        self.write(|| self.store.create(key, content, lock))
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        self.store.read(key, span)
    }

    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        self.store.list(folder, visit)
    }

    fn delete(&self, key: &str) -> Pending<()> {
        self.write(|| self.store.delete(key))
    }

    fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()> {
        self.write(|| self.store.lock(key, until_unix_s))
    }

    fn check_writable(&self) -> Result<()> {
        match self.verdict.get().cloned().unwrap_or_else(|| probe(&*self.store)) {
            Err(error @ Error::Unavailable(_)) => Err(error),
            verdict => self.verdict.get_or_init(|| verdict).clone(),
        }
    }
}

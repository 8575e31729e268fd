//! The object store interface that a repository needs.

use bytes::Bytes;

use crate::error::Result;

/// A request in flight. If it is dropped, the request may or may not take effect.
#[must_use]
pub struct Pending<T>(Box<dyn FnOnce() -> Result<T> + Send>);

impl<T> Pending<T> {
    /// Wraps a function that blocks until the request completes.
    pub fn new(wait: impl FnOnce() -> Result<T> + Send + 'static) -> Self {
        Self(Box::new(wait))
    }

    /// Blocks until the request completes.
    pub fn wait(self) -> Result<T> {
        (self.0)()
    }
}

/// A byte range of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Span {
    /// The whole object.
    Whole,
    /// An offset and a length.
    At(u64, u64),
    /// This many bytes at the object's end.
    Last(u64),
}

impl Span {
    /// The byte range that the span selects in an object of this length.
    pub fn within(self, length: u64) -> std::ops::Range<u64> {
        match self {
            Self::Whole => 0..length,
            Self::At(offset, bytes) => offset.min(length)..(offset + bytes).min(length),
            Self::Last(bytes) => length.saturating_sub(bytes)..length,
        }
    }
}

/// The largest size of a repository's object. Stores refuse to read more.
pub const OBJECT_BYTES_MAX: usize = 48 << 20;

/// An entry of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    /// The object's key, relative to the repository.
    pub key: String,
    /// The object's size.
    pub bytes: u64,
    /// When the object was written, by the store's clock.
    pub written_unix_s: u64,
    /// Whether the object is in an archive tier, where it may not be readable.
    pub is_archived: bool,
}

/// A store of write-once objects. A completed request is durable, and visible to every later request.
pub trait Store: Send + Sync {
    /// The store's URL or path, for messages.
    fn location(&self) -> String;
    /// Creates an object atomically, optionally with an object lock from the start. False if the key exists already.
    fn create(&self, key: &str, content: Bytes, locked_until_unix_s: Option<u64>) -> Pending<bool>;
    /// Reads a byte range, cut off at the object's end. `None` if the object does not exist.
    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>>;
    /// Passes each object below a folder (`a/b/`) to `visit`, in any order, until that fails.
    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()>;
    /// Deletes an object, if it exists. Fails with [`crate::Error::Locked`] while an object lock protects it.
    fn delete(&self, key: &str) -> Pending<()>;
    /// Locks an object against deletion until a time.
    fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()>;
    /// Fails if all writes are going to be refused.
    fn check_writable(&self) -> Result<()> {
        Ok(())
    }
    /// Whether the store rejects uploads that are corrupted in transit, so that none has to be read back.
    fn compares_checksums(&self) -> Result<bool> {
        Ok(true)
    }
}

/// Yields the results of requests in order, and keeps `ahead` more in flight while it waits for one.
pub(crate) fn pipelined<K, T>(
    mut begun: impl Iterator<Item = (K, Pending<T>)>,
    ahead: usize,
) -> impl Iterator<Item = (K, Result<T>)> {
    let mut queue: std::collections::VecDeque<(K, Pending<T>)> = begun.by_ref().take(ahead).collect();
    std::iter::from_fn(move || {
        queue.extend(begun.next());
        queue.pop_front().map(|(about, pending)| (about, pending.wait()))
    })
}

/// The number of small requests that are kept in flight.
pub(crate) const AHEAD: usize = 16;
/// Manifests that are read ahead; those of large volumes have megabytes.
pub(crate) const MANIFESTS_AHEAD: usize = 8;

//! The object store interface that a repository needs.

use bytes::Bytes;

use crate::error::Result;

/// Something that has begun. Who drops it does not learn whether it happened.
#[must_use]
pub struct Pending<T>(Box<dyn FnOnce() -> Result<T> + Send>);

impl<T> Pending<T> {
    /// `wait` blocks until the end.
    pub fn new(wait: impl FnOnce() -> Result<T> + Send + 'static) -> Self {
        Self(Box::new(wait))
    }

    /// Blocks until the end.
    pub fn wait(self) -> Result<T> {
        (self.0)()
    }
}

/// Which bytes of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Span {
    /// All.
    Whole,
    /// From an offset on, so many.
    At(u64, u64),
    /// So many at the end.
    Last(u64),
}

impl Span {
    /// What it means in an object of this length.
    pub fn within(self, length: u64) -> std::ops::Range<u64> {
        match self {
            Self::Whole => 0..length,
            Self::At(offset, bytes) => offset.min(length)..(offset + bytes).min(length),
            Self::Last(bytes) => length.saturating_sub(bytes)..length,
        }
    }
}

/// No object of a repository is longer; stores refuse to read more.
pub const OBJECT_BYTES_MAX: usize = 48 << 20;

/// An entry of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    /// Its name in the repository.
    pub key: String,
    /// Its length.
    pub bytes: u64,
    /// When it was written, by the store's clock.
    pub written_unix_s: u64,
    /// Whether it was moved to where it may not be readable.
    pub is_archived: bool,
}

/// Objects that are written once. What has ended is durable, and seen by every later request.
pub trait Store: Send + Sync {
    /// Where it is, for messages.
    fn location(&self) -> String;
    /// Writes an object, whole or not at all, unless there is one of that name: then false. It may be locked until a time from its beginning.
    fn create(&self, key: &str, content: Bytes, locked_until_unix_s: Option<u64>) -> Pending<bool>;
    /// Reads what there is of a span; `None` without such an object.
    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>>;
    /// Tells of each object below a folder (`a/b/`), in any order, until `visit` fails.
    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()>;
    /// Deletes an object, if it is there. Fails with [`crate::Error::Locked`] before its time.
    fn delete(&self, key: &str) -> Pending<()>;
    /// Lets nobody delete an object before a time.
    fn lock(&self, key: &str, until_unix_s: u64) -> Pending<()>;
    /// Fails if all writes are going to be refused.
    fn check_writable(&self) -> Result<()> {
        Ok(())
    }
    /// Whether an object that changes on its way is refused, so that none has to be read back.
    fn compares_checksums(&self) -> Result<bool> {
        Ok(true)
    }
}

/// The results in their order, with `ahead` more begun while one is waited for.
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

/// Small requests at a time.
pub(crate) const AHEAD: usize = 16;
/// Manifests that are read ahead; those of large volumes have megabytes.
pub(crate) const MANIFESTS_AHEAD: usize = 8;

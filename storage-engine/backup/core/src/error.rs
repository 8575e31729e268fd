//! This crate's errors, with messages for users.

use cairn_api::reason::Reason;

/// A result with this crate's error type.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on a backup repository has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// An object is missing, unreadable or corrupt.
    #[error("object {key} {how}")]
    Damaged {
        /// The object's key.
        key: String,
        /// What is wrong with the object.
        how: Damage,
    },
    /// The named backup, volume or other resource does not exist.
    #[error("{0}")]
    NotFound(String),
    /// An argument or setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request conflicts with an existing resource or a concurrent operation.
    #[error("{0}")]
    Conflict(String),
    /// An object lock or another protection forbids the operation.
    #[error("{0}")]
    Locked(String),
    /// The store or the cluster is unreachable; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster refuses the request, for a reason that a caller may act on.
    #[error("{1}")]
    Refused(Reason, String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

/// What is wrong with an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// The store does not have the object.
    #[error("is missing")]
    Missing,
    /// The object's checksum does not match.
    #[error("is corrupt: it was truncated or changed")]
    Corrupt,
    /// The object is the top layer of a backup whose content digest does not match.
    #[error("describes other content than was backed up")]
    WrongDigest,
    /// The store has moved the object to an archive tier.
    #[error("is archived, and cannot be read until the store has brought it back")]
    Archived,
    /// The store has other bytes than were sent.
    #[error("was changed on its way to the store")]
    ChangedInTransit,
    /// The store acknowledged the upload, but does not have the object.
    #[error("was acknowledged by the store, and is not there")]
    Dropped,
}

impl Error {
    pub(crate) fn missing(key: &str) -> Self {
        Self::Damaged {
            key: key.to_owned(),
            how: Damage::Missing,
        }
    }

    pub(crate) fn altered(key: &str) -> Self {
        Self::Damaged {
            key: key.to_owned(),
            how: Damage::Corrupt,
        }
    }

    pub(crate) fn internal(error: impl std::fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Turns the error for a missing or corrupt object into `None`, for callers that can do without the object.
pub(crate) fn if_intact<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Damaged { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Retries a read once if it finds the object missing or corrupt, since a single bad response proves nothing.
pub(crate) fn twice<T>(read: impl Fn() -> Result<T>) -> Result<T> {
    if_intact(read())?.map_or_else(read, Ok)
}

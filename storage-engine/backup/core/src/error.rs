//! This crate's errors, with messages for users.

use cairn_api::reason::Reason;

/// With this crate's error.
pub type Result<T> = std::result::Result<T, Error>;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// An object is not what was written.
    #[error("object {key} {how}")]
    Damaged {
        /// Which.
        key: String,
        /// What is wrong with it.
        how: Damage,
    },
    /// What was named is not there.
    #[error("{0}")]
    NotFound(String),
    /// A value is wrong.
    #[error("{0}")]
    Invalid(String),
    /// Something else is in the way.
    #[error("{0}")]
    Conflict(String),
    /// Its retention has not ended.
    #[error("{0}")]
    Locked(String),
    /// Store or cluster do not answer; it may work later.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster refuses it, for a reason that a caller may act on.
    #[error("{1}")]
    Refused(Reason, String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

/// What is wrong with an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// The store does not have it.
    #[error("is missing")]
    Missing,
    /// Its checksum does not match.
    #[error("is corrupt: it was truncated or changed")]
    Corrupt,
    /// It is the top layer of a backup whose digest does not match.
    #[error("describes other content than was backed up")]
    WrongDigest,
    /// The store has moved it to a cold tier.
    #[error("is archived, and cannot be read until the store has brought it back")]
    Archived,
    /// The store has other bytes than were sent.
    #[error("was changed on its way to the store")]
    ChangedInTransit,
    /// The store has lost it at once.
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

/// `None` for what is damaged: for who can do without it.
pub(crate) fn if_intact<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Damaged { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// One bad answer does not make an object damaged.
pub(crate) fn twice<T>(read: impl Fn() -> Result<T>) -> Result<T> {
    if_intact(read())?.map_or_else(read, Ok)
}

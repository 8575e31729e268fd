//! This crate's errors, with messages for users.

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
        /// Such as "is missing".
        how: &'static str,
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
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn missing(key: &str) -> Self {
        Self::Damaged {
            key: key.to_owned(),
            how: "is missing",
        }
    }

    pub(crate) fn altered(key: &str) -> Self {
        Self::Damaged {
            key: key.to_owned(),
            how: "is corrupt: it was truncated or changed",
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

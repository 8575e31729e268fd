//! The interface of a key service, and its errors.

use std::fmt;

use cairn_catalogue::{ServiceKind, WrappedKey};
use zeroize::Zeroizing;

use super::TokenLife;

/// Why a key service did not do what it was asked. Every message names the service and never contains a key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum KeyError {
    /// The service is unreachable or too slow; a retry may succeed.
    #[error("the key service ({service}) cannot be used now: {reason}")]
    Unavailable { service: String, reason: String },
    /// The service refuses, or its response is invalid; a retry would not help.
    #[error("the key service ({service}) refuses: {reason}")]
    Refused { service: String, reason: String },
    #[error("{0}")]
    NotConfigured(String),
    #[error("{0}")]
    Invalid(String),
}

/// Wraps and unwraps short secrets under named master keys, which have versions and never leave it unless it is a file.
#[tonic::async_trait]
pub trait KeyService: Send + Sync + fmt::Debug {
    /// The kind of service, which is stored with each wrapped key.
    fn kind(&self) -> ServiceKind;

    /// The service's kind and location, for messages.
    fn describe(&self) -> String;

    /// The error for a request that must not be retried.
    fn refused(&self, reason: impl Into<String>) -> KeyError
    where
        Self: Sized,
    {
        KeyError::Refused {
            service: self.describe(),
            reason: reason.into(),
        }
    }

    /// The version of a master key that wraps now.
    async fn current_version(&self, key_name: &str) -> Result<u32, KeyError>;

    /// Wraps a secret under the current version of a master key.
    async fn wrap(&self, key_name: &str, secret: &[u8]) -> Result<WrappedKey, KeyError>;

    /// Unwraps what [`Self::wrap`] or [`Self::rewrap`] made, under whatever version, while that version is there.
    async fn unwrap(&self, wrapped: &WrappedKey) -> Result<Zeroizing<Vec<u8>>, KeyError>;

    /// Wraps the same secret under the current version of the same master key.
    async fn rewrap(&self, wrapped: &WrappedKey) -> Result<WrappedKey, KeyError> {
        let secret = self.unwrap(wrapped).await?;
        self.wrap(&wrapped.key_name, &secret).await
    }

    /// Renews the service's access token if that is due, and returns its lifetime; `None` if it does not expire.
    async fn keep_token(&self) -> Result<Option<TokenLife>, KeyError> {
        Ok(None)
    }
}

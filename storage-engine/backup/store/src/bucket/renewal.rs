//! Uses a token until it expires, and renews it in the background.
//!
//! The providers of `object_store` withhold a token for its last minutes, so a token service that fails or hangs then
//! would stop all requests. They do not expose the expiry either, so it is read from the service's response before they
//! get it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::{CredentialProvider, Result};
use tokio::sync::{Mutex, watch};

/// A token is retired this long before it expires, to allow for request latency and clock skew.
const MARGIN: Duration = Duration::from_secs(30);
/// The minimum interval between background renewals, and the timeout of each.
const PAUSE: Duration = Duration::from_secs(10);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// Until when the token of a service's last reply may be used.
#[derive(Clone, Debug, Default)]
pub(super) struct Expiry(watch::Sender<Option<Instant>>);

impl Expiry {
    pub(super) fn note(&self, lifetime: Option<Duration>) {
        self.0
            .send_replace(lifetime.and_then(|left| Instant::now().checked_add(left.saturating_sub(MARGIN))));
    }
}

struct Tokens<T> {
    provider: Provider<T>,
    /// Locked during a fetch, so that it belongs to the token that is fetched.
    expiry: Mutex<Expiry>,
    kept: Mutex<Option<(Arc<T>, Instant)>>,
    next_renewal: Mutex<Instant>,
}

impl<T> Tokens<T> {
    /// Gets a token from the provider, which contacts its service only if a renewal is due.
    async fn fetch(&self) -> Result<Arc<T>> {
        let expiry = self.expiry.lock().await;
        expiry.note(None);
        let token: Arc<T> = self.provider.get_credential().await?;
        if let Some(until) = expiry.0.send_replace(None) {
            *self.kept.lock().await = Some((Arc::clone(&token), until));
        }
        Ok(token)
    }
}

struct Renewing<T>(Arc<Tokens<T>>);

impl<T> std::fmt::Debug for Renewing<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Renewing")
    }
}

/// Wraps a provider whose service's replies are noted in `expiry`.
pub(super) fn renewing<T: Send + Sync + 'static>(provider: &Provider<T>, expiry: Expiry) -> Provider<T> {
    Arc::new(Renewing(Arc::new(Tokens {
        provider: Arc::clone(provider),
        expiry: expiry.into(),
        kept: Mutex::default(),
        next_renewal: Instant::now().into(),
    })))
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Renewing<T> {
    type Credential = T;

    async fn get_credential(&self) -> Result<Arc<T>> {
        let kept: Option<(Arc<T>, Instant)> = self.0.kept.lock().await.clone();
        let now = Instant::now();
        let Some((token, _)) = kept.filter(|(_, until)| now < *until) else {
            return self.0.fetch().await;
        };
        let mut next_renewal = self.0.next_renewal.lock().await;
        if *next_renewal <= now {
            *next_renewal = now + PAUSE;
            let tokens: Arc<Tokens<T>> = Arc::clone(&self.0);
            // A failure that lasts is reported once the token has expired.
            tokio::spawn(async move { tokio::time::timeout(PAUSE, tokens.fetch()).await });
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives tokens that are their own lifetimes in seconds, and then fails.
    #[derive(Debug)]
    struct Scripted(Mutex<std::vec::IntoIter<u64>>, Expiry);

    #[async_trait]
    impl CredentialProvider for Scripted {
        type Credential = u64;

        async fn get_credential(&self) -> Result<Arc<u64>> {
            let token: Option<u64> = self.0.lock().await.next();
            self.1.note(token.map(Duration::from_secs));
            token.map(Arc::new).ok_or_else(|| object_store::Error::NotSupported {
                source: "it is down".into(),
            })
        }
    }

    #[tokio::test]
    async fn a_token_is_used_until_it_is_renewed_or_expires() {
        for (given, expected) in [
            (vec![900], [Some(900); 3]),
            (vec![900, 3600], [Some(900), Some(900), Some(3600)]),
            (vec![5], [Some(5), None, None]),
        ] {
            let expiry = Expiry::default();
            let scripted: Provider<u64> = Arc::new(Scripted(given.into_iter().into(), expiry.clone()));
            let provider: Provider<u64> = renewing(&scripted, expiry);
            for token in expected {
                assert_eq!(provider.get_credential().await.ok().as_deref().copied(), token);
                tokio::task::yield_now().await;
            }
        }
    }
}

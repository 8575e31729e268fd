//! Renews the key service's token, and warns before it expires for good. Vault's tokens last 32 days by default, and an engine without a
//! valid token cannot open encrypted volumes.
//!
//! Vault renews a token only up to its maximum TTL. So what matters is the TTL *after* renewal: if less than half of the full TTL is left
//! even then, someone must write a new token to the file. Several engines may share a token, and another program may renew it too: each
//! renewal counts for all.

use std::time::Duration;

use super::Keyring;
use crate::clock::now_unix_s;
use crate::mutex::locked;

/// The longest pause between two checks of the token, so that a replaced token is noticed soon.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The longest pause after a failed check, since a short-lived token must still be renewed in time.
const PAUSE_FAILED: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How many checks are spread over a token's remaining lifetime.
const CHECKS: u32 = 8;

/// The lifetime of a key service's access token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenLife {
    /// The time until the token expires.
    pub left: Duration,
    /// The lifetime of the token when it is new.
    pub full: Duration,
}

impl TokenLife {
    /// Whether the token should be renewed: less than three quarters of its lifetime are left.
    pub const fn is_due(&self) -> bool {
        self.left.as_secs() * 4 < self.full.as_secs() * 3
    }

    /// Whether less than half of the lifetime is left. After a renewal, that means that the token will expire.
    pub const fn is_ending(&self) -> bool {
        self.left.as_secs() * 2 < self.full.as_secs()
    }
}

/// When a token expires unless it is renewed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenEnd {
    /// The expiry, as Unix time.
    pub unix_s: u64,
    /// The lifetime of the token when it is new.
    pub full: Duration,
}

impl TokenEnd {
    /// The token's lifetime as of the given Unix time.
    pub const fn life(&self, now_unix_s: u64) -> TokenLife {
        TokenLife {
            left: Duration::from_secs(self.unix_s.saturating_sub(now_unix_s)),
            full: self.full,
        }
    }
}

impl Keyring {
    /// Keeps the services' tokens renewed, until the future is dropped.
    pub async fn keep_tokens(&self) {
        loop {
            let pause = self.renew_tokens().await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Renews the tokens that are due, and warns of those that will expire. Returns the pause until the next check.
    pub(super) async fn renew_tokens(&self) -> Duration {
        let mut pause = PAUSE_MAX;
        let mut ends: Vec<TokenEnd> = Vec::new();
        for service in self.services() {
            match service.keep_token().await {
                Ok(None) => {}
                Ok(Some(life)) => {
                    ends.push(TokenEnd {
                        unix_s: now_unix_s().saturating_add(life.left.as_secs()),
                        full: life.full,
                    });
                    if life.is_ending() {
                        tracing::warn!(
                            service = service.describe(),
                            minutes_left = life.left.as_secs() / 60,
                            "the token for the key service is about to expire and cannot be renewed any more: write \
                             another one to `token_file`, or encrypted volumes cannot be opened"
                        );
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot renew the token for the key service");
                    // Vault reports nothing for an expired token, so the last known expiry is kept, and with it the
                    // alert.
                    ends.extend(self.token_end());
                    pause = PAUSE_FAILED;
                }
            }
        }
        let first: Option<TokenEnd> = ends.into_iter().min_by_key(|end| end.unix_s);
        *locked(&self.token_end) = first;
        let left: Option<Duration> = first.map(|end| end.life(now_unix_s()).left);
        match left {
            Some(Duration::ZERO) => PAUSE_FAILED,
            Some(left) => pause.min(left / CHECKS).max(PAUSE_MIN),
            None => pause,
        }
    }

    /// The earliest known expiry among the services' tokens.
    pub fn token_end(&self) -> Option<TokenEnd> {
        *locked(&self.token_end)
    }
}

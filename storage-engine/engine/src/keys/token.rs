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

/// The longest pause between two looks, so that a token which was replaced is known soon.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The longest after a look that has failed: the token may be a short one, and has to be renewed in time all the same.
const PAUSE_FAILED: Duration = Duration::from_secs(60);
/// The shortest.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Looks in the time that is left.
const LOOKS: u32 = 8;

/// The life of what a key service is entered with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenLife {
    /// What is left of it.
    pub left: Duration,
    /// What it has when it is fresh.
    pub full: Duration,
}

impl TokenLife {
    /// Whether it is time to renew it.
    pub const fn is_due(&self) -> bool {
        self.left.as_secs() * 4 < self.full.as_secs() * 3
    }

    /// Whether it ends although it was renewed.
    pub const fn is_ending(&self) -> bool {
        self.left.as_secs() * 2 < self.full.as_secs()
    }
}

/// When a token ends unless it is renewed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenEnd {
    /// In seconds since 1970.
    pub unix_s: u64,
    /// The life that it has when it is fresh.
    pub full: Duration,
}

impl TokenEnd {
    /// Its life at a time.
    pub const fn life(&self, now_unix_s: u64) -> TokenLife {
        TokenLife {
            left: Duration::from_secs(self.unix_s.saturating_sub(now_unix_s)),
            full: self.full,
        }
    }
}

impl Keyring {
    /// Looks after what the services are entered with, for as long as it is waited for.
    pub async fn keep_tokens(&self) {
        loop {
            let pause = self.look_at_tokens().await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Renews what is to be renewed, and tells what ends. Returns when to look again.
    pub(super) async fn look_at_tokens(&self) -> Duration {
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
                    // Vault says nothing of a token that has ended: what was known stays, so that the alert does.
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
            Some(left) => pause.min(left / LOOKS).max(PAUSE_MIN),
            None => pause,
        }
    }

    /// Of the token that ends first; none if none does, as far as is known.
    pub fn token_end(&self) -> Option<TokenEnd> {
        *locked(&self.token_end)
    }
}

//! From when to when a certificate is valid, and when its holder is warned.

use std::fmt::Display;

use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;

use crate::authority;

const DAY_S: i64 = 86_400;
/// Loading a certificate logs a warning if it has fewer days left than this.
const WARNING_DAYS: i64 = 14;
/// How long before a login certificate expires its user is warned, in seconds.
const NOTICE_S: i64 = 30 * DAY_S;

/// A certificate's dates, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The first second in which the certificate is valid.
    pub begins_unix_s: i64,
    /// The first second in which the certificate is expired.
    pub ends_unix_s: i64,
}

fn now_unix_s() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}

impl Validity {
    /// Reads a certificate's validity period; `None` if it cannot be parsed.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (begins_unix_s, ends_unix_s): (i64, i64) = authority::validity(certificate)?;
        Some(Self {
            begins_unix_s,
            ends_unix_s,
        })
    }

    /// Whether the certificate is valid now, by this machine's clock.
    pub fn is_valid_now(self) -> bool {
        (self.begins_unix_s..self.ends_unix_s).contains(&now_unix_s())
    }

    /// Logs a warning if the certificate expires soon.
    pub fn warn_if_expiring(self, identity: &impl Display) {
        let days: i64 = (self.ends_unix_s - now_unix_s()) / DAY_S;
        if days < WARNING_DAYS {
            tracing::warn!(%identity, days, "the certificate expires soon: renew it");
        }
    }

    /// The seconds until expiry (negative afterwards), if a person should act: in the last 30 days, but not before the
    /// last quarter of the lifetime, because programs renew certificates when a third is left.
    pub fn ends_soon_in_s(self) -> Option<i64> {
        let notice_s: i64 = NOTICE_S.min((self.ends_unix_s - self.begins_unix_s) / 4);
        Some(self.ends_unix_s - now_unix_s()).filter(|left_s| *left_s < notice_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_reported_for_a_month_and_a_certificate_that_a_program_renews_is_not() {
        for (lifetime, left, is_reported) in [
            (365, 31, false),
            (365, 29, true),
            (365, -1, true),
            (90, 29, false),
            (90, 20, true),
        ] {
            let ends_unix_s = now_unix_s() + left * DAY_S;
            let validity = Validity {
                begins_unix_s: ends_unix_s - lifetime * DAY_S,
                ends_unix_s,
            };
            assert_eq!(
                validity.ends_soon_in_s().is_some(),
                is_reported,
                "{left} of {lifetime} days"
            );
        }
    }
}

//! Why this side has rejected a server's certificate.

use std::error::Error;
use std::io;

use crate::dates::Untimely;

/// Why a server's certificate was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The certificate is expired or not yet valid by this machine's clock.
    Untimely,
    /// The certificate is from another CA, or belongs to another engine than the expected one.
    Stranger,
}

impl Rejection {
    /// The rejection among the causes of a failed connection, if there is one.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        std::iter::successors(Some(error), |error| (*error).source())
            .filter_map(|error| error.downcast_ref::<io::Error>()?.get_ref())
            .find_map(|cause| match cause.downcast_ref::<rustls::Error>() {
                // The check of an engine's identity fails with `Error::General`.
                Some(rustls::Error::InvalidCertificate(_) | rustls::Error::General(_)) => Some(Self::Stranger),
                _ => cause.is::<Untimely>().then_some(Self::Untimely),
            })
    }
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::dates::dated;

    #[test]
    fn a_rejection_is_found_by_its_type() {
        let of = |problem: CertificateError| Rejection::of(&dated(io::Error::other(rustls::Error::from(problem))));
        let (time, not_after): (UnixTime, UnixTime) = (UnixTime::now(), UnixTime::now());
        assert_eq!(
            of(CertificateError::ExpiredContext { time, not_after }),
            Some(Rejection::Untimely)
        );
        assert_eq!(of(CertificateError::UnknownIssuer), Some(Rejection::Stranger));
        assert_eq!(Rejection::of(&io::Error::other("invalid peer certificate")), None);
    }
}

//! Error messages with dates for certificates that are expired or not yet valid. TLS sends the same alert in both cases. The cause may also
//! be a wrong clock, so the messages always include the local time.

use std::io;

use rustls::CertificateError;
use time::OffsetDateTime;

/// The advice that ends each message about an expired or not yet valid certificate.
const REMEDY: &str = "set the clock that is wrong, or renew the certificate";

/// The other side's certificate is expired or not yet valid by this machine's clock. The text has the dates.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Untimely(String);

/// Adds dates to a handshake error if the peer's certificate is expired or not yet valid by this machine's clock.
pub(crate) fn dated(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(problem)) = cause else {
        return error;
    };
    let (holds, end, now) = match problem {
        CertificateError::ExpiredContext { time, not_after } => ("was valid until", not_after, time),
        CertificateError::NotValidYetContext { time, not_before } => ("is valid from", not_before, time),
        _ => return error,
    };
    let [end, now] = [end, now].map(|time| time_of(i64::try_from(time.as_secs()).unwrap_or(i64::MAX)));
    let text = format!("invalid peer certificate: it {holds} {end}, and this machine's clock says {now}: {REMEDY}");
    io::Error::new(error.kind(), Untimely(text))
}

/// Describes the validity period of this process's certificate, for when a peer rejects it as expired.
pub(crate) fn own(begins_unix_s: i64, ends_unix_s: i64) -> String {
    let [begins, ends] = [begins_unix_s, ends_unix_s].map(time_of);
    let now = time_of(OffsetDateTime::now_utc().unix_timestamp());
    format!("it is valid from {begins} to {ends}, and this machine's clock says {now}: {REMEDY}")
}

/// Converts seconds since 1970 to a date and time.
pub(crate) fn time_of(unix_s: i64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(unix_s).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

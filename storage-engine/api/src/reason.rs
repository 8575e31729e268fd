//! Typed reasons for refusals that callers must tell apart although they share a status code.
//!
//! A reason travels as the `ErrorInfo` in a status's details, so a message can be reworded without changing what a caller does.

#[cfg(feature = "grpc")]
use tonic::{Code, Status};
#[cfg(feature = "grpc")]
use tonic_types::{ErrorDetails, StatusExt as _};

/// The domain of Cairn's `ErrorInfo`.
pub const DOMAIN: &str = "cairn.storage";

/// Why a request was refused. In each case it has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// A tenant's quota does not allow the request. The status code alone does not tell this from an overloaded
    /// engine, which may have carried out part of the request.
    QuotaExceeded,
    /// The volume has snapshots, and the request does not say what becomes of them.
    HasSnapshots,
    /// It would interrupt a client or lose data, and was not forced.
    NeedsForce,
    /// The key service refuses the master key.
    KeyRefused,
}

impl Reason {
    /// Every reason.
    pub const ALL: [Self; 4] = [
        Self::QuotaExceeded,
        Self::HasSnapshots,
        Self::NeedsForce,
        Self::KeyRefused,
    ];

    /// Its name in an `ErrorInfo`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::QuotaExceeded => "QUOTA_EXCEEDED",
            Self::HasSnapshots => "HAS_SNAPSHOTS",
            Self::NeedsForce => "NEEDS_FORCE",
            Self::KeyRefused => "KEY_REFUSED",
        }
    }
}

#[cfg(feature = "grpc")]
impl Reason {
    /// The reason of a refusal, if it has one that this release knows.
    pub fn of(status: &Status) -> Option<Self> {
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN)?;
        Self::ALL.into_iter().find(|reason| reason.name() == info.reason)
    }

    /// A refusal for this reason.
    pub fn refusal(self, message: impl Into<String>) -> Status {
        let code: Code = match self {
            Self::QuotaExceeded => Code::ResourceExhausted,
            Self::HasSnapshots | Self::NeedsForce | Self::KeyRefused => Code::FailedPrecondition,
        };
        let details: ErrorDetails = ErrorDetails::with_error_info(self.name(), DOMAIN, []);
        Status::with_error_details(code, message, details)
    }
}

#[cfg(all(test, feature = "grpc"))]
mod tests {
    use super::*;

    #[test]
    fn a_reason_crosses_the_wire_whatever_its_message_says() {
        for reason in Reason::ALL {
            let mut headers = tonic::codegen::http::HeaderMap::new();
            let sent: Status = reason.refusal("volume '--snapshots' has reached its quota for --force");
            sent.add_header(&mut headers).unwrap();
            assert_eq!(Reason::of(&Status::from_header_map(&headers).unwrap()), Some(reason));
        }
        assert_eq!(Reason::of(&Status::resource_exhausted("too many calls")), None);
        assert_eq!(Reason::of(&Status::failed_precondition("delete it with --force")), None);
    }
}

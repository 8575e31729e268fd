//! Identities, certificates and mutual TLS (mTLS), shared by engines, the command line and all other clients of engines.
#![forbid(unsafe_code)]

#[cfg(feature = "connections")]
mod accept;
mod algorithms;
#[cfg(feature = "connections")]
mod authority;
#[cfg(feature = "connections")]
pub mod bearer;
#[cfg(feature = "connections")]
mod bulk;
#[cfg(feature = "connections")]
mod connector;
#[cfg(all(feature = "connections", target_os = "linux"))]
mod conntrack;
#[cfg(feature = "connections")]
mod credentials;
#[cfg(feature = "connections")]
mod dates;
#[cfg(feature = "connections")]
mod dial;
#[cfg(feature = "connections")]
mod enrol;
#[cfg(feature = "connections")]
mod identity;
#[cfg(all(feature = "connections", target_os = "linux"))]
pub mod local_sockets;
#[cfg(feature = "connections")]
mod names;
#[cfg(all(feature = "connections", target_os = "linux"))]
mod netlink;
pub mod pem;
pub mod private;
#[cfg(feature = "connections")]
mod public_key;
#[cfg(feature = "connections")]
mod rejection;
#[cfg(feature = "connections")]
pub mod scrape;
#[cfg(feature = "connections")]
mod validity;
#[cfg(feature = "connections")]
mod watched;

#[cfg(feature = "connections")]
pub use accept::{Accepted, Peer, PlainFrom, accept, accept_link};
pub use algorithms::algorithms;
#[cfg(feature = "connections")]
pub use authority::{Authority, AuthorityError, Issued, Standing};
#[cfg(feature = "connections")]
pub use bulk::BulkLink;
#[cfg(feature = "connections")]
pub use connector::Connector;
#[cfg(feature = "connections")]
pub use credentials::{Credentials, CredentialsError, Current, Paths};
#[cfg(feature = "connections")]
pub use dial::{Dialler, dial, first_to_answer};
#[cfg(feature = "connections")]
pub use enrol::{DAYS, Enrolled, Issuer, JoinToken, NoToken};
#[cfg(feature = "connections")]
pub use identity::{Identity, IdentityError, Role};
#[cfg(feature = "connections")]
pub use names::resolve;
#[cfg(feature = "connections")]
pub use public_key::{PublicKey, is_issued_by, is_valid_now, new_key, public_half};
#[cfg(feature = "connections")]
pub use rejection::Rejection;
#[cfg(feature = "connections")]
pub use validity::Validity;
#[cfg(feature = "connections")]
pub use watched::Watched;

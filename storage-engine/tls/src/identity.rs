//! The identity in a certificate: one SPIFFE URI, `spiffe://CLUSTER/ROLE/NAME`, such as `spiffe://prod/engine/node-a`.
//!
//! The cluster's name is the SPIFFE trust domain, so one CA can serve several clusters: a certificate for another cluster is rejected. The
//! identity contains no address, because an engine keeps its identity when its address changes.

use std::fmt;
use std::str::FromStr;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

pub(crate) const SCHEME: &str = "spiffe://";
/// The longest cluster or member name, which is Kubernetes's limit for a node name.
const NAME_BYTES_MAX: usize = 253;

/// The role in a certificate, which determines what its holder may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// An engine of the cluster. It forwards other clients' requests, so it has all their permissions.
    Engine,
    /// A person or program that administers the cluster.
    Administrator,
    /// A client with read-only access.
    Viewer,
    /// The Kubernetes operator, which creates clusters and pools, and detaches volumes from dead nodes.
    Operator,
    /// The CSI controller, which creates, modifies and publishes volumes.
    CsiController,
    /// The CSI node plugin. Its name is its node's, and it attaches volumes to that node.
    CsiNode,
    /// An NBD client that may use only the volume with the identity's name.
    Volume,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 7] = [
        Self::Engine,
        Self::Administrator,
        Self::Viewer,
        Self::Operator,
        Self::CsiController,
        Self::CsiNode,
        Self::Volume,
    ];

    /// The role's name in certificates and commands.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Engine => "engine",
            Self::Administrator => "administrator",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::CsiController => "csi-controller",
            Self::CsiNode => "csi-node",
            Self::Volume => "volume",
        }
    }
}

/// The identity in a certificate: cluster, role and name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Identity {
    /// The cluster's name, which is the SPIFFE trust domain.
    pub cluster: String,
    /// The role, which determines the permissions.
    pub role: Role,
    /// The holder's name, such as a node's or a person's.
    pub name: String,
}

/// Why a text or a certificate has no valid identity.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    /// The text is not of the form CLUSTER/ROLE/NAME.
    #[error(
        "'{0}' is not a valid identity: write CLUSTER/ROLE/NAME, with a role of engine, administrator, viewer, \
         operator, csi-controller, csi-node or volume, and names of a-z, A-Z, 0-9, '.', '-' and '_'"
    )]
    Malformed(String),
    /// The certificate cannot be read.
    #[error("the certificate cannot be read: {0}")]
    Damaged(String),
    /// The certificate has this many SPIFFE URIs instead of exactly one.
    #[error(
        "the certificate has no identity: it needs one URI like spiffe://CLUSTER/administrator/NAME among its alternative names, and has {0}"
    )]
    Nobody(usize),
}

fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_plain)
}

impl FromStr for Identity {
    type Err = IdentityError;

    /// Reads `CLUSTER/ROLE/NAME`, with `spiffe://` before it or without.
    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let refuse = || IdentityError::Malformed(text.to_owned());
        let parts: Vec<&str> = text.strip_prefix(SCHEME).unwrap_or(text).split('/').collect();
        let &[cluster, role, name] = parts.as_slice() else {
            return Err(refuse());
        };
        let role = Role::ALL.into_iter().find(|known| known.word() == role);
        match role {
            Some(role) if is_name(cluster) && is_name(name) => Ok(Self {
                cluster: cluster.to_owned(),
                role,
                name: name.to_owned(),
            }),
            _ => Err(refuse()),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.cluster, self.role.word(), self.name)
    }
}

impl Identity {
    /// The identity as the SPIFFE URI that a certificate contains.
    pub fn uri(&self) -> String {
        format!("{SCHEME}{self}")
    }

    /// Reads the identity from a certificate, without checking that the certificate is trusted.
    ///
    /// # Errors
    /// If the certificate is corrupt, or does not have exactly one valid SPIFFE URI.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let damaged = |error: x509_parser::asn1_rs::Err<_>| IdentityError::Damaged(error.to_string());
        let (_, certificate) = X509Certificate::from_der(certificate).map_err(damaged)?;
        // Report unparsable alternative names as corruption, not as a missing identity.
        if let Err(error) = certificate.subject_alternative_name() {
            return Err(IdentityError::Damaged(error.to_string()));
        }
        let uris = uris(&certificate);
        let &[uri] = uris.as_slice() else {
            return Err(IdentityError::Nobody(uris.len()));
        };
        uri.parse()
    }
}

/// The cluster that a CA certificate is for, if it names one.
pub(crate) fn cluster_of(certificate: &CertificateDer<'static>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let &[uri] = uris(&certificate).as_slice() else {
        return None;
    };
    let cluster = uri.strip_prefix(SCHEME).filter(|cluster| is_name(cluster));
    cluster.map(str::to_owned)
}

/// A certificate's SPIFFE URIs, including malformed ones with capitals in the scheme or a missing slash.
fn uris<'a>(certificate: &'a X509Certificate<'_>) -> Vec<&'a str> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names
        .map(|names| names.value.general_names.as_slice())
        .unwrap_or_default();
    let uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) if uri.to_ascii_lowercase().starts_with("spiffe:") => Some(*uri),
        _ => None,
    });
    uris.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_reads_as_it_is_written() {
        for role in Role::ALL {
            let text = format!("prod/{}/node-a.example", role.word());
            let identity: Identity = text.parse().unwrap();
            assert_eq!((identity.role, identity.to_string()), (role, text));
            assert_eq!(identity.uri().parse(), Ok(identity));
        }
    }

    #[test]
    fn what_names_nobody_is_refused() {
        for text in [
            "",
            "prod",
            "prod/engine",
            "prod/engine/",
            "/engine/a",
            "prod/root/a",
            "prod/engine/a/b",
            "prod/engine/a b",
            "https://prod/engine/a",
            "prod/Engine/a",
        ] {
            assert!(text.parse::<Identity>().is_err(), "{text}");
        }
    }
}

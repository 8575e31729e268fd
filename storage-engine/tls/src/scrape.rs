//! TLS for listeners of metrics, on the same port as plain HTTP. The first byte tells them apart.
//!
//! A scraper shows no certificate, and checks the server's as a browser does: by a DNS name, which identities lack. All servers of metrics
//! therefore share [`NAME`]. They lack it only if their CA's name constraints forbid it.

use std::io;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::accept::begins_with_tls;
use crate::authority::Authority;
pub use crate::authority::METRICS_NAME as NAME;
use crate::credentials::Credentials;
use crate::identity::Identity;

/// Whether a certificate, as PEM, is valid now, and a new one would add [`NAME`] to it. With a wrong clock none is valid.
pub fn lacks_name(authority: &Authority, certificate: &[u8], identity: &Identity) -> bool {
    !has_name(certificate) && authority.trusts(certificate) && authority.gives_metrics_name(identity)
}

/// Whether a certificate, as PEM, has [`NAME`].
pub fn has_name(certificate: &[u8]) -> bool {
    let (Ok(certificate), Ok(name)) = (CertificateDer::from_pem_slice(certificate), ServerName::try_from(NAME)) else {
        return false;
    };
    ParsedCertificate::try_from(&certificate).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
}

/// A scraper's connection, with or without TLS.
pub type Connection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Waits for a client's first byte, and completes its TLS handshake if it begins one. Without credentials, only plain HTTP is served.
pub async fn greet(stream: TcpStream, credentials: Option<Arc<Credentials>>) -> io::Result<Connection> {
    if !begins_with_tls(&stream).await? {
        return Ok(Either::Left(stream));
    }
    let credentials: Arc<Credentials> = credentials.ok_or(io::ErrorKind::Unsupported)?;
    let acceptor = TlsAcceptor::from(Arc::clone(&credentials.current().scrape_server));
    Ok(Either::Right(Box::new(acceptor.accept(stream).await?)))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, GeneralSubtree, IsCa, KeyPair, NameConstraints};

    use super::*;

    fn gets_name(authority: &Authority, who: &str) -> bool {
        let identity: Identity = who.parse().unwrap();
        let issued = authority.issue(&identity, 1).unwrap();
        assert!(authority.has_issued(issued.certificate.as_bytes()));
        has_name(issued.certificate.as_bytes())
    }

    #[test]
    fn only_servers_of_metrics_get_the_name() {
        let (created, key): (Authority, String) = Authority::create("prod").unwrap();
        let loaded: Authority = Authority::from_pem(created.certificate(), &key).unwrap();
        for authority in [created, loaded] {
            assert!(!gets_name(&authority, "prod/viewer/a"));
            assert!(gets_name(&authority, "prod/engine/a"));
        }
    }

    #[test]
    fn a_ca_that_may_not_sign_the_name_still_issues_usable_certificates() {
        let key: KeyPair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("corp.example".to_owned())],
            excluded_subtrees: Vec::new(),
        });
        let certificate: String = params.self_signed(&key).unwrap().pem();
        let authority: Authority = Authority::from_pem(&certificate, &key.serialize_pem()).unwrap();
        assert!(!gets_name(&authority, "prod/engine/a") && !gets_name(&authority, "prod/operator/b"));
    }
}

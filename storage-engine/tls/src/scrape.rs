//! TLS for listeners of metrics, on the same port as plain HTTP. The first byte tells them apart.
//!
//! A scraper shows no certificate, and checks the server's as a browser does: by a DNS name, which identities lack. All servers of metrics
//! therefore share [`NAME`]. A CA whose name constraints forbid it must not sign it, since Cairn's own programs would reject that certificate too.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::accept::begins_with_tls;
use crate::authority::Authority;
use crate::credentials::Credentials;
use crate::identity::{Identity, Role};

/// The `serverName` of the chart's monitors.
pub const NAME: &str = "cairn-metrics";

/// The hosts for the certificate of `identity`: [`NAME`], if it serves metrics and the CA may sign that name.
pub fn hosts(authority: &Authority, identity: &Identity) -> Vec<String> {
    let hosts: Vec<String> = vec![NAME.to_owned()];
    let is_wanted: bool = matches!(identity.role, Role::Engine | Role::Operator | Role::CsiController)
        && authority
            .issue_at(identity, 1, &hosts)
            .is_ok_and(|trial| authority.has_issued(trial.certificate.as_bytes()));
    if is_wanted { hosts } else { Vec::new() }
}

/// Whether a certificate, as PEM, has [`NAME`].
pub fn has_name(certificate: &[u8]) -> bool {
    let (Ok(certificate), Ok(name)) = (CertificateDer::from_pem_slice(certificate), ServerName::try_from(NAME)) else {
        return false;
    };
    ParsedCertificate::try_from(&certificate).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
}

type Open = Either<TcpStream, Box<TlsStream<TcpStream>>>;

enum State {
    Greeting(Pin<Box<dyn Future<Output = io::Result<Open>> + Send>>),
    Open(Open),
    Failed,
}

/// A scraper's connection. The handshake is part of its first use, so a silent client holds up no listener.
pub struct Connection(State);

impl Connection {
    /// Without credentials, only plain HTTP is served.
    pub fn new(stream: TcpStream, credentials: Option<Arc<Credentials>>) -> Self {
        Self(State::Greeting(Box::pin(greet(stream, credentials))))
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Open>>> {
        if let State::Greeting(greeting) = &mut self.0 {
            let greeted: io::Result<Open> = ready!(greeting.as_mut().poll(context));
            self.0 = State::Failed;
            self.0 = State::Open(greeted?);
        }
        Poll::Ready(match &mut self.0 {
            State::Open(open) => Ok(Pin::new(open)),
            State::Greeting(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

async fn greet(stream: TcpStream, credentials: Option<Arc<Credentials>>) -> io::Result<Open> {
    if !begins_with_tls(&stream).await? {
        return Ok(Either::Left(stream));
    }
    let credentials: Arc<Credentials> = credentials.ok_or(io::ErrorKind::Unsupported)?;
    let acceptor = TlsAcceptor::from(Arc::clone(&credentials.current().scrape_server));
    Ok(Either::Right(Box::new(acceptor.accept(stream).await?)))
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, GeneralSubtree, IsCa, KeyPair, NameConstraints};

    use super::*;

    fn gets_name(authority: &Authority, who: &str) -> bool {
        let identity: Identity = who.parse().unwrap();
        let issued = authority.issue_at(&identity, 1, &hosts(authority, &identity)).unwrap();
        assert!(authority.has_issued(issued.certificate.as_bytes()));
        has_name(issued.certificate.as_bytes())
    }

    #[test]
    fn only_servers_of_metrics_get_the_name() {
        let authority: Authority = Authority::create("prod").unwrap().0;
        assert!(gets_name(&authority, "prod/engine/a"));
        assert!(!gets_name(&authority, "prod/viewer/a"));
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
        assert!(!gets_name(&authority, "prod/engine/a"));
    }
}

//! TLS for listeners of metrics, on the same port as plain HTTP. The first byte tells them apart.
//!
//! A scraper shows no certificate, and checks the server's as a browser does: by a DNS name, which identities lack. All servers of metrics
//! therefore share [`NAME`]. They lack it only if their CA's name constraints forbid it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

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
pub use crate::authority::METRICS_NAME as NAME;
use crate::credentials::Credentials;
use crate::identity::Identity;

/// The timeout for a client's first byte and its TLS handshake.
const GREETING_TIME_MAX: Duration = Duration::from_secs(10);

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

type Open = Either<TcpStream, Box<TlsStream<TcpStream>>>;

enum State {
    Greeting(Pin<Box<dyn Future<Output = io::Result<Open>> + Send>>),
    Open(Open),
    Failed,
}

/// A scraper's connection. The handshake is part of its first use, so a silent client does not block the listener.
pub struct Connection(State);

impl Connection {
    /// Wraps an accepted socket. Without credentials, only plain HTTP is served.
    pub fn new(stream: TcpStream, credentials: Option<Arc<Credentials>>) -> Self {
        Self::within(GREETING_TIME_MAX, stream, credentials)
    }

    fn within(limit: Duration, stream: TcpStream, credentials: Option<Arc<Credentials>>) -> Self {
        let greeting = async move { tokio::time::timeout(limit, greet(stream, credentials)).await? };
        Self(State::Greeting(Box::pin(greeting)))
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
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn gets_name(authority: &Authority, who: &str) -> bool {
        let identity: Identity = who.parse().unwrap();
        let issued = authority.issue(&identity, 1).unwrap();
        assert!(authority.has_issued(issued.certificate.as_bytes()));
        has_name(issued.certificate.as_bytes())
    }

    #[tokio::test]
    async fn a_silent_client_is_disconnected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut connection = Connection::within(Duration::from_millis(1), listener.accept().await.unwrap().0, None);
        let error = connection.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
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

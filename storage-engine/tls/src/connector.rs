//! A tonic connector for the engines' control APIs.
//!
//! Engines without certificates do not speak TLS. A client with a certificate falls back to plaintext
//! only where that exposes nothing: on a network that is declared trusted, or to a loopback port of root or of its own user. Any other user
//! could have taken the port of an engine that is down. A client without a certificate always uses plaintext.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::credentials::{Credentials, Current, any_engine};
use crate::dates;
use crate::dial::{Dialler, name_in};

/// A connector to an engine's control API, which uses mutual TLS if it has credentials.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    credentials: Option<Arc<Credentials>>,
    is_closed_network: bool,
    /// Without one, each connection is made as if it were the first.
    dialler: Option<Dialler>,
}

type Stream = TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

impl Connector {
    /// A connector that authenticates with `credentials`. If `is_closed_network`, it falls back to plaintext for
    /// engines without TLS.
    pub const fn new(credentials: Option<Arc<Credentials>>, is_closed_network: bool) -> Self {
        Self {
            credentials,
            is_closed_network,
            dialler: None,
        }
    }

    /// The same connector for successive connections to one name, which `dialler` makes.
    #[must_use]
    pub fn with_dialler(&self, dialler: Dialler) -> Self {
        Self {
            dialler: Some(dialler),
            ..self.clone()
        }
    }

    /// Describes the client certificate's validity period and the local time, for when an engine rejects it as expired;
    /// `None` without a certificate.
    pub fn describe_validity(&self) -> Option<String> {
        let credentials = self.credentials.as_ref()?;
        let current: Arc<Current> = credentials.current();
        Some(dates::own(current.begins_unix_s, current.ends_unix_s))
    }

    /// The seconds until the client certificate expires, if there is one and it expires soon.
    pub fn ends_soon_in_s(&self) -> Option<i64> {
        self.credentials.as_ref()?.current().validity().ends_soon_in_s()
    }

    async fn connect(self, name: String) -> io::Result<Stream> {
        let stream: TcpStream = self.dialler.unwrap_or_default().dial(&name).await?;
        let Some(credentials) = self.credentials else {
            return Ok(TokioIo::new(Either::Left(stream)));
        };
        let peer: SocketAddr = stream.peer_addr()?;
        let connector = TlsConnector::from(credentials.current().client.clone());
        match connector.connect(any_engine(), stream).await {
            Ok(stream) => Ok(TokioIo::new(Either::Right(Box::new(stream)))),
            Err(error) if is_plaintext_server(&error) => {
                if self.is_closed_network || is_trusted_neighbour(peer) {
                    return Ok(TokioIo::new(Either::Left(crate::dial::dial(&peer.to_string()).await?)));
                }
                let reason = "it does not speak TLS: it has no [tls] section";
                Err(io::Error::other(reason))
            }
            Err(error) => Err(dates::dated(error)),
        }
    }
}

#[cfg(target_os = "linux")]
fn is_trusted_neighbour(peer: SocketAddr) -> bool {
    peer.ip().is_loopback() && crate::local_sockets::has_trusted_listener(peer)
}

/// Engines run only on Linux.
#[cfg(not(target_os = "linux"))]
const fn is_trusted_neighbour(_peer: SocketAddr) -> bool {
    false
}

/// Whether a handshake error means that the server does not use TLS: it sent an HTTP/2 frame, or closed the connection.
fn is_plaintext_server(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::InvalidMessage(_)) => true,
        Some(_) => false,
        None => matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        ),
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let connector: Self = self.clone();
        Box::pin(async move {
            if address.port().is_none() {
                return Err(io::Error::other("the address has no port"));
            }
            connector.connect(name_in(&address)).await
        })
    }
}

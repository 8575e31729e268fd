//! A tonic connector for the engines' control APIs.
//!
//! Engines without certificates do not speak TLS. A client with a certificate falls back to plaintext
//! only where that exposes nothing: on a network that is declared trusted, or to a loopback port of root or of its own user. Any other user
//! could have taken the port of an engine that is down. A client without a certificate always uses plaintext.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::credentials::{Credentials, Current, any_engine};
use crate::dates;

/// How long a connection attempt runs before the host name's next address is tried in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A connector to an engine's control API, which uses mutual TLS if it has credentials.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    credentials: Option<Arc<Credentials>>,
    is_closed_network: bool,
}

type Stream = TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

impl Connector {
    /// A connector that authenticates with `credentials`. If `is_closed_network`, it falls back to plaintext for
    /// engines without TLS.
    pub const fn new(credentials: Option<Arc<Credentials>>, is_closed_network: bool) -> Self {
        Self {
            credentials,
            is_closed_network,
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

    async fn connect(self, host: String, port: u16) -> io::Result<Stream> {
        let stream = dial((host, port)).await?;
        let Some(credentials) = self.credentials else {
            return Ok(TokioIo::new(Either::Left(stream)));
        };
        let peer: SocketAddr = stream.peer_addr()?;
        let connector = TlsConnector::from(credentials.current().client.clone());
        match connector.connect(any_engine(), stream).await {
            Ok(stream) => Ok(TokioIo::new(Either::Right(Box::new(stream)))),
            Err(error) if is_plaintext_server(&error) => {
                if self.is_closed_network || is_trusted_neighbour(peer) {
                    return Ok(TokioIo::new(Either::Left(dial(peer).await?)));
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

/// Connects to the first of a name's addresses that answers.
///
/// # Errors
/// The resolver's error, or that of the last attempt.
pub async fn dial(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream: TcpStream = first_to_answer(lookup_host(address).await?.collect()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to the addresses with staggered starts, and returns the first connection. One name may resolve to all
/// engines, and a powered-off node never refuses, so waiting for it would use up the caller's timeout.
async fn first_to_answer(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts: JoinSet<io::Result<TcpStream>> = JoinSet::new();
    let mut failure: io::Error = io::Error::other("the name has no address");
    let mut untried = addresses.into_iter();
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        match timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(ended)) => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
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
        let host = address.host().unwrap_or_default();
        // A URI puts an IPv6 address in brackets, which the resolver does not accept.
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = address.port_u16();
        let connector = self.clone();
        Box::pin(async move {
            let port = port.ok_or_else(|| io::Error::other("the address has no port"))?;
            connector.connect(host, port).await
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_never_answers_does_not_hide_the_next_one() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        // The kernel drops further attempts once the listener's queue is full.
        let mut queued = Vec::new();
        while let Ok(stream) = timeout(Duration::from_secs(1), TcpStream::connect(silent)).await {
            queued.push(stream.unwrap());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = listener.local_addr().unwrap();
        let connected = timeout(Duration::from_secs(60), first_to_answer(vec![silent, silent, live])).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), live);
        assert!(!queued.is_empty());
        assert!(first_to_answer(Vec::new()).await.is_err());
    }
}

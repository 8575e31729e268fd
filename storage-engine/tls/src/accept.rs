//! Accepts mutual TLS and plaintext connections on one port. The first byte tells a TLS handshake from HTTP/2.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::server::Acceptor;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use crate::credentials::{Credentials, Current};
use crate::dates;
use crate::enrol::{self, Issuer};
use crate::identity::Identity;

/// The first byte of every TLS connection: the record type of a handshake.
const HANDSHAKE: u8 = 22;

/// The reply to a client that may not use plaintext HTTP/2: empty SETTINGS, then GOAWAY with INADEQUATE_SECURITY (RFC
/// 9113, section 7). No state is kept for the client.
const REFUSAL: [u8; 26] = [
    0, 0, 0, 4, 0, 0, 0, 0, 0, // SETTINGS
    0, 0, 8, 7, 0, 0, 0, 0, 0, // GOAWAY
    0, 0, 0, 0, 0, 0, 0, 12,
];
/// The most bytes that are drained from a refused client.
const REFUSED_BYTES_MAX: u64 = 64 << 10;
/// The error for a plaintext client that is not admitted.
const UNAUTHENTICATED: &str = "it does not identify itself";
/// The timeout for sending the refusal and draining the connection.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// Which clients may connect in plaintext, without authentication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlainFrom {
    /// No client: all must use mutual TLS.
    Nobody,
    /// Only processes on this machine.
    ThisMachine,
    /// Every client, because the network is trusted.
    Everybody,
}

impl PlainFrom {
    /// Whether a client at this address may connect in plaintext.
    pub fn takes(self, address: SocketAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::ThisMachine => address.ip().to_canonical().is_loopback(),
            Self::Everybody => true,
        }
    }

    /// Like [`Self::takes`], but a client whose IP address equals the listener's `own` also counts as local. The kernel
    /// drops outside packets with such a source address.
    pub fn takes_at(self, address: SocketAddr, own: SocketAddr) -> bool {
        self.takes(address) || self == Self::ThisMachine && address.ip() == own.ip()
    }
}

/// The client of an accepted connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The client's network address.
    pub address: SocketAddr,
    /// The identity in the client's certificate; `None` for a plaintext connection.
    pub identity: Option<Identity>,
}

/// A connection that was accepted.
#[derive(Debug)]
pub struct Accepted {
    stream: Either<TcpStream, Box<TlsStream<TcpStream>>>,
    peer: Peer,
}

/// Authenticates a client of the control API. Without `credentials` there is no TLS, and only the clients that `plain`
/// allows are admitted. Returns `None` if the client came with a join token for `issuer`, and has been answered.
///
/// # Errors
/// If the client closes the connection, or has no certificate that is trusted here.
pub async fn accept(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
    issuer: Option<&Issuer>,
) -> io::Result<Option<Accepted>> {
    match admit(stream, credentials, plain, |current| &current.server, issuer).await? {
        Admission::Admitted(accepted) => Ok(Some(accepted)),
        Admission::Enrolled => Ok(None),
        Admission::Unauthenticated(mut client) => {
            // The refusal is best-effort: the connection is closed either way.
            let _ = tokio::time::timeout(REFUSAL_TIME, refuse(&mut client)).await;
            Err(io::Error::other(UNAUTHENTICATED))
        }
    }
}

/// Like [`accept`], for data links between engines. A refused plaintext client gets no reply.
pub async fn accept_link(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
) -> io::Result<Accepted> {
    match admit(stream, credentials, plain, |current| &current.link_server, None).await? {
        Admission::Admitted(accepted) => Ok(accepted),
        Admission::Enrolled | Admission::Unauthenticated(_) => Err(io::Error::other(UNAUTHENTICATED)),
    }
}

/// The outcome of authenticating a new connection.
enum Admission {
    /// The client is admitted.
    Admitted(Accepted),
    /// The client came with a join token, and has been answered.
    Enrolled,
    /// The client uses plaintext, which is not allowed from its address.
    Unauthenticated(TcpStream),
}

async fn admit(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
    server: fn(&Current) -> &Arc<ServerConfig>,
    issuer: Option<&Issuer>,
) -> io::Result<Admission> {
    if begins_with_tls(&stream).await? {
        let credentials =
            credentials.ok_or_else(|| io::Error::other("it wants TLS, and [tls] is not configured here"))?;
        let current = credentials.current();
        let address = stream.peer_addr()?;
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let has_token = hello
            .client_hello()
            .alpn()
            .is_some_and(|mut known| known.any(|name| name == enrol::PROTOCOL));
        if let Some(issuer) = issuer.filter(|_| has_token) {
            let server = issuer.server(&current.identity)?;
            issuer.enrol(hello.into_stream(server).await?).await?;
            return Ok(Admission::Enrolled);
        }
        let greeted = hello.into_stream(Arc::clone(server(&current))).await;
        let stream = greeted.map_err(dates::dated)?;
        let identity = identify(stream.get_ref().1, &current)?;
        let accepted = Accepted::new(Either::Right(Box::new(stream)), address, Some(identity));
        return Ok(Admission::Admitted(accepted));
    }
    let address = stream.peer_addr()?;
    Ok(if plain.takes_at(address, stream.local_addr()?) {
        Admission::Admitted(Accepted::new(Either::Left(stream), address, None))
    } else {
        Admission::Unauthenticated(stream)
    })
}

/// Peeks at the first byte to tell whether the client starts a TLS handshake.
pub(crate) async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    // Disable Nagle's algorithm, or the end of a reply would wait 40 ms for the client's delayed ACK.
    stream.set_nodelay(true)?;
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(first == [HANDSHAKE])
}

/// The identity in the client's certificate. Fails if it belongs to another cluster.
pub(crate) fn identify(session: &ServerConnection, current: &Current) -> io::Result<Identity> {
    let certificate = session.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.ok_or_else(|| io::Error::other("it shows no certificate"))?;
    let identity = Identity::of(certificate).map_err(io::Error::other)?;
    if identity.cluster != current.identity.cluster {
        let own = &current.identity.cluster;
        return Err(io::Error::other(format!("{identity} is not of cluster {own}")));
    }
    Ok(identity)
}

/// Sends the refusal and drains the client's data. Closing with unread data would reset the connection and discard the
/// reply.
async fn refuse(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(&REFUSAL).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await?;
    Ok(())
}

impl Accepted {
    fn new(
        stream: Either<TcpStream, Box<TlsStream<TcpStream>>>,
        address: SocketAddr,
        identity: Option<Identity>,
    ) -> Self {
        Self {
            stream,
            peer: Peer { address, identity },
        }
    }

    /// The client's address and identity.
    pub const fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Splits the connection into its socket and, if it uses TLS, its session, for a caller that drives them itself.
    pub fn into_parts(self) -> (TcpStream, Option<Box<ServerConnection>>) {
        match self.stream {
            Either::Left(stream) => (stream, None),
            Either::Right(stream) => {
                let (stream, session) = stream.into_inner();
                (stream, Some(Box::new(session)))
            }
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_of_this_machine_is_one_by_whichever_address_it_asks() {
        let at = |text: &str| -> SocketAddr { text.parse().unwrap() };
        for (remote, own, is_here) in [
            ("127.0.0.1:4000", "127.0.0.1:7400", true),
            ("10.0.0.1:4000", "10.0.0.1:7400", true),
            ("10.0.0.2:4000", "10.0.0.1:7400", false),
        ] {
            assert_eq!(
                PlainFrom::ThisMachine.takes_at(at(remote), at(own)),
                is_here,
                "{remote} to {own}"
            );
            assert!(!PlainFrom::Nobody.takes_at(at(remote), at(own)));
        }
    }
}

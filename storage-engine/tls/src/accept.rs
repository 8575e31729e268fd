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
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use crate::credentials::{Credentials, Current};
use crate::dates;
use crate::enrol::{self, Issuer};
use crate::identity::Identity;

/// What every TLS connection begins with: the record of a handshake.
const HANDSHAKE: u8 = 22;

/// What a stranger hears who speaks HTTP/2 without TLS: empty settings, and that the connection ends for want of security (RFC 9113, 7:
/// INADEQUATE_SECURITY). Nothing is kept for him.
const REFUSAL: [u8; 26] = [
    0, 0, 0, 4, 0, 0, 0, 0, 0, // SETTINGS
    0, 0, 8, 7, 0, 0, 0, 0, 0, // GOAWAY
    0, 0, 0, 0, 0, 0, 0, 12,
];
/// What he may have sent meanwhile.
const REFUSED_BYTES_MAX: u64 = 64 << 10;
/// Why somebody does not get in who speaks plainly.
const UNNAMED: &str = "it does not identify itself";
/// How long he may take to hear it.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// Who may connect without saying who he is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlainFrom {
    /// Nobody.
    Nobody,
    /// Processes of this machine.
    ThisMachine,
    /// Everybody: the network is closed to strangers.
    Everybody,
}

impl PlainFrom {
    /// Whether whoever is at this address may.
    pub fn takes(self, address: SocketAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::ThisMachine => address.ip().to_canonical().is_loopback(),
            Self::Everybody => true,
        }
    }

    /// Whether whoever is at this address may who has connected to that one. From one of this machine's addresses to the same one: the kernel lets
    /// nothing in that only says so.
    pub fn takes_at(self, address: SocketAddr, own: SocketAddr) -> bool {
        self.takes(address) || self == Self::ThisMachine && address.ip() == own.ip()
    }
}

/// Who is at the other end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Where he is.
    pub address: SocketAddr,
    /// Who he is; `None` if he did not say.
    pub identity: Option<Identity>,
}

/// A connection that was accepted.
#[derive(Debug)]
pub struct Accepted {
    stream: Either<TcpStream, Box<TlsStream<TcpStream>>>,
    peer: Peer,
    /// Given back when the connection ends.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Finds out who connects to the control API. Without credentials nobody can say who he is, and only who is in `plain` gets in. `None` if he had a
/// token for `issuer`, and is served.
///
/// # Errors
/// Why he does not get in: he ended the connection, or has no certificate that counts here.
pub async fn accept(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
    issuer: Option<&Issuer>,
) -> io::Result<Option<Accepted>> {
    match enter(stream, credentials, plain, |current| &current.server, issuer).await? {
        Entered::In(accepted) => Ok(Some(accepted)),
        Entered::Served => Ok(None),
        Entered::Unnamed(mut stranger) => {
            // Whether he hears it is his affair.
            let _ = tokio::time::timeout(REFUSAL_TIME, refuse(&mut stranger)).await;
            Err(io::Error::other(UNNAMED))
        }
    }
}

/// The same for links between engines, where a stranger hears nothing.
///
/// # Errors
/// As for [`accept`].
pub async fn accept_link(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
) -> io::Result<Accepted> {
    match enter(stream, credentials, plain, |current| &current.link_server, None).await? {
        Entered::In(accepted) => Ok(accepted),
        Entered::Served | Entered::Unnamed(_) => Err(io::Error::other(UNNAMED)),
    }
}

/// What became of somebody who connected.
enum Entered {
    /// He may ask.
    In(Accepted),
    /// He had a token, and has what he came for.
    Served,
    /// He does not say who he is, and had to.
    Unnamed(TcpStream),
}

async fn enter(
    stream: TcpStream,
    credentials: Option<&Credentials>,
    plain: PlainFrom,
    server: fn(&Current) -> &Arc<ServerConfig>,
    issuer: Option<&Issuer>,
) -> io::Result<Entered> {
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
            return Ok(Entered::Served);
        }
        let greeted = hello.into_stream(Arc::clone(server(&current))).await;
        let stream = greeted.map_err(dates::dated)?;
        let identity = identify(stream.get_ref().1, &current)?;
        let accepted = Accepted::new(Either::Right(Box::new(stream)), address, Some(identity));
        return Ok(Entered::In(accepted));
    }
    let address = stream.peer_addr()?;
    Ok(if plain.takes_at(address, stream.local_addr()?) {
        Entered::In(Accepted::new(Either::Left(stream), address, None))
    } else {
        Entered::Unnamed(stream)
    })
}

/// Looks at the first byte, which stays where it is.
pub(crate) async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    // The last part of an answer must not wait for the client's acknowledgement of the first, which comes 40 ms later.
    stream.set_nodelay(true)?;
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(first == [HANDSHAKE])
}

/// Who the client of a session has proved to be.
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

/// Says why, and reads what he has sent: what is unread when a connection is closed takes the answer with it.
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
            _permit: None,
        }
    }

    /// Who is at the other end.
    pub const fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The connection itself, and its TLS if it has any, for somebody who goes on with it.
    pub fn into_parts(self) -> (TcpStream, Option<Box<ServerConnection>>) {
        match self.stream {
            Either::Left(stream) => (stream, None),
            Either::Right(stream) => {
                let (stream, session) = stream.into_inner();
                (stream, Some(Box::new(session)))
            }
        }
    }

    /// The same, counted for as long as it lives.
    #[must_use]
    pub fn holding(self, permit: OwnedSemaphorePermit) -> Self {
        Self {
            _permit: Some(permit),
            ..self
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

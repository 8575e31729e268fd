//! TLS on outgoing links. Authorisation is left to the engine, which supplies connections that verify certificates.

use std::io::{self, IoSlice, Read as _, Write as _};

use bytes::Bytes;
use rustls::ClientConnection;

use crate::buffers::BufferPool;
use crate::tls_records::{KEY_BYTES_MAX, Sealer};

/// Extra capacity for the TLS handshake's messages, so that encrypting the link's greeting allocates only once.
const OVERHEAD_BYTES: usize = 2048;
/// The most plaintext that is read at once from the peer's handshake reply.
const PIECE_BYTES: usize = 64;

/// The TLS configuration of outgoing links to one peer.
pub trait LinkTls: Send + Sync {
    /// Creates a client connection whose handshake succeeds only with the peer's engine. It must allow its keys to be
    /// extracted.
    fn begin(&self) -> Result<ClientConnection, rustls::Error>;

    /// Whether the link may fall back to plaintext if the peer does not support TLS.
    fn may_be_plain(&self) -> bool;

    /// The number of bytes after which the link reconnects, to get new keys.
    fn bytes_max(&self) -> u64 {
        KEY_BYTES_MAX
    }
}

/// The encryption layer between a link's frames and its socket.
pub(crate) enum Channel {
    /// No encryption.
    Plain,
    /// TLS through rustls, until the peer has answered the link's greeting.
    Greeting(Box<Greeting>),
    /// Established TLS, through Cairn's own record layer.
    Sealed(Box<Sealer>),
}

/// A TLS connection during its handshake and the link's greeting.
pub(crate) struct Greeting {
    connection: ClientConnection,
    /// Whether any valid TLS data has arrived from the peer.
    has_heard: bool,
}

impl Channel {
    /// Starts a channel that begins with a TLS handshake.
    pub(crate) fn greeting(connection: ClientConnection) -> Self {
        let has_heard = false;
        Self::Greeting(Box::new(Greeting { connection, has_heard }))
    }

    /// Whether TLS was started, and the peer has not sent any TLS data yet.
    pub(crate) fn awaits_first_record(&self) -> bool {
        matches!(self, Self::Greeting(greeting) if !greeting.has_heard)
    }

    /// Whether the TLS key has reached its usage limit.
    pub(crate) fn is_exhausted(&self) -> bool {
        matches!(self, Self::Sealed(sealer) if sealer.is_exhausted())
    }

    /// Switches from rustls to the faster record layer, once the peer has accepted the greeting.
    pub(crate) fn establish(&mut self, bytes_max: u64) -> io::Result<()> {
        *self = match std::mem::replace(self, Self::Plain) {
            Self::Greeting(greeting) => Self::Sealed(Box::new(Sealer::new(greeting.connection, bytes_max)?)),
            other => other,
        };
        Ok(())
    }

    /// Returns the bytes to send for `buffers`, including TLS's own messages. During the handshake, rustls holds
    /// `buffers` back.
    pub(crate) fn seal(&mut self, pool: &BufferPool, buffers: Vec<Bytes>) -> io::Result<Vec<Bytes>> {
        match self {
            Self::Plain => Ok(buffers),
            Self::Greeting(greeting) => Ok(vec![greeting.seal(&buffers)?]),
            Self::Sealed(sealer) => Ok(vec![sealer.seal(pool, &buffers)?]),
        }
    }

    /// Appends the plaintext of received bytes to `answer`.
    pub(crate) fn hear(&mut self, raw: &[u8], answer: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Greeting(greeting) => greeting.hear(raw, answer),
            // Bytes on an established link are a protocol error, which the caller detects without decrypting them.
            Self::Plain | Self::Sealed(_) => {
                answer.extend_from_slice(raw);
                Ok(())
            }
        }
    }
}

impl Greeting {
    fn seal(&mut self, buffers: &[Bytes]) -> io::Result<Bytes> {
        let slices: Vec<IoSlice<'_>> = buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
        let total: usize = buffers.iter().map(Bytes::len).sum();
        if self.connection.writer().write_vectored(&slices)? != total {
            return Err(io::Error::other("TLS takes no more to send"));
        }
        let mut sealed = Vec::with_capacity(total + OVERHEAD_BYTES);
        while self.connection.wants_write() {
            self.connection.write_tls(&mut sealed)?;
        }
        Ok(sealed.into())
    }

    fn hear(&mut self, mut raw: &[u8], answer: &mut Vec<u8>) -> io::Result<()> {
        while !raw.is_empty() {
            if self.connection.read_tls(&mut raw)? == 0 {
                return Err(io::Error::other("the peer has ended TLS and goes on sending"));
            }
            let opened = self.connection.process_new_packets();
            opened.map_err(|error| io::Error::other(format!("TLS: {error}")))?;
            self.has_heard = true;
            let mut piece = [0; PIECE_BYTES];
            // An error only means that no plaintext is available yet.
            let bytes = self.connection.reader().read(&mut piece).unwrap_or(0);
            answer.extend_from_slice(&piece[..bytes]);
        }
        Ok(())
    }
}

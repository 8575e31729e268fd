//! TLS on outgoing links. Authorisation is left to the engine, which supplies connections that verify certificates.

use std::io::{self, IoSlice, Read as _, Write as _};

use bytes::Bytes;
use rustls::ClientConnection;

use crate::buffers::BufferPool;
use crate::records::{KEY_BYTES_MAX, Sealer};

/// What a handshake's messages add to a greeting: enough that sealing allocates once.
const OVERHEAD_BYTES: usize = 2048;
/// Read at once of what a peer says while it is greeted.
const PIECE_BYTES: usize = 64;

/// How links to a peer are begun.
pub trait LinkTls: Send + Sync {
    /// A new connection, which fails if another answers than the peer's engine. Its keys can be extracted.
    ///
    /// # Errors
    /// Why there can be none.
    fn begin(&self) -> Result<ClientConnection, String>;

    /// Whether the peer is spoken to plainly if it does not know TLS.
    fn may_be_plain(&self) -> bool;

    /// After how many bytes the link is made anew, with other keys.
    fn bytes_max(&self) -> u64 {
        KEY_BYTES_MAX
    }
}

/// What is between a link's frames and its socket.
pub(crate) enum Channel {
    /// Nothing.
    Plain,
    /// TLS, until the peer has answered.
    Greeting(Box<Greeting>),
    /// TLS.
    Sealed(Box<Sealer>),
}

/// A handshake, and the greeting in it.
pub(crate) struct Greeting {
    connection: ClientConnection,
    /// Whether anything has come that was TLS.
    has_heard: bool,
}

impl Channel {
    /// TLS from the first byte on.
    pub(crate) fn greeting(connection: ClientConnection) -> Self {
        let has_heard = false;
        Self::Greeting(Box::new(Greeting { connection, has_heard }))
    }

    /// Whether the peer has not shown yet that it knows TLS.
    pub(crate) fn is_unheard(&self) -> bool {
        matches!(self, Self::Greeting(greeting) if !greeting.has_heard)
    }

    /// Whether it has encrypted as much as it may.
    pub(crate) fn is_worn(&self) -> bool {
        matches!(self, Self::Sealed(sealer) if sealer.is_worn())
    }

    /// The peer has answered: goes on to what is fast.
    pub(crate) fn stand(&mut self, bytes_max: u64) -> io::Result<()> {
        *self = match std::mem::replace(self, Self::Plain) {
            Self::Greeting(greeting) => Self::Sealed(Box::new(Sealer::new(greeting.connection, bytes_max)?)),
            other => other,
        };
        Ok(())
    }

    /// All that is to be sent now: `buffers`, unless a handshake still goes on, and what TLS has to say itself.
    pub(crate) fn seal(&mut self, pool: &BufferPool, buffers: Vec<Bytes>) -> io::Result<Vec<Bytes>> {
        match self {
            Self::Plain => Ok(buffers),
            Self::Greeting(greeting) => Ok(vec![greeting.seal(&buffers)?]),
            Self::Sealed(sealer) => Ok(vec![sealer.seal(pool, &buffers)?]),
        }
    }

    /// Adds what the socket brought to the peer's answer.
    pub(crate) fn hear(&mut self, raw: &[u8], answer: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Greeting(greeting) => greeting.hear(raw, answer),
            // Nothing is to come once a link stands, encrypted or not.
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
            // An error says that nothing is there.
            let bytes = self.connection.reader().read(&mut piece).unwrap_or(0);
            answer.extend_from_slice(&piece[..bytes]);
        }
        Ok(())
    }
}

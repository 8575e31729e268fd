//! TLS links for bulk data on tokio. By default, rustls reads only 4 KiB and writes 64 KiB per system call.

use std::io;
use std::sync::Arc;

use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::accept::identify;
use crate::credentials::{Current, any_engine};
use crate::dates;
use crate::identity::Identity;

const BUFFER_BYTES: usize = 256 << 10;

/// A link with large buffers. On the wire it is like any other.
pub type BulkLink = TlsStream<BufReader<TcpStream>>;

impl Current {
    /// Like [`Self::link`], with large buffers.
    ///
    /// # Errors
    /// If the peer is not that node's engine, or refuses the handshake.
    pub async fn bulk_link(&self, node: &str, socket: TcpStream) -> io::Result<BulkLink> {
        let socket: BufReader<TcpStream> = BufReader::with_capacity(BUFFER_BYTES, socket);
        let connecting = TlsConnector::from(self.link_config(node)).connect(any_engine(), socket);
        let mut link = connecting.await.map_err(dates::dated)?;
        link.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES));
        Ok(link.into())
    }

    /// Accepts a link with large buffers, and returns it with the peer's identity.
    ///
    /// # Errors
    /// If the peer has no certificate of this cluster.
    pub async fn accept_bulk_link(&self, socket: TcpStream) -> io::Result<(Identity, BulkLink)> {
        let socket: BufReader<TcpStream> = BufReader::with_capacity(BUFFER_BYTES, socket);
        let accepting = TlsAcceptor::from(Arc::clone(&self.link_server)).accept(socket);
        let mut link = accepting.await.map_err(dates::dated)?;
        link.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES));
        Ok((identify(link.get_ref().1, self)?, link.into()))
    }
}

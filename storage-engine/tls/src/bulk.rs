//! Links that carry much data through tokio. By itself, rustls reads 4 KiB and writes 64 KiB with each system call.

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
    /// Like [`Self::link`].
    ///
    /// # Errors
    /// If another node answers, or this one refuses.
    pub async fn bulk_link(&self, node: &str, socket: TcpStream) -> io::Result<BulkLink> {
        let socket: BufReader<TcpStream> = BufReader::with_capacity(BUFFER_BYTES, socket);
        let connecting = TlsConnector::from(self.link_config(node)).connect(any_engine(), socket);
        let mut link = connecting.await.map_err(dates::dated)?;
        link.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES));
        Ok(link.into())
    }

    /// The other end, and who has connected.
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

//! TLS for outgoing links to other engines' disks: the peer must authenticate as the engine that has the disk.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_reactor::LinkTls;
use cairn_tls::Credentials;
use rustls::ClientConnection;

use crate::config::Listener;
use crate::state::Engine;

/// The TLS settings for links to the disks of one node.
struct NodeLinks {
    credentials: Arc<Credentials>,
    node: String,
    may_be_plain: bool,
}

/// The TLS settings for a link to the named node at `address`. `None`, for plaintext, if this engine has no
/// certificate.
pub(crate) fn links_to(engine: &Engine, node: &str, address: SocketAddr) -> Option<Arc<dyn LinkTls>> {
    let links = NodeLinks {
        credentials: Arc::clone(engine.credentials.as_ref()?),
        node: node.to_owned(),
        // Outgoing links may use plaintext to the addresses from which incoming ones may.
        may_be_plain: engine.config.plain(Listener::Data).takes(address),
    };
    Some(Arc::new(links))
}

impl LinkTls for NodeLinks {
    fn begin(&self) -> Result<ClientConnection, rustls::Error> {
        self.credentials.current().link_to(&self.node)
    }

    fn may_be_plain(&self) -> bool {
        self.may_be_plain
    }
}

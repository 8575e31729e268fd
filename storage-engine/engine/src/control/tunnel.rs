//! Connections tunnelled through a gRPC call: NBD for another node's relay and for backups, and iSCSI for multipath.

use std::pin::Pin;

use cairn_api::control::NbdBytes;
use cairn_client::tunnel;
use cairn_core::event::Machine;
use cairn_iscsi::Established;
use cairn_tls::Peer;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Status, Streaming};

use crate::config::NbdConfig;
use crate::tasks::spawn_boxed;

/// The stream of bytes from the engine to the tunnel's caller.
pub(super) type Outgoing = Pin<Box<dyn Stream<Item = Result<NbdBytes, Status>> + Send>>;

/// An NBD connection that is tunnelled through a gRPC call.
pub struct Tunnelled {
    pub(crate) socket: UnixStream,
    /// The machine that the call came from.
    pub(crate) machine: Machine,
}

/// Serves `OpenNbd`: connects the call to a socket, and passes that to the NBD `listener`.
pub(super) async fn open(
    config: &NbdConfig,
    listener: &mpsc::Sender<Tunnelled>,
    request: Request<Streaming<NbdBytes>>,
) -> Result<Outgoing, Status> {
    let is_nbd_open: bool = config.listen.is_some() && config.tls.as_ref().is_none_or(|tls| !tls.required);
    if !may_have_data(request.extensions().get::<Peer>(), is_nbd_open) {
        return Err(Status::permission_denied(
            "the data of volumes is only for callers with a certificate, and for those of control.socket: give the engines [tls], or ask on an engine's machine",
        ));
    }
    let peer: Option<&Peer> = request.extensions().get::<Peer>();
    let machine: Machine = peer.map_or(Machine::Own, |peer| Machine::of(peer.address.ip(), None));
    let (near, socket) = UnixStream::pair()?;
    listener
        .send(Tunnelled { socket, machine })
        .await
        .map_err(|_| Status::unavailable("this engine is about to stop"))?;
    Ok(connect(near, request.into_inner()))
}

/// An iSCSI session that has logged in at another engine.
pub struct Forwarded {
    pub(crate) login: Established,
    pub(crate) socket: UnixStream,
    /// Receives whether this engine serves the session, or the reason why not.
    pub(crate) verdict: oneshot::Sender<Result<(), Status>>,
}

/// Serves `ForwardIscsi`: connects the call to a socket, and passes that to the iSCSI `listener`.
pub(super) async fn open_iscsi(
    listener: &mpsc::Sender<Forwarded>,
    mut incoming: Streaming<NbdBytes>,
) -> Result<Outgoing, Status> {
    let first: Option<Established> = incoming
        .message()
        .await?
        .and_then(|first| Established::decode(&first.data));
    let login: Established = first.ok_or_else(|| Status::invalid_argument("the first message describes no login"))?;
    let ((near, socket), (verdict, answer)) = (UnixStream::pair()?, oneshot::channel());
    // If no listener takes the session, the sender of its verdict is dropped, which fails the wait below.
    drop(listener.send(Forwarded { login, socket, verdict }).await);
    answer
        .await
        .map_err(|_| Status::unavailable("this engine does not serve iSCSI"))??;
    Ok(connect(near, incoming))
}

fn connect(socket: UnixStream, incoming: Streaming<NbdBytes>) -> Outgoing {
    let (reading, writing) = socket.into_split();
    spawn_boxed(tunnel::deliver(incoming, writing));
    Box::pin(tunnel::messages(reading).map(Ok))
}

/// Whether a caller may read and write volumes. Opening the control API to a network does not open the data to it.
/// `peer` is `None` for callers of the Unix socket.
fn may_have_data(peer: Option<&Peer>, is_nbd_open: bool) -> bool {
    peer.is_none_or(|peer| peer.identity.is_some() || is_nbd_open && peer.address.ip().to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_without_a_certificate_gets_data_that_nbd_would_refuse_him() {
        let may = |address: &str, identity: Option<&str>, is_nbd_open: bool| {
            let peer = Peer {
                address: address.parse().unwrap(),
                identity: identity.map(|identity| identity.parse().unwrap()),
            };
            may_have_data(Some(&peer), is_nbd_open)
        };
        assert!(may("192.0.2.1:1", Some("prod/engine/a"), false));
        assert!(!may("192.0.2.1:1", None, true));
        assert!(may("127.0.0.1:1", None, true));
        assert!(!may("127.0.0.1:1", None, false));
    }
}

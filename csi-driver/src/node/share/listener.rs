//! Answers other node plugins, and carries their NFS connections to Ganesha.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::Accepted;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::peers::{Answer, Request, send};
use super::server::State;
use super::{Shares, ganesha, tunnel};
use crate::names;

/// Connections that have not shown a certificate yet.
const HANDSHAKES_MAX: usize = 256;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn listen(shares: Arc<Shares>, listener: TcpListener) {
    let handshakes: Arc<Semaphore> = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let shares: Arc<Shares> = Arc::clone(&shares);
        tokio::spawn(async move {
            if let Err(error) = Box::pin(answer(&shares, socket, permit)).await {
                tracing::debug!(%from, %error, "a connection has ended");
            }
        });
    }
}

async fn answer(shares: &Shares, socket: TcpStream, permit: OwnedSemaphorePermit) -> io::Result<()> {
    let (request, mut stream): (Request, Accepted) = shares.peers.admit(socket).await?;
    drop(permit);
    let answer: Answer = match request {
        Request::IsMounted { volume } => {
            Answer::Mounted(shares.clients.find(&volume).map(|forwarder| forwarder.hostname.clone()))
        }
        Request::Expand { volume } if names::is_valid(&volume) => match shares.servers.expand(volume).await {
            Ok(size_bytes) => Answer::Expanded { size_bytes },
            Err(status) => Answer::Refused(status.message().to_owned()),
        },
        Request::Serve { spec, refusing } if names::is_valid(&spec.volume) => {
            return serve(stream, shares.servers.join(spec, refusing)).await;
        }
        Request::Expand { .. } | Request::Serve { .. } => Answer::Refused("the volume's name is invalid".to_owned()),
    };
    send(&mut stream, &answer).await
}

async fn serve(mut client: Accepted, mut state: watch::Receiver<State>) -> io::Result<()> {
    let (network, lease) = loop {
        let now: State = state.borrow_and_update().clone();
        match now {
            State::Starting => state.changed().await.map_err(io::Error::other)?,
            State::Serving(network, lease) => break (network, lease),
            State::Stopped(reason) => return send(&mut client, &Answer::Refused(reason)).await,
        }
    };
    let ganesha: TcpStream = ganesha::connect(&network).await?;
    send(&mut client, &Answer::Serving).await?;
    tokio::select! {
        ended = tunnel::server(client, ganesha, &lease) => ended,
        _ = state.changed() => Ok(()),
    }
}

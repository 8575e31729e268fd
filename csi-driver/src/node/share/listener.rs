//! Answers other node plugins, and carries their NFS connections to Ganesha.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::AdmitMountRequest;
use cairn_listener::{BURST_MAX, Limits, Slot};
use cairn_tls::BulkLink;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::forwarder::Forwarder;
use super::peers::{Answer, Request, send};
use super::server::{Service, State};
use super::{Shares, ganesha, tunnel};
use crate::names;

/// Each node has a connection for each filesystem that it mounts from this one.
const LIMITS: Limits = Limits::handshakes("shares", BURST_MAX, Duration::from_secs(30)).with_proven(16_384);

pub(super) async fn listen(shares: Arc<Shares>, listener: TcpListener) {
    cairn_listener::serve(listener, LIMITS, move |(socket, from), slot| {
        let shares: Arc<Shares> = Arc::clone(&shares);
        async move {
            if let Err(error) = Box::pin(answer(&shares, socket, &slot)).await {
                tracing::debug!(%from, %error, "a connection has ended");
            }
        }
    })
    .await;
}

async fn answer(shares: &Shares, socket: TcpStream, slot: &Slot) -> io::Result<()> {
    let (node, request, mut stream): (String, Request, BulkLink) = shares.peers.admit(socket).await?;
    let _busy = slot.busy();
    let answer: Answer = match request {
        Request::IsMounted { volume } => {
            let forwarder: Option<Arc<Forwarder>> = shares.clients.find(&volume).filter(|own| !own.is_aborted());
            // Only a new file server asks this. An idle mount may not have noticed that its old server has lost the
            // volume.
            forwarder.iter().for_each(|own| own.probe());
            Answer::Mounted(forwarder.map(|own| own.hostname.clone()))
        }
        Request::HasGivenUp { volume } => match shares.servers.fault(&volume) {
            Some(reason) => Answer::GaveUp(reason),
            None => Answer::Refused("it has not given the volume up".to_owned()),
        },
        Request::Expand { volume } if names::is_valid(&volume) => match shares.servers.expand(volume).await {
            Ok(size_bytes) => Answer::Expanded { size_bytes },
            Err(status) => Answer::Refused(status.message().to_owned()),
        },
        Request::Serve {
            spec,
            refusing,
            generation,
        } if names::is_valid(&spec.volume) => {
            let mount = AdmitMountRequest {
                name: spec.volume.clone(),
                node,
                generation,
            };
            let mut state: watch::Receiver<State> = shares.servers.join(spec, refusing);
            match admitted(shares, mount, &mut state).await {
                Ok(service) => return serve(stream, &service, state).await,
                Err(refusal) => refusal,
            }
        }
        Request::Expand { .. } | Request::Serve { .. } => Answer::Refused("the volume's name is invalid".to_owned()),
    };
    send(&mut stream, &answer).await
}

/// Waits until the file server has started, and checks that the mount is not fenced.
async fn admitted(
    shares: &Shares,
    mount: AdmitMountRequest,
    state: &mut watch::Receiver<State>,
) -> Result<Arc<Service>, Answer> {
    let service: Arc<Service> = loop {
        let now: State = state.borrow_and_update().clone();
        match now {
            State::Starting => state
                .changed()
                .await
                .map_err(|error| Answer::Refused(error.to_string()))?,
            State::Serving(service) => break service,
            State::Stopped(reason) => return Err(Answer::Refused(reason)),
            State::GaveUp(reason) => return Err(Answer::GaveUp(reason)),
        }
    };
    match service.admissions.admit(&shares.peers.engines, mount).await {
        Ok(true) => Ok(service),
        Ok(false) => Err(Answer::Fenced),
        Err(status) => Err(Answer::Refused(format!(
            "it cannot check for a fence: {}",
            status.message()
        ))),
    }
}

async fn serve(mut client: BulkLink, service: &Service, mut state: watch::Receiver<State>) -> io::Result<()> {
    let ganesha: TcpStream = ganesha::connect(&service.network).await?;
    send(&mut client, &Answer::Serving).await?;
    tokio::select! {
        ended = tunnel::server(client, ganesha, &service.lease) => ended,
        _ = state.changed() => Ok(()),
    }
}

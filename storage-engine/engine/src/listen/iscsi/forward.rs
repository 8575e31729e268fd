//! Non-optimized paths: a session's bytes go through the control API to the engine that serves its volume.
//!
//! The session itself exists only there. When that engine fails, the connection is closed, and the next login elects another one.

use std::sync::Arc;

use cairn_api::control::NbdBytes;
use cairn_api::ids::GroupId;
use cairn_client::tunnel;
use cairn_iscsi::limits::{LOGIN_TIME_MAX, TICK};
use cairn_iscsi::{Established, Refusal};
use tokio::io::DuplexStream;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status, Streaming};

use super::Failure;
use super::serve::{self, Place};
use crate::control::Forwarded;
use crate::listen::sessions::Sessions;
use crate::peers::portal;
use crate::state::Engine;
use crate::tasks::spawn_boxed;

const BUFFER_BYTES: usize = 256 << 10;

/// A session that the serving engine has accepted.
pub(super) struct Tunnel {
    control_address: String,
    group: GroupId,
    outgoing: DuplexStream,
    incoming: Streaming<NbdBytes>,
}

impl Tunnel {
    pub(super) async fn open(
        engine: &Engine,
        control_address: String,
        group: GroupId,
        login: &Established,
    ) -> Result<Self, Failure> {
        let (outgoing, sent) = tokio::io::duplex(BUFFER_BYTES);
        let messages = tokio_stream::once(NbdBytes {
            data: login.encode().into(),
        })
        .chain(tunnel::messages(sent));
        match engine
            .channels
            .dedicated(&control_address)?
            .forward_iscsi(messages)
            .await
        {
            Ok(reply) => Ok(Self {
                control_address,
                group,
                outgoing,
                incoming: reply.into_inner(),
            }),
            Err(full) if full.code() == Code::ResourceExhausted => {
                Err(Failure(Refusal::OutOfResources, full.message().to_owned()))
            }
            Err(status) => Err(status.into()),
        }
    }

    /// Carries the connection until either side ends it, or the serving engine stops answering.
    pub(super) async fn carry(mut self, engine: Arc<Engine>, mut stream: TcpStream, _counted: Arc<()>) {
        let (reading, writing) = stream.split();
        let mut reading = tokio::io::BufReader::with_capacity(BUFFER_BYTES, reading);
        let watch = async {
            while portal::probe(&engine.channels, &self.control_address, self.group)
                .await
                .is_some_and(|portal| portal.generation > 0)
            {
                tokio::time::sleep(2 * TICK).await;
            }
            // The reply to the last session's logout may still be in flight.
            tokio::time::sleep(TICK).await;
        };
        tokio::select! {
            _ = tokio::io::copy_buf(&mut reading, &mut self.outgoing) => {}
            _ = tunnel::deliver(self.incoming, writing) => {}
            () = watch => {}
        }
    }
}

/// Serves the sessions that other engines forward.
pub(super) async fn receive(engine: Arc<Engine>, sessions: Arc<Sessions>, mut forwarded: mpsc::Receiver<Forwarded>) {
    while let Some(Forwarded { login, socket, verdict }) = forwarded.recv().await {
        let (engine, sessions): (Arc<Engine>, Arc<Sessions>) = (Arc::clone(&engine), Arc::clone(&sessions));
        spawn_boxed(async move { verdict.send(admit(&engine, &sessions, &login, socket).await) });
    }
}

async fn admit(
    engine: &Arc<Engine>,
    sessions: &Sessions,
    login: &Established,
    socket: UnixStream,
) -> Result<(), Status> {
    let begun = sessions.begin(None, &login.target);
    let counted: Arc<()> = begun.map_err(|full| Status::resource_exhausted(full.to_string()))?;
    match tokio::time::timeout(LOGIN_TIME_MAX, Box::pin(serve::place(engine, login))).await {
        Ok(Ok(Place::Here(local))) => local.adopt(engine, crate::listen::hand_over_unix(socket)?, counted),
        Ok(Err(Failure(Refusal::OutOfResources, reason))) => return Err(Status::resource_exhausted(reason)),
        Ok(Err(Failure(_, reason))) => return Err(Status::unavailable(reason)),
        Ok(Ok(Place::Elsewhere(..))) | Err(_) => {
            return Err(Status::unavailable("the engine that served the volume no longer does"));
        }
    }
    Ok(())
}

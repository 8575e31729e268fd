//! Accepts connections to the control API, and authenticates each before its first call.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::{Accepted, Credentials, Issuer, PlainFrom, accept};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use super::RateLimit;
use super::handshakes::Handshakes;
use crate::access::plain_from;
use crate::config::Listener;
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit of concurrent handshakes.
const HANDSHAKES_MAX: usize = 256;
/// The limit of open connections: enough for all engines of a large cluster, and as many other clients.
const CONNECTIONS_MAX: usize = 4096;
/// Authenticated connections that may wait for the gRPC server to take them.
const WAITING_MAX: usize = 16;

/// Accepts connections for as long as `tasks` lives, and returns the stream of those that are authenticated.
pub fn incoming(
    engine: &Engine,
    tasks: &mut JoinSet<()>,
    listener: TcpListener,
) -> ReceiverStream<io::Result<Accepted>> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let (credentials, plain) = (engine.credentials.clone(), engine.config.plain(Listener::Control));
    tasks.spawn_boxed(serve(listener, credentials, engine.issuer.clone(), plain, sender));
    ReceiverStream::new(receiver)
}

async fn serve(
    listener: TcpListener,
    credentials: Option<Arc<Credentials>>,
    issuer: Option<Arc<Issuer>>,
    plain: PlainFrom,
    sender: mpsc::Sender<io::Result<Accepted>>,
) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let limit = Arc::new(RateLimit::new());
    let mut handshakes = Handshakes::new(HANDSHAKES_MAX);
    loop {
        let (stream, remote) = super::next_connection(&listener, "control").await;
        let (credentials, issuer, sender) = (credentials.clone(), issuer.clone(), sender.clone());
        let (connections, limit) = (Arc::clone(&connections), Arc::clone(&limit));
        handshakes.begin(async move {
            let plain: PlainFrom = plain_from(plain, &stream);
            let greeting = accept(stream, credentials.as_deref(), plain, issuer.as_deref());
            let greeting = tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting);
            let accepted = greeting.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let problem = match (accepted, connections.try_acquire_owned()) {
                (Ok(None), _) => return,
                (Ok(Some(accepted)), Ok(permit)) => {
                    // Without a receiver the engine is about to end.
                    let _ = sender.send(Ok(accepted.holding(permit))).await;
                    return;
                }
                (Ok(Some(_)), Err(_)) => format!("{CONNECTIONS_MAX} connections are open already"),
                // A health check that only connects and closes is not worth a warning.
                (Err(error), _) if error.kind() == io::ErrorKind::UnexpectedEof => return,
                (Err(error), _) => error.to_string(),
            };
            if let Some(suppressed) = limit.allow() {
                tracing::warn!(%remote, suppressed, problem, "refused a connection to the control API");
            }
        });
    }
}

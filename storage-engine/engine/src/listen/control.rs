//! Serves the control API on TCP, where each connection is authenticated before its first call, and on a Unix socket.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_listener::{BURST_MAX, Limits, RateLimit, grpc};
use cairn_tls::{Accepted, PlainFrom, accept};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tonic::service::Routes;
use tonic::transport::{Error, Server};

use crate::access::plain_from;
use crate::config::Listener;
use crate::state::Engine;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take until its first call. One that was disconnected connects again for that call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for all engines of a large cluster, and as many other clients. They keep their connections between calls.
const TCP: Limits = Limits::handshakes("control", BURST_MAX, FIRST_CALL_TIMEOUT).with_proven(4096);
/// Each attached volume of this node may have a keeper that is connected.
const SOCKET: Limits = Limits::handshakes("control socket", BURST_MAX, FIRST_CALL_TIMEOUT).with_proven(4096);
/// Concurrent requests per connection. Another engine makes a few for each volume that is being changed.
const STREAMS_MAX: u32 = 1024;
/// The interval and the timeout of HTTP/2 keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// Bounds what one connection can make the engine hold: the data path lives in the same process.
fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
}

/// Serves on TCP until `end`.
pub(crate) async fn serve_tcp(
    engine: Arc<Engine>,
    listener: TcpListener,
    routes: Routes,
    end: impl Future<Output = ()>,
) -> Result<(), Error> {
    let limit: Arc<RateLimit> = Arc::default();
    let greet = move |(stream, remote): (TcpStream, SocketAddr)| {
        authenticate(Arc::clone(&engine), Arc::clone(&limit), stream, remote)
    };
    grpc::serve(server(), routes, listener, TCP, greet, end).await
}

/// Serves on a Unix socket until it is dropped. The file's permissions guard it.
pub(crate) async fn serve_socket(listener: UnixListener, routes: Routes) -> Result<(), Error> {
    let greet = |stream: UnixStream| std::future::ready(Some(stream));
    grpc::serve(server(), routes, listener, SOCKET, greet, std::future::pending()).await
}

async fn authenticate(
    engine: Arc<Engine>,
    limit: Arc<RateLimit>,
    stream: TcpStream,
    remote: SocketAddr,
) -> Option<Accepted> {
    let plain: PlainFrom = plain_from(engine.config.plain(Listener::Control), &stream);
    let greeting = accept(stream, engine.credentials.as_deref(), plain, engine.issuer.as_deref());
    let greeted = tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting).await;
    let error: io::Error = match greeted {
        Ok(Ok(accepted)) => return accepted,
        Ok(Err(error)) => error,
        Err(_) => io::ErrorKind::TimedOut.into(),
    };
    // A health check that only connects and closes is not worth a warning.
    if error.kind() != io::ErrorKind::UnexpectedEof
        && let Some(suppressed) = limit.allow()
    {
        let problem: String = error.to_string();
        tracing::warn!(%remote, suppressed, problem, "refused a connection to the control API");
    }
    None
}

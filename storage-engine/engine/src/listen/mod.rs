//! The engine's listeners: the control API ([`control`]), peers' links ([`data`]), [`nbd`] and [`iscsi`]. The last three run their
//! handshake on tokio, and then hand the connection to a disk's thread.

pub mod control;
pub mod data;
mod export_name;
mod exports;
mod handshakes;
mod history;
pub mod iscsi;
mod log_limit;
pub mod metrics;
pub mod nbd;
mod resume;
mod successor;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use log_limit::RateLimit;

/// Takes a TCP connection out of tokio, for a disk's thread.
fn hand_over_tcp(stream: tokio::net::TcpStream) -> std::io::Result<OwnedFd> {
    stream.into_std().map(OwnedFd::from)
}

/// Like [`hand_over_tcp`], for a Unix socket's connection.
fn hand_over_unix(stream: tokio::net::UnixStream) -> std::io::Result<OwnedFd> {
    stream.into_std().map(OwnedFd::from)
}

/// Whether an `accept` error concerns only that connection, so that the next `accept` needs no pause. Others, such as a
/// lack of descriptors or memory, take time to pass.
fn is_connection_error(error: &std::io::Error) -> bool {
    use std::io::ErrorKind;
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused
    )
}

/// The pause after `accept` has failed for lack of resources.
const ACCEPT_PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

/// Accepts the next connection, and retries after errors. `name` is the listener's name in the log.
async fn next_connection(listener: &tokio::net::TcpListener, name: &str) -> (tokio::net::TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => pause_after(&error, name).await,
        }
    }
}

async fn pause_after(error: &std::io::Error, listener: &str) {
    if !is_connection_error(error) {
        tracing::error!(%error, listener, "cannot accept connections now");
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

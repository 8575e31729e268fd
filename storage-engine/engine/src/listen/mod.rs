//! The engine's listeners: the control API ([`control`]), peers' links ([`data`]), [`nbd`] and [`iscsi`]. The last three run their
//! handshake on tokio, and then hand the connection to a disk's thread.

pub mod control;
pub mod data;
mod export_name;
mod exports;
mod history;
pub mod iscsi;
pub mod metrics;
pub mod nbd;
mod resume;
mod sessions;
mod successor;

use std::os::fd::OwnedFd;

/// Takes a TCP connection out of tokio, for a disk's thread.
fn hand_over_tcp(stream: tokio::net::TcpStream) -> std::io::Result<OwnedFd> {
    stream.into_std().map(OwnedFd::from)
}

/// Like [`hand_over_tcp`], for a Unix socket's connection.
fn hand_over_unix(stream: tokio::net::UnixStream) -> std::io::Result<OwnedFd> {
    stream.into_std().map(OwnedFd::from)
}

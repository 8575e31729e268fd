//! `/healthz` and `/readyz` for the pod's probes, and `/metrics`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use cairn_listener::http;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::Ipv6V6Only;
use tokio::net::{TcpListener, TcpSocket};

use crate::engine::Engines;
use crate::identity::ready;
use crate::metrics::Calls;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves the HTTP endpoints. `/healthz` succeeds while this process runs, because restarting it would not help an
/// engine. `/readyz` succeeds while an engine is ready.
pub(crate) async fn serve(address: SocketAddr, engines: Engines, calls: Calls) -> Result<()> {
    let is_ready = move || {
        let engines = engines.clone();
        async move {
            match ready(&engines).await {
                Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
                Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            }
        }
    };
    let metrics = move || async move { ([(header::CONTENT_TYPE, OPENMETRICS)], calls.text()) };
    let router: Router = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(is_ready));
    let listener = listen(address);
    let listener = listener.with_context(|| format!("cannot listen on {address} (--health)"))?;
    cairn_listener::serve(listener, http::limits("health"), move |(stream, _), slot| {
        http::answer(stream, slot, router.clone())
    })
    .await;
    Ok(())
}

/// The listen backlog: how many connections may wait to be accepted.
const BACKLOG: u32 = 128;

/// Listens on `address`. `[::]` takes IPv4 as well, whatever the machine's default is, and stands for `0.0.0.0` where the kernel has no IPv6.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let is_all = address.is_ipv6() && address.ip().is_unspecified();
    let open = |address: SocketAddr| {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if is_all && address.is_ipv6() {
            setsockopt(&socket, Ipv6V6Only, &false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    match open(address) {
        Err(error) if is_all && error.kind() != io::ErrorKind::AddrInUse => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_addresses_are_those_of_both_protocols() {
        let port = listen("[::]:0".parse().unwrap()).unwrap();
        let address = port.local_addr().unwrap();
        let reached = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, address.port()));
        assert!(reached.is_ok(), "{address}: {reached:?}");
        if address.is_ipv6() {
            let reached = std::net::TcpStream::connect((std::net::Ipv6Addr::LOCALHOST, address.port()));
            // A machine may have the protocol and no address.
            assert!(reached.is_ok() || reached.unwrap_err().kind() == io::ErrorKind::AddrNotAvailable);
        }
    }
}

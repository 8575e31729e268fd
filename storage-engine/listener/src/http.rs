//! HTTP/1 on an accepted connection.
//!
//! A connection is busy only while the server works: from the end of a request's body until the response is ready. So a client that
//! sends or reads slowly counts as idle.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service as _;

use crate::slots::{GRACE, Limits, Slot};

/// The size limit of a request's head, and of its body.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Scrapers, probes and browsers need a few connections each.
const CONNECTIONS_MAX: usize = 128;
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the usual intervals between scrapes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(100);

/// The limits of a listener of metrics, probes or pages.
pub const fn limits(name: &'static str) -> Limits {
    Limits {
        name,
        unproven_max: CONNECTIONS_MAX,
        proven_max: CONNECTIONS_MAX,
        first_request_timeout: FIRST_REQUEST_TIMEOUT,
        idle_timeout: Some(IDLE_TIMEOUT),
        grace: GRACE,
    }
}

/// Answers requests until the connection ends.
pub async fn answer<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(stream: S, slot: Slot, router: Router) {
    let service = service_fn(move |request: Request<Incoming>| respond(request, slot.clone(), router.clone()));
    let connection = http1::Builder::new()
        .max_buf_size(REQUEST_BYTES_MAX)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "an HTTP connection has failed");
    }
}

async fn respond(request: Request<Incoming>, slot: Slot, mut router: Router) -> Result<Response, Infallible> {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(Body::new(body), REQUEST_BYTES_MAX).await else {
        return Ok(StatusCode::PAYLOAD_TOO_LARGE.into_response());
    };
    let _busy = slot.busy();
    // A router is always ready.
    router.call(Request::from_parts(head, Body::from(body))).await
}

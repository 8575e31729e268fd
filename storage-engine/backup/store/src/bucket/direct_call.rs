//! One request whose secrets must reach no other host: it takes no proxy, follows no redirect, and trusts only the caller's CA.
//!
//! Each request has its own connection. Such requests are rare, and a pooled connection could go stale.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, StatusCode};
use hyper_util::client::legacy;
use rustls::RootCertStore;
use rustls::pki_types::InvalidDnsNameError;

use super::reply::Reply;
use super::transfer::{Pulse, causes};
use super::transport::Transport;

/// Why an HTTP request got no response.
#[derive(Debug)]
pub enum HttpError {
    /// A retry may succeed.
    Transient(String),
    /// A retry will fail in the same way.
    Lasting(String),
}

/// The trusted CA and the limits of one direct HTTP request.
#[derive(Debug)]
pub struct DirectCall<'a> {
    /// A PEM file with the CAs of the server's certificate. Without it, no server is trusted over TLS.
    pub ca: Option<&'a Path>,
    /// The time limit for connecting, sending the request and reading the response together.
    pub timeout: Duration,
    /// The largest response body that is accepted.
    pub answer_bytes_max: usize,
}

impl DirectCall<'_> {
    /// Sends the request, and returns the response's status and body.
    pub async fn send(&self, request: Request<Bytes>) -> Result<(StatusCode, Bytes), HttpError> {
        let roots: RootCertStore = self.ca.map_or_else(|| Ok(RootCertStore::empty()), read_roots)?;
        let transport =
            Transport::direct(roots, self.answer_bytes_max).map_err(|error| HttpError::Lasting(error.to_string()))?;
        let reply: Reply = tokio::time::timeout(self.timeout, transport.exchange(request, &Pulse::new()))
            .await
            .map_err(|_| HttpError::Transient(format!("no answer within {} ms", self.timeout.as_millis())))?
            .map_err(|error| classify(&*error))?;
        let status: StatusCode = StatusCode::from_u16(reply.status).map_err(|error| classify(&error))?;
        Ok((status, reply.body))
    }
}

fn read_roots(path: &Path) -> Result<RootCertStore, HttpError> {
    let mut roots = RootCertStore::empty();
    for certificate in cairn_tls::pem::certificates(path).map_err(|error| HttpError::Lasting(error.to_string()))? {
        roots
            .add(certificate)
            .map_err(|error| HttpError::Lasting(format!("{}: {error}", path.display())))?;
    }
    Ok(roots)
}

/// Sorts errors into transient and lasting ones. A certificate or host name that TLS rejects will be rejected again.
fn classify(error: &(dyn Error + 'static)) -> HttpError {
    let cause: &(dyn Error + 'static) = causes(error).last().unwrap_or(error);
    match handshake_refusal(error) {
        Some(refusal) => HttpError::Lasting(explain(refusal)),
        None if cause.is::<InvalidDnsNameError>() => HttpError::Lasting(cause.to_string()),
        None => HttpError::Transient(cause.to_string()),
    }
}

fn handshake_refusal<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let failure: &legacy::Error = error.downcast_ref()?;
    let mut cause: &(dyn Error + 'static) = failure.source().filter(|_| failure.is_connect())?;
    // The `source` of an I/O error skips the error that it wraps.
    while let Some(inner) = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        cause = inner;
    }
    cause.downcast_ref()
}

/// Describes a TLS failure. Plain `openssl req -x509` makes CA certificates, which many clients accept from a server
/// and rustls does not.
fn explain(refusal: &rustls::Error) -> String {
    let text = format!("TLS: {refusal}");
    if text.contains("CaUsedAsEndEntity") {
        text + ": its certificate is a CA certificate; let that CA sign one for the server"
    } else {
        text
    }
}

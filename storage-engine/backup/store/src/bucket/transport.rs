//! Sends single HTTP requests over pooled connections.

use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::store::OBJECT_BYTES_MAX;
use cairn_backup_core::{Error, Result};
use hyper::header::{CONTENT_LENGTH, PROXY_AUTHORIZATION};
use hyper::{Method, Request};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client as Pool;
use hyper_util::rt::TokioExecutor;
use rustls::client::WantsClientCert;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use super::proxy::Routes;
use super::reply::Reply;
use super::transfer::{AnyError, Pulse, Upload};

/// The time limit of a request that keeps making progress, plus one second for each [`BYTES_PER_S_MIN`] that it sends.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(120);
const BYTES_PER_S_MIN: u64 = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Transport {
    pool: Pool<HttpsConnector<Routes>, Upload>,
    tls: ClientConfig,
    routes: Routes,
    answer_bytes_max: usize,
}

impl Transport {
    /// Loads the system's CA certificates only if `needs_tls`, so plain HTTP works on a machine without any.
    pub(super) fn new(routes: Routes, needs_tls: bool) -> Result<Self> {
        let tls: Tls<WantsClientCert> = match needs_tls {
            true => with_system_roots(tls_builder()?)
                .map_err(|error| Error::Failed(format!("{error}: install ca-certificates, or set SSL_CERT_FILE")))?,
            false => tls_builder()?.with_root_certificates(RootCertStore::empty()),
        };
        Ok(Self::over(routes, tls.with_no_client_auth(), OBJECT_BYTES_MAX))
    }

    /// Uses no proxy, and trusts only `roots`.
    pub(super) fn direct(roots: RootCertStore, answer_bytes_max: usize) -> Result<Self> {
        let tls: ClientConfig = tls_builder()?.with_root_certificates(roots).with_no_client_auth();
        Ok(Self::over(Routes::direct(), tls, answer_bytes_max))
    }

    fn over(routes: Routes, tls: ClientConfig, answer_bytes_max: usize) -> Self {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(routes.clone());
        Self {
            pool: Pool::builder(TokioExecutor::new()).build(connector),
            tls,
            routes,
            answer_bytes_max,
        }
    }

    pub(super) fn for_identities(&self) -> Self {
        Self::over(self.routes.for_identities(), self.tls.clone(), self.answer_bytes_max)
    }

    pub(super) async fn exchange(
        &self,
        mut request: Request<Bytes>,
        pulse: &Pulse,
    ) -> std::result::Result<Reply, AnyError> {
        let bytes: u64 = request.body().len() as u64;
        if [Method::PUT, Method::POST].contains(request.method()) {
            request.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        }
        // Only for plain HTTP: inside a TLS tunnel, the proxy's password would reach the store.
        if request.uri().scheme_str() == Some("http")
            && let Some(proxy) = self.routes.proxy(request.uri())
            && let Some(login) = proxy.basic_auth()
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login.clone());
        }
        let exchange = async {
            let request: Request<Upload> = request.map(|body| Upload(body, pulse.clone()));
            let (head, body) = self.pool.request(request).await?.into_parts();
            Ok(Reply {
                status: head.status.as_u16(),
                headers: head.headers,
                body: pulse.download(body, self.answer_bytes_max).await?,
            })
        };
        tokio::time::timeout(
            REQUEST_TIME_MAX + Duration::from_secs(bytes / BYTES_PER_S_MIN),
            exchange,
        )
        .await?
    }
}

type Tls<State> = ConfigBuilder<ClientConfig, State>;

fn tls_builder() -> Result<Tls<WantsVerifier>> {
    ClientConfig::builder_with_provider(cairn_tls::algorithms().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Failed(error.to_string()))
}

#[cfg(not(target_os = "macos"))]
fn with_system_roots(tls: Tls<WantsVerifier>) -> std::io::Result<Tls<WantsClientCert>> {
    hyper_rustls::ConfigBuilderExt::with_native_roots(tls)
}

/// Reads the CA certificates from a file, because a program that uses the keychain can only be linked with Apple's SDK.
#[cfg(target_os = "macos")]
fn with_system_roots(tls: Tls<WantsVerifier>) -> std::io::Result<Tls<WantsClientCert>> {
    let text: Vec<u8> = std::fs::read(std::env::var_os("SSL_CERT_FILE").unwrap_or_else(|| "/etc/ssl/cert.pem".into()))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls::pki_types::pem::PemObject::pem_slice_iter(&text).flatten());
    Ok(tls.with_root_certificates(roots))
}

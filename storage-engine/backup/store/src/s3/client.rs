//! Signed S3 requests, retried while the store is unavailable.
//!
//! Patience counts from when the first failed try last moved. A try that is silent for a third of it is repeated, and later ones get the rest.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cairn_backup_core::{Error, Result};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::client::WantsClientCert;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use rusty_s3::Method;
use tokio::time::Instant;
use url::Url;

use super::checksum;
use super::reply::Reply;
use super::settings::{Bucket, Credentials};
use super::transfer::{AnyError, Pulse, Upload};
use crate::task::random;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// A request that keeps moving may take so long, and a second for each [`BYTES_PER_S_MIN`] that it sends.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(120);
const BYTES_PER_S_MIN: u64 = 64 << 10;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(4);
const SIGNATURE_VALID_S: u64 = 900;
/// For how long a try may be silent: any at least, and the first at most.
const SILENCE_MIN: Duration = Duration::from_secs(1);
const FIRST_SILENCE_MAX: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 3;
/// A body up to so long is sent at once, so that the store's refusal of it arrives.
const SHORT_BYTES_MAX: usize = 4096;

pub(super) struct Call {
    method: Method,
    /// In the repository; `None` for the bucket itself.
    key: Option<String>,
    pub(super) query: BTreeMap<&'static str, String>,
    pub(super) headers: BTreeMap<&'static str, String>,
    pub(super) body: Bytes,
    /// Its checksums are wrong on purpose, so it is not sent again.
    pub(super) expects_mismatch: bool,
}

impl Call {
    pub(super) fn new(method: Method, key: Option<&str>) -> Self {
        Self {
            method,
            key: key.map(str::to_owned),
            query: BTreeMap::new(),
            headers: BTreeMap::new(),
            body: Bytes::new(),
            expects_mismatch: false,
        }
    }

    /// With checksums, which the store should compare before it takes the body.
    pub(super) fn put(key: &str, body: Bytes) -> Self {
        Self {
            headers: checksum::headers(&body).into(),
            body,
            ..Self::new(Method::Put, Some(key))
        }
    }

    pub(super) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.query.insert(name, value.to_owned());
        self
    }
}

pub(super) struct Client {
    pool: Pool<HttpsConnector<HttpConnector>, Upload>,
    pub(super) bucket: Bucket,
    credentials: Credentials,
    patience: Duration,
}

impl Client {
    pub(super) fn new(bucket: Bucket, credentials: Credentials, patience: Duration) -> Result<Self> {
        let tls = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions();
        let tls = tls.map_err(|error| Error::Failed(error.to_string()))?;
        let tls = match bucket.url.starts_with("https:") {
            true => with_system_roots(tls)
                .map_err(|error| Error::Failed(format!("{error}: install ca-certificates, or set SSL_CERT_FILE")))?,
            false => tls.with_root_certificates(rustls::RootCertStore::empty()),
        };
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIME_MAX));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.with_no_client_auth())
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        Ok(Self {
            pool: Pool::builder(TokioExecutor::new()).build(connector),
            bucket,
            credentials,
            patience,
        })
    }

    /// The store's last word, which may be a refusal.
    pub(super) async fn ask(&self, call: &Call) -> Result<Reply> {
        let (mut pause, mut failing): (Duration, Option<Instant>) = (PAUSE_MIN, None);
        let mut silence: Duration = (self.patience / 3).clamp(SILENCE_MIN, FIRST_SILENCE_MAX);
        let mut may_exist: bool = false;
        loop {
            let pulse = Pulse::new();
            let reason: String = match pulse.watch(silence, self.attempt(call, may_exist, &pulse)).await {
                Ok(reply) if reply.may_pass() || reply.is_mismatch() && !call.expects_mismatch => reply.words(),
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    // A store that refuses a long body before it has read it may be seen to break the connection instead.
                    may_exist = call.headers.contains_key("if-none-match") && call.body.len() > SHORT_BYTES_MAX;
                    std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source())
                        .last()
                        .map(ToString::to_string)
                        .unwrap_or_default()
                }
            };
            let left: Duration = self
                .patience
                .saturating_sub(failing.get_or_insert(pulse.last()).elapsed());
            if left.is_zero() || reason.contains("certificate") {
                let remedy: &str = match reason.contains("certificate") {
                    true => "name its authority by SSL_CERT_FILE, or by the chart's value backups.authorities",
                    false => "see that it runs and can be reached, and ask again",
                };
                return Err(Error::Unavailable(format!(
                    "the store at {} does not serve: {reason}; {remedy}",
                    self.bucket
                )));
            }
            // Requests that were refused together do not come back together.
            let [lot]: [u8; 1] = random()?;
            let rest: Duration = (pause / 2 + pause * u32::from(lot) / 512).min(left);
            tokio::time::sleep(rest).await;
            (pause, silence) = ((pause * 2).min(PAUSE_MAX), (left - rest).max(SILENCE_MIN));
        }
    }

    /// One try. If an earlier one may have met the object that it creates, it asks for that first.
    async fn attempt(&self, call: &Call, may_exist: bool, pulse: &Pulse) -> std::result::Result<Reply, AnyError> {
        if may_exist {
            let there: Reply = self
                .follow(&Call::new(Method::Head, call.key.as_deref()), pulse)
                .await?;
            if there.status == 200 {
                return Ok(Reply { status: 412, ..there });
            }
        }
        self.follow(call, pulse).await
    }

    /// Follows redirects that keep the method, but never away from TLS.
    async fn follow(&self, call: &Call, pulse: &Pulse) -> std::result::Result<Reply, AnyError> {
        let Bucket { url, prefix, .. } = &self.bucket;
        let mut url = Url::parse(&call.key.as_ref().map_or_else(
            || url.trim_end_matches('/').to_owned(),
            |key| format!("{url}{prefix}{key}"),
        ))?;
        for _ in 0..REDIRECTS_MAX {
            let reply: Reply = self.once(call, url.clone(), pulse).await?;
            let next: Option<Url> = reply
                .header("location")
                .filter(|_| matches!(reply.status, 307 | 308))
                .and_then(|place| url.join(place).ok())
                .filter(|next| [url.scheme(), "https"].contains(&next.scheme()));
            let Some(next) = next else { return Ok(reply) };
            url = next;
            url.set_query(None);
        }
        self.once(call, url, pulse).await
    }

    async fn once(&self, call: &Call, url: Url, pulse: &Pulse) -> std::result::Result<Reply, AnyError> {
        let (Bucket { region, .. }, Credentials { key_id, secret, token }) = (&self.bucket, &self.credentials);
        let [query, headers] =
            [&call.query, &call.headers].map(|pairs| pairs.iter().map(|(name, value)| (*name, value.as_str())));
        let now = SystemTime::now().try_into()?;
        let url: Url = rusty_s3::signing::sign(
            &now,
            call.method,
            url,
            key_id,
            secret,
            token.as_deref(),
            region,
            SIGNATURE_VALID_S,
            query,
            headers.clone(),
        );
        let mut request = headers.fold(
            hyper::Request::builder().method(call.method.to_str()).uri(url.as_str()),
            |request, (name, value)| request.header(name, value),
        );
        if call.method == Method::Put {
            request = request.header("content-length", call.body.len());
        }
        let exchange = async {
            let (head, body) = self
                .pool
                .request(request.body(Upload(call.body.clone(), pulse.clone()))?)
                .await?
                .into_parts();
            let body: Bytes = pulse.download(body).await?;
            Ok(Reply {
                status: head.status.as_u16(),
                headers: head.headers,
                body,
            })
        };
        tokio::time::timeout(
            REQUEST_TIME_MAX + Duration::from_secs(call.body.len() as u64 / BYTES_PER_S_MIN),
            exchange,
        )
        .await?
    }
}

type Tls<State> = ConfigBuilder<ClientConfig, State>;

#[cfg(not(target_os = "macos"))]
fn with_system_roots(tls: Tls<WantsVerifier>) -> std::io::Result<Tls<WantsClientCert>> {
    hyper_rustls::ConfigBuilderExt::with_native_roots(tls)
}

/// From the system's file: a program that asks the keychain can only be linked with Apple's SDK.
#[cfg(target_os = "macos")]
fn with_system_roots(tls: Tls<WantsVerifier>) -> std::io::Result<Tls<WantsClientCert>> {
    let text: Vec<u8> = std::fs::read(std::env::var_os("SSL_CERT_FILE").unwrap_or_else(|| "/etc/ssl/cert.pem".into()))?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls::pki_types::pem::PemObject::pem_slice_iter(&text).flatten());
    Ok(tls.with_root_certificates(roots))
}

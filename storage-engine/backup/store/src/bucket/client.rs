//! The HTTP client of a bucket: signs requests, and retries them with exponential backoff and jitter while the store is
//! unavailable.
//!
//! The retry budget (`timeout`) counts from the last progress of the first failed attempt. The first attempt times out
//! after a third of the budget without progress, within 1 to 30 seconds. Later attempts get the rest of the budget.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::{Error, Result};
use hyper::{Method, Request};
use tokio::time::Instant;
use url::{Url, form_urlencoded};

use super::credentials::{Credentials, Secret};
use super::proxy::{Routes, is_loopback};
use super::reply::Reply;
use super::settings::Bucket;
use super::signing::{Current, Signer};
use super::transfer::{AnyError, Pulse, root_cause};
use super::transport::Transport;
use crate::task::random;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The bounds of an attempt's idle timeout: the minimum for any attempt, and the maximum for the first.
const SILENCE_MIN: Duration = Duration::from_secs(1);
const FIRST_SILENCE_MAX: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 3;
/// A body up to this size is sent in one piece, so the store's rejection arrives instead of a connection reset.
const SHORT_BYTES_MAX: usize = 4096;

pub(super) struct Call {
    method: Method,
    /// The object's key in the repository; `None` addresses the bucket itself.
    key: Option<String>,
    pub(super) query: BTreeMap<&'static str, String>,
    pub(super) headers: BTreeMap<&'static str, String>,
    pub(super) body: Bytes,
    /// Whether the checksums are wrong on purpose, so that a mismatch is not retried.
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

    pub(super) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.query.insert(name, value.to_owned());
        self
    }
}

pub(super) struct Client {
    transport: Transport,
    pub(super) bucket: Bucket,
    signer: Signer,
    timeout: Duration,
}

impl Client {
    pub(super) fn new(bucket: Bucket, credentials: Credentials, routes: Routes, timeout: Duration) -> Result<Self> {
        let sends_token: bool = !bucket.provider.is_s3() && !matches!(credentials.0, Secret::AccountKey { .. });
        if sends_token && !bucket.url.starts_with("https:") && !bucket.url.parse().is_ok_and(|uri| is_loopback(&uri)) {
            return Err(Error::Invalid(format!(
                "{bucket} would get the target's token without encryption: begin its URL with https://"
            )));
        }
        let transport = Transport::new(routes, bucket.url.starts_with("https:") || credentials.is_identity())?;
        Ok(Self {
            signer: Signer::new(&bucket, credentials, &transport)?,
            transport,
            bucket,
            timeout,
        })
    }

    /// Sends a request, retrying transient failures, and returns the final response, which may be an error status.
    pub(super) async fn ask(&self, call: &Call) -> Result<Reply> {
        let (mut pause, mut failing): (Duration, Option<Instant>) = (PAUSE_MIN, None);
        let mut silence: Duration = (self.timeout / 3).clamp(SILENCE_MIN, FIRST_SILENCE_MAX);
        let mut may_exist: bool = false;
        loop {
            let pulse = Pulse::new();
            let tried: std::result::Result<Reply, AnyError> = match self.signer.current(&self.bucket, silence).await {
                Ok(current) => {
                    pulse.beat();
                    pulse
                        .watch(silence, self.attempt(call, may_exist, &current, &pulse))
                        .await
                }
                Err(Error::Unavailable(reason)) => Err(reason.into()),
                Err(refusal) => return Err(refusal),
            };
            let reason: String = match tried {
                Ok(reply) if reply.is_transient() || reply.is_mismatch() && !call.expects_mismatch => reply.words(),
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    // A store that refuses a long body before it has read it may be seen to break the connection instead.
                    may_exist = call.headers.contains_key(self.bucket.provider.condition().0)
                        && call.body.len() > SHORT_BYTES_MAX;
                    root_cause(&*error)
                }
            };
            let left: Duration = self
                .timeout
                .saturating_sub(failing.get_or_insert(pulse.last()).elapsed());
            if left.is_zero() || reason.contains("certificate") {
                let remedy: &str = match reason.contains("certificate") {
                    true => "name its CA with SSL_CERT_FILE, or by the chart's value backups.authorities",
                    false => "see that it runs and can be reached, and ask again",
                };
                return Err(Error::Unavailable(format!(
                    "the store at {} does not serve: {reason}; {remedy}",
                    self.bucket
                )));
            }
            // Jitter, so that requests that failed together do not retry together.
            let [lot]: [u8; 1] = random()?;
            let rest: Duration = (pause / 2 + pause * u32::from(lot) / 512).min(left);
            tokio::time::sleep(rest).await;
            (pause, silence) = ((pause * 2).min(PAUSE_MAX), (left - rest).max(SILENCE_MIN));
        }
    }

    /// One attempt at a request. If an earlier one may have failed because the object exists, a HEAD checks that first.
    async fn attempt(
        &self,
        call: &Call,
        may_exist: bool,
        current: &Current,
        pulse: &Pulse,
    ) -> std::result::Result<Reply, AnyError> {
        if may_exist {
            let there: Reply = self
                .follow(&Call::new(Method::HEAD, call.key.as_deref()), current, pulse)
                .await?;
            if there.status == 200 {
                return Ok(Reply { status: 412, ..there });
            }
        }
        self.follow(call, current, pulse).await
    }

    /// Follows redirects that keep the method, but never away from TLS. Google's and Azure's tokens open the bucket to whoever sees them,
    /// so they go to no other host.
    async fn follow(&self, call: &Call, current: &Current, pulse: &Pulse) -> std::result::Result<Reply, AnyError> {
        let Bucket { url, prefix, .. } = &self.bucket;
        let mut url = Url::parse(&call.key.as_ref().map_or_else(
            || url.trim_end_matches('/').to_owned(),
            |key| format!("{url}{prefix}{key}"),
        ))?;
        for _ in 0..REDIRECTS_MAX {
            let reply: Reply = self.once(call, url.clone(), current, pulse).await?;
            let next: Option<Url> = reply
                .header("location")
                .filter(|_| matches!(reply.status, 307 | 308))
                .and_then(|place| url.join(place).ok())
                .filter(|next| [url.scheme(), "https"].contains(&next.scheme()))
                .filter(|next| self.bucket.provider.is_s3() || next.origin() == url.origin());
            let Some(next) = next else { return Ok(reply) };
            url = next;
        }
        self.once(call, url, current, pulse).await
    }

    async fn once(
        &self,
        call: &Call,
        mut url: Url,
        current: &Current,
        pulse: &Pulse,
    ) -> std::result::Result<Reply, AnyError> {
        let query: String = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&call.query)
            .finish();
        // Stores disagree on whether a plus is a space.
        url.set_query((!query.is_empty()).then(|| query.replace('+', "%20")).as_deref());
        let mut request = Request::builder().method(&call.method).uri(url.as_str());
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        let request: Request<Bytes> = current.sign(&self.bucket, request.body(call.body.clone())?)?;
        self.transport.exchange(request, pulse).await
    }
}

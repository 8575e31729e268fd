//! The control API's middleware: authorises each call, applies the caller's quota, and records mutating calls in the audit log.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};
use tracing::{Instrument as _, Span};

use super::Caller;
use super::calls::{Nature, RESTORE, STREAMS, nature};
use super::quota::{self, Quotas};
use crate::audit::{AuditLog, Entry, HeldBack};
use crate::peers::hops;
use crate::peers::route;

/// The gRPC prefix of each message: a compression flag and the length.
const FRAME_BYTES: usize = 5;

#[derive(Clone, Debug)]
pub(crate) struct Gate<S> {
    service: S,
    log: Option<Arc<AuditLog>>,
    request_bytes_max: usize,
    quotas: Arc<Quotas>,
}

impl<S> Gate<S> {
    /// Wraps `service`. Without a `log`, calls are not audited.
    pub(crate) fn new(service: S, log: Option<Arc<AuditLog>>, request_bytes_max: usize) -> Self {
        Self {
            service,
            log,
            request_bytes_max,
            quotas: Arc::default(),
        }
    }
}

impl<S: NamedService> NamedService for Gate<S> {
    const NAME: &'static str = S::NAME;
}

type Answer = Result<http::Response<Body>, Infallible>;

impl<S> Service<http::Request<Body>> for Gate<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Answer> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let call = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let caller = Caller::of(request.extensions());
        if !caller.may_be_engine() {
            route::strip_engine_headers(request.headers_mut());
        }
        let is_of_engine = request.headers().contains_key(hops::HOPS);
        let is_written = matches!(nature(&call), Nature::Changes(_)) && !is_of_engine;
        let entry = self
            .log
            .clone()
            .filter(|_| is_written)
            .map(|log| Entry::new(log, call.clone(), caller.describe(request.headers())));
        if let Err(refusal) = caller.check(&call) {
            if let Some(mut entry) = entry {
                entry.end(Some(&refusal));
            }
            return Box::pin(std::future::ready(Ok(refusal.into_http())));
        }
        let identity = caller.identity.clone();
        request.extensions_mut().insert(caller);
        // Only the instance that `poll_ready` was called on is ready, so that one takes this call and its clone the
        // next.
        let next = self.service.clone();
        let mut service = std::mem::replace(&mut self.service, next);
        let limit = self.request_bytes_max + FRAME_BYTES;
        let span = cairn_telemetry::answering(&call, request.headers());
        let told = span.clone();
        let quotas = Arc::clone(&self.quotas);
        let work = async move {
            let permit = quotas.enter(identity.as_ref().filter(|_| call != RESTORE)).await;
            let Some(mut entry) = entry else {
                let answer = service.call(request).await?;
                note(&told, &answer);
                return Ok(quota::counted(answer, permit));
            };
            if !STREAMS.contains(&&*call) {
                let (parts, body) = request.into_parts();
                let body: Bytes = match Limited::new(body, limit).collect().await {
                    Ok(body) => body.to_bytes(),
                    Err(error) => {
                        let status = Status::out_of_range(format!("the request cannot be taken: {error}"));
                        entry.end(Some(&status));
                        return Ok(status.into_http());
                    }
                };
                entry.asked(body.get(FRAME_BYTES..).unwrap_or_default());
                request = http::Request::from_parts(parts, Body::new(Full::new(body)));
            }
            let answer = service.call(request).await?;
            match answer.extensions().get::<HeldBack>() {
                Some(held) => entry.hold_back(held),
                None => entry.end(Status::from_header_map(answer.headers()).as_ref()),
            }
            note(&told, &answer);
            Ok(quota::counted(answer, permit))
        };
        Box::pin(work.instrument(span))
    }
}

/// Records the call's status code in its trace.
fn note(span: &Span, answer: &http::Response<Body>) {
    let status = Status::from_header_map(answer.headers());
    cairn_telemetry::answered(span, status.map_or(Code::Ok, |status| status.code()));
}

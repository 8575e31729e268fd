//! Calls of the sidecars and the kubelet, counted and timed by name and outcome, for `/metrics`.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};
use tracing::Instrument as _;

/// The latency histogram's buckets, in seconds. The sidecars' timeouts are 10 s or more.
const BUCKETS: [f64; 12] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    method: String,
    code: String,
}

/// Latency histograms of all CSI calls since the start, by method and status code.
#[derive(Clone, Debug)]
pub(crate) struct Calls {
    took: Family<Labels, Histogram, fn() -> Histogram>,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            took: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
        }
    }
}

impl Calls {
    /// Wraps a gRPC service so that its calls are counted and timed.
    pub(crate) fn of<S>(&self, service: S) -> Counted<S> {
        Counted {
            service,
            calls: self.clone(),
        }
    }

    fn note(&self, method: &str, begun: Instant, code: Code) {
        let labels = Labels {
            method: method.to_owned(),
            code: format!("{code:?}"),
        };
        let took = begun.elapsed();
        self.took.get_or_create(&labels).observe(took.as_secs_f64());
        tracing::debug!(method, ?code, ?took, "answered");
    }

    /// Renders the histograms in the OpenMetrics text format.
    pub(crate) fn text(&self) -> String {
        let mut registry = Registry::with_prefix("cairn_csi");
        let help = "Latency of CSI calls, by method and gRPC status";
        registry.register_with_unit("call_duration", help, Unit::Seconds, self.took.clone());
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &registry);
        text
    }
}

/// A gRPC service whose calls are recorded in [`Calls`].
#[derive(Clone, Debug)]
pub(crate) struct Counted<S> {
    service: S,
    calls: Calls,
}

impl<S: NamedService> NamedService for Counted<S> {
    const NAME: &'static str = S::NAME;
}

/// Records a call when it is dropped, so that calls that the client cancels are counted too.
struct Pending {
    calls: Calls,
    method: String,
    begun: Instant,
    code: Code,
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.calls.note(&self.method, self.begun, self.code);
    }
}

impl<S> Service<http::Request<Body>> for Counted<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let mut pending = Pending {
            calls: self.calls.clone(),
            method: request.uri().path().rsplit('/').next().unwrap_or_default().to_owned(),
            begun: Instant::now(),
            code: Code::Cancelled,
        };
        let span = cairn_telemetry::answering(&pending.method, request.headers());
        let answer = span.in_scope(|| self.service.call(request));
        let told = span.clone();
        let work = async move {
            // Captures the whole guard, not one field, so that the call is recorded when this future ends or is
            // dropped.
            let pending = &mut pending;
            let answer = answer.await?;
            // gRPC sends an error's status in the headers. A response without one there has succeeded.
            pending.code = Status::from_header_map(answer.headers()).map_or(Code::Ok, |status| status.code());
            cairn_telemetry::answered(&told, pending.code);
            Ok(answer)
        };
        Box::pin(work.instrument(span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone)]
    struct Refusing;

    impl Service<http::Request<Body>> for Refusing {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = std::future::Ready<Result<http::Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: http::Request<Body>) -> Self::Future {
            std::future::ready(Ok(Status::not_found("gone").into_http()))
        }
    }

    #[tokio::test]
    async fn a_refusal_is_counted_by_name_and_code_and_so_is_who_left() {
        let calls = Calls::default();
        let mut service = calls.of(Refusing);
        let ask = |method: &str| {
            let request = http::Request::post(format!("/csi.v1.Controller/{method}"));
            request.body(Body::empty()).unwrap()
        };
        service.call(ask("DeleteVolume")).await.unwrap();
        drop(service.call(ask("CreateVolume")));
        let text = calls.text();
        for line in [
            r#"cairn_csi_call_duration_seconds_count{method="DeleteVolume",code="NotFound"} 1"#,
            r#"cairn_csi_call_duration_seconds_count{method="CreateVolume",code="Cancelled"} 1"#,
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}

//! Spans for gRPC calls, their export, and the propagation of trace context.

use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use tokio::runtime::{Builder, Runtime};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::{Ascii, MetadataKey, MetadataMap};
use tonic::{Code, Request, Status};
use tracing::{Span, Subscriber};
use tracing_opentelemetry::{OpenTelemetryLayer, OpenTelemetrySpanExt as _};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::registry::LookupSpan;

/// The environment variables that name the collector, from OpenTelemetry's specification.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
/// The `tracing` target of the spans that are exported.
const TARGET: &str = "cairn_telemetry";

/// Whether a collector is configured.
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The exporter of spans to the collector. It flushes pending spans when it is dropped.
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    /// The exporter's own runtime, because the program's may not exist yet.
    _runtime: Option<Runtime>,
}

impl Traces {
    /// Starts tracing this process's calls; `None` if no collector is configured.
    pub fn begin(service: &'static str) -> Result<Option<Self>, String> {
        let is_named = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        if !ENDPOINTS.into_iter().any(is_named) {
            return Ok(None);
        }
        let failed = |error: &dyn std::fmt::Display| format!("traces cannot be sent: {error}");
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("traces").enable_all().build();
        let runtime = runtime.map_err(|error| failed(&error))?;
        let exporter = {
            let _entered = runtime.enter();
            SpanExporter::builder().with_tonic().build()
        };
        let exporter = exporter.map_err(|error| failed(&error))?;
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(Resource::builder().with_service_name(service).build())
            .build();
        Ok(Some(Self::with(provider, Some(runtime))))
    }

    fn with(provider: SdkTracerProvider, runtime: Option<Runtime>) -> Self {
        IS_ENABLED.store(true, Ordering::Relaxed);
        Self {
            provider,
            _runtime: runtime,
        }
    }

    /// The layer that a `tracing` subscriber needs to export spans.
    pub fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'span> LookupSpan<'span>,
    {
        let layer: OpenTelemetryLayer<S, SdkTracer> =
            tracing_opentelemetry::layer().with_tracer(self.provider.tracer("cairn"));
        layer.with_filter(Targets::new().with_target(TARGET, LevelFilter::INFO))
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // If the collector is unreachable, the last spans are lost.
        let _ = self.provider.shutdown();
    }
}

/// Extracts trace context from HTTP headers.
struct Read<'a>(&'a HeaderMap);

impl Extractor for Read<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

/// Injects trace context into gRPC metadata.
struct Write<'a>(&'a mut MetadataMap);

impl Injector for Write<'_> {
    fn set(&mut self, key: &str, value: String) {
        if let (Ok(key), Ok(value)) = (key.parse::<MetadataKey<Ascii>>(), value.parse()) {
            self.0.insert(key, value);
        }
    }
}

/// The span of an incoming call, as a child of the caller's span if the headers name one. It is disabled if tracing is
/// off.
pub fn answering(method: &str, headers: &HeaderMap<HeaderValue>) -> Span {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return Span::none();
    }
    let span = tracing::info_span!(
        target: TARGET,
        "call",
        "otel.name" = method,
        "otel.kind" = "server",
        "otel.status_code" = tracing::field::Empty,
        "rpc.response.status_code" = tracing::field::Empty,
    );
    // This fails only if no subscriber records the span.
    let _ = span.set_parent(TraceContextPropagator::new().extract(&Read(headers)));
    span
}

/// Records a call's gRPC status in its span.
pub fn answered(span: &Span, code: Code) {
    if code != Code::Ok {
        span.record("otel.status_code", "ERROR");
    }
    span.record("rpc.response.status_code", format!("{code:?}"));
}

/// A client interceptor that adds the current trace context to an outgoing call. It never fails.
pub fn asking(mut request: Request<()>) -> Result<Request<()>, Status> {
    if IS_ENABLED.load(Ordering::Relaxed) {
        let context = Span::current().context();
        TraceContextPropagator::new().inject_context(&context, &mut Write(request.metadata_mut()));
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use opentelemetry_sdk::trace::InMemorySpanExporter;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_call_is_a_part_of_the_one_that_made_it() {
        let nobody = answering("Nothing", &HeaderMap::new());
        assert!(nobody.is_none(), "nobody wants traces yet");
        let exporter = InMemorySpanExporter::default();
        let provider = SdkTracerProvider::builder()
            .with_simple_exporter(exporter.clone())
            .build();
        let traces = Traces::with(provider, None);
        let subscriber = tracing_subscriber::registry().with(traces.layer());
        let first = HeaderValue::from_static("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
        tracing::subscriber::with_default(subscriber, || {
            let headers = HeaderMap::from_iter([(HeaderName::from_static("traceparent"), first)]);
            let outer = answering("CreateVolume", &headers);
            let asked = outer.in_scope(|| asking(Request::new(())).unwrap());
            let inner = answering("GetPools", &asked.metadata().clone().into_headers());
            answered(&inner, Code::NotFound);
        });
        let spans = exporter.get_finished_spans().unwrap();
        let names: Vec<&str> = spans.iter().map(|span| &*span.name).collect();
        assert_eq!(names, ["GetPools", "CreateVolume"]);
        let trace = "0af7651916cd43dd8448eb211c80319c";
        assert!(
            spans
                .iter()
                .all(|span| span.span_context.trace_id().to_string() == trace)
        );
        assert_eq!(spans[0].parent_span_id, spans[1].span_context.span_id());
        assert_eq!(spans[1].parent_span_id.to_string(), "b7ad6b7169203331");
    }
}

//! The logs, metrics and traces of Cairn's programs.
//!
//! Distributed tracing with OpenTelemetry. A call from one Cairn process to another joins the trace of the call that the first is serving.
//! The context travels in the `traceparent` header of W3C Trace Context, which other programs send too.
//!
//! Without a collector (`OTEL_EXPORTER_OTLP_ENDPOINT`, such as `http://collector:4317`, or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`), no spans
//! are created or sent.
#![forbid(unsafe_code)]

mod anonymous;
mod log;
mod queue;
mod traces;

pub use anonymous::without_names;
pub use log::{LineFormat, Logging, filter_from_env};
pub use queue::{LogQueue, flush_log, to_stderr};
pub use traces::{Traces, answered, answering, asking};

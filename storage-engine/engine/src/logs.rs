//! The log: one line an event, to stderr.

use cairn_telemetry::Traces;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::{LogConfig, LogFormat};

/// Starts logging, and the export of traces if that is configured. Traces are exported until the result is dropped. A
/// second call changes nothing.
#[must_use = "traces end with it"]
pub fn start(config: &LogConfig) -> Option<Traces> {
    // The configuration has been checked; should the filter be refused all the same, everything at `info` is better
    // than silence.
    let targets: Targets = config
        .level
        .parse()
        .unwrap_or_else(|_| Targets::new().with_default(tracing_subscriber::filter::LevelFilter::INFO));
    let layer = tracing_subscriber::fmt::layer().with_writer(cairn_telemetry::log_writer);
    let layer = match config.format {
        LogFormat::Human => layer.with_target(false).with_ansi(false).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    let traces = Traces::begin("cairn-engine");
    let sent = traces.as_ref().ok().and_then(Option::as_ref).map(Traces::layer);
    // An error means that a subscriber is already installed, as in tests.
    let _ = tracing_subscriber::registry()
        .with(sent)
        .with(layer.with_filter(targets))
        .try_init();
    traces.unwrap_or_else(|reason| {
        tracing::error!("{reason}");
        None
    })
}

//! The log: one line an event, to stderr.

use cairn_telemetry::{LineFormat, Logging, Traces};
use tracing_subscriber::filter::Targets;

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
    let format: LineFormat = match config.format {
        LogFormat::Human => LineFormat::Text,
        LogFormat::Json => LineFormat::Json,
    };
    let service: Option<&'static str> = Some("cairn-engine");
    Logging {
        service,
        ..Logging::new(format)
    }
    .start(targets)
}

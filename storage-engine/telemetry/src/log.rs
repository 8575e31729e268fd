//! Where every program's log goes: to standard error, one line for each event, whatever text the event quotes.

use std::io::{self, Write};

use tracing_subscriber::layer::{Filter, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, Registry};

use crate::queue::to_stderr;
use crate::traces::Traces;

/// The form of a log's lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineFormat {
    /// Text.
    Text,
    /// Text that names the module of each event.
    TextWithModule,
    /// One JSON object.
    Json,
}

/// How a program logs. A daemon also starts a [`LogQueue`](crate::LogQueue).
#[derive(Clone, Copy, Debug)]
pub struct Logging {
    /// The form of the lines.
    pub format: LineFormat,
    /// The name under which traces are exported, if a collector is configured. Exporting starts threads.
    pub service: Option<&'static str>,
    /// Called before each line.
    pub before_line: fn(),
}

impl Logging {
    /// Logging without traces.
    pub fn new(format: LineFormat) -> Self {
        Self {
            format,
            service: None,
            before_line: || (),
        }
    }

    /// Logs the events that `filter` admits. Traces are exported until the result is dropped. A second call changes nothing.
    #[must_use = "traces end with it"]
    pub fn start(self, filter: impl Filter<Registry> + Send + Sync + 'static) -> Option<Traces> {
        let before_line: fn() = self.before_line;
        let lines = tracing_subscriber::fmt::layer::<Registry>().with_writer(move || {
            before_line();
            OneLine
        });
        let lines = match self.format {
            LineFormat::Text => lines.with_ansi(false).with_target(false).boxed(),
            LineFormat::TextWithModule => lines.with_ansi(false).boxed(),
            LineFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        let traces: Result<Option<Traces>, String> = self.service.map_or(Ok(None), Traces::begin);
        let sent = traces.as_ref().ok().and_then(Option::as_ref).map(Traces::layer);
        // An error means that a subscriber is already installed, as in tests.
        let _ = tracing_subscriber::registry()
            .with(lines.with_filter(filter))
            .with(sent)
            .try_init();
        traces.unwrap_or_else(|reason| {
            tracing::error!("{reason}");
            None
        })
    }
}

/// The filter that `RUST_LOG` names, or else `info`.
pub fn filter_from_env() -> EnvFilter {
    EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"))
}

/// A writer for `tracing_subscriber`, which passes each event in one piece.
struct OneLine;

impl Write for OneLine {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        to_stderr(&one_line(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn one_line(event: &[u8]) -> String {
    let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
    text.replace('\n', "\\n").replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_forges_no_line_and_commands_no_terminal() {
        assert_eq!(
            one_line("path=a\u{1b}[2J\r\nINFO forged\u{9b}\n".as_bytes()),
            "path=a\u{fffd}[2J\u{fffd}\\nINFO forged\u{fffd}"
        );
    }
}

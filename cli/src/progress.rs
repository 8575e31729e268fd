//! Progress on stderr, shown only where stderr is a terminal: stdout belongs to results.
//!
//! indicatif clears a bar when it is dropped.

use std::time::Duration;

use cairn_client::Engines;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// How often a spinner turns.
const TICK: Duration = Duration::from_millis(120);

/// A spinner with a message about what the command waits for.
pub(crate) struct Waiting(ProgressBar);

impl Waiting {
    pub(crate) fn start() -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        bar.set_style(style(
            "{spinner} {wide_msg} {elapsed}",
            ProgressStyle::default_spinner(),
        ));
        bar.enable_steady_tick(TICK);
        Self(bar)
    }

    /// Sets the spinner's message.
    pub(crate) fn say(&self, what: impl Into<String>) {
        self.0.set_message(what.into());
    }
}

impl cairn_client::Waiting for Waiting {
    fn say(&self, what: String) {
        self.0.set_message(what);
    }
}

/// A client for the engines at `addresses`, with a deadline `timeout` from now. It shows a spinner while it retries.
pub(crate) fn engines(addresses: Vec<String>, timeout: Duration) -> Engines {
    Engines::new(addresses, timeout).shown_by(|| Box::new(Waiting::start()))
}

/// A progress bar that counts bytes.
pub(crate) struct ByteBar(ProgressBar);

impl ByteBar {
    /// Starts a bar with a total of `bytes`, and the label `what`.
    pub(crate) fn start(bytes: u64, what: impl Into<String>) -> Self {
        let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
        bar.set_style(
            style(
                "{msg} [{bar:30}] {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec}, {eta} left",
                ProgressStyle::default_bar(),
            )
            .progress_chars("=> "),
        );
        bar.set_message(what.into());
        Self(bar)
    }

    /// Sets the label, the bytes done and the total.
    pub(crate) fn say(&self, what: &str, done: u64, all: u64) {
        self.0.set_length(all);
        self.0.set_position(done);
        self.0.set_message(what.to_owned());
    }

    pub(crate) fn advance(&self, bytes: u64) {
        self.0.inc(bytes);
    }
}

/// A progress bar that counts steps, with a message about the current one.
pub(crate) struct StepBar(ProgressBar);

impl StepBar {
    pub(crate) fn start() -> Self {
        let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
        bar.set_style(style(STEPS, ProgressStyle::default_bar()).progress_chars("=> "));
        bar.enable_steady_tick(TICK);
        Self(bar)
    }

    /// Sets the steps done, the total and the message.
    pub(crate) fn say(&self, done: u64, all: u64, what: impl Into<String>) {
        self.0.set_length(all);
        self.0.set_position(done);
        self.0.set_message(what.into());
    }
}

/// The template of [`StepBar`].
const STEPS: &str = "{spinner} [{bar:20}] {pos}/{len} {wide_msg} {elapsed}";

/// Falls back to a default style, since an invalid template should not fail the command.
fn style(template: &str, fallback: ProgressStyle) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or(fallback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_valid() {
        for template in [
            "{spinner} {wide_msg} {elapsed}",
            "{msg} [{bar:30}] {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec}, {eta} left",
            STEPS,
        ] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}

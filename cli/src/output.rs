//! Where results go: stdout, as a table or as JSON. Everything else the command says goes to stderr.

use std::io::{self, IsTerminal, Write};

use cairn_client::words::printable_lines;

use crate::args::OutputFormat;
use crate::error::CliError;
use crate::views::View;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Output(pub(crate) OutputFormat);

impl Output {
    pub(crate) fn show(self, view: &impl View) -> Result<(), CliError> {
        let text = match self.0 {
            OutputFormat::Table => printable_lines(&view.table()),
            OutputFormat::Csv => view.table(),
            OutputFormat::Json => serde_json::to_string_pretty(view).map_err(|error| not_json(&error))?,
        };
        to_stdout(&text)
    }

    /// Prints a result while the command keeps running. JSON is on one line, so that a reader knows when it is
    /// complete.
    pub(crate) fn show_line(self, view: &impl View) -> Result<(), CliError> {
        match self.0 {
            OutputFormat::Table | OutputFormat::Csv => self.show(view),
            OutputFormat::Json => to_stdout(&serde_json::to_string(view).map_err(|error| not_json(&error))?),
        }
    }

    pub(crate) fn is_json(self) -> bool {
        self.0 == OutputFormat::Json
    }
}

fn not_json(error: &serde_json::Error) -> CliError {
    CliError::failed(format!("the result could not be written as JSON: {error}"), "")
}

/// Writes a line to stderr, and ignores a failure to do so. A command that runs as a service starts a
/// [`LogQueue`](cairn_telemetry::LogQueue) first, so that this cannot block it.
pub(crate) fn remark(line: &str) {
    cairn_telemetry::to_stderr(&printable_lines(line));
}

pub(crate) fn to_stdout(text: &str) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    match writeln!(stdout, "{}", text.trim_end()).and_then(|()| stdout.flush()) {
        // A closed pipe, as in `cairn volume list | head -1`, is not a failure.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(CliError::failed(
            format!("the result could not be printed: {error}"),
            "",
        )),
        Ok(()) => Ok(()),
    }
}

/// Asks the user to type `yes`. Returns false if stdin is not a terminal.
pub(crate) fn confirms(warning: &str) -> bool {
    let mut answer: String = String::new();
    if io::stdin().is_terminal() {
        remark(&format!("{warning} Type 'yes' to continue:"));
        // A read error counts as "no".
        let _ = io::stdin().read_line(&mut answer);
    }
    answer.trim() == "yes"
}

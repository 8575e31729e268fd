//! Shell completions and man pages, generated from the definition that parses the command line.

use std::io::{self, Write as _};
use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::Cli;
use crate::error::CliError;

/// `cairn completions`.
pub(crate) fn completions(shell: Shell) -> Result<(), CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "cairn", &mut script);
    io::stdout()
        .write_all(&script)
        .map_err(|error| failed("the script was not printed", &error))
}

/// `cairn manual`: writes a man page for `cairn` and for each subcommand.
pub(crate) fn write(dir: &Path) -> Result<(), CliError> {
    clap_mangen::generate_to(Cli::command(), dir)
        .map_err(|error| failed(&format!("{}: no pages were written", dir.display()), &error))
}

fn failed(what: &str, error: &io::Error) -> CliError {
    CliError::failed(format!("{what}: {error}"), "")
}

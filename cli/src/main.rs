//! The entry point of `cairn`: reads the command line, runs the command, turns its error into two lines and an exit code.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use cairn_cli::error::{CliError, exit_code, report};
use cairn_cli::plugin;

fn main() -> ExitCode {
    cairn_tls::private::forbid_core_dumps();
    #[cfg(target_os = "linux")]
    if cfg!(target_feature = "crt-static") {
        cairn_reactor::libc_state::use_builtin_resolver();
    }
    let cli = plugin::parse();
    if plugin::forwards(&cli.command) {
        return plugin::forward(&cli).unwrap_or_else(|error| fail(&error));
    }
    // One thread is plenty: the command waits for engines and disks, and computes nothing.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: the runtime could not be started: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code: ExitCode = match runtime.block_on(cairn_cli::run(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    };
    cairn_telemetry::flush_log();
    code
}

fn fail(error: &CliError) -> ExitCode {
    cairn_telemetry::to_stderr(&report(error));
    ExitCode::from(exit_code(error.kind))
}

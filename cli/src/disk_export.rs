//! `cairn disk export`: replaces this process with `cairn-engine`, which can read the catalogue and use the key
//! services.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use crate::args::DiskExportArgs;
use crate::dev::binary;
use crate::error::{CliError, Kind};
use crate::output::Output;

/// Returns only if the program cannot be run.
pub(crate) fn run(args: &DiskExportArgs, output: Output) -> CliError {
    if args.stop_engine {
        return CliError::new(
            Kind::Usage,
            "--stop-engine is for `kubectl cairn`",
            "stop the engine yourself",
        );
    }
    let program: PathBuf = match binary::find(args.engine_binary.as_deref()) {
        Ok(program) => program,
        Err(error) => return error,
    };
    let mut request: serde_json::Value = match serde_json::to_value(args) {
        Ok(request) => request,
        Err(error) => return CliError::failed(error.to_string(), "use a symbolic link with a plain name"),
    };
    request["is_json"] = output.is_json().into();
    let error: std::io::Error = Command::new(&program).arg(format!("--export={request}")).exec();
    CliError::failed(
        format!("'{}' cannot be run: {error}", program.display()),
        "name a working cairn-engine with --engine-binary",
    )
}

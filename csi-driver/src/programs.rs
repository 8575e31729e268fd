//! Runs the external tools for filesystems and loop devices that the image contains.
//!
//! There is no timeout: checking a filesystem of many TiB takes hours, and a check that was interrupted would restart on every retry and
//! never finish. No tool hangs forever, because I/O to a device without an engine fails after some minutes.

use std::process::Output;

use tokio::process::Command;
use tonic::Status;

/// Runs a program, and returns its output whatever its exit status. Fails only if it cannot be started.
pub(crate) async fn output(program: &str, args: &[&str]) -> Result<Output, Status> {
    let mut command = Command::new(program);
    command.args(args).env("LC_ALL", "C").kill_on_drop(true);
    let ran = command.output().await;
    ran.map_err(|error| Status::internal(format!("cannot run {program}: {error}")))
}

/// Runs a program, and returns its standard output. A failure gives `INTERNAL` with the program's message.
pub(crate) async fn run(program: &str, args: &[&str]) -> Result<String, Status> {
    let ran = output(program, args).await?;
    if !ran.status.success() {
        return Err(Status::internal(format!(
            "{program} {}: {}",
            args.join(" "),
            said(&ran)
        )));
    }
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}

/// A program's standard error, or else its standard output, joined into one line.
pub(crate) fn said(ran: &Output) -> String {
    let bytes = if ran.stderr.is_empty() {
        &ran.stdout
    } else {
        &ran.stderr
    };
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines.join("; ")
}

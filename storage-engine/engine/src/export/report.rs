//! What an export tells the user. Messages go to standard output unless the image or JSON does.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_client::disks::EXPORT_WAITING_MARKER;
use cairn_client::{Failure, exit_code, report};
use cairn_export::Loss;
use serde_json::{Value, json};

use super::choice::Contents;

/// Ranges that the JSON result lists. The messages list all of them.
const RANGES_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Report {
    is_json: bool,
    is_stdout_taken: bool,
    warnings: Vec<String>,
    doubts: Vec<String>,
    /// The current range of lost blocks, which the next block may extend: offset and length in bytes, and the cause.
    open: Option<(u64, u64, Loss)>,
    ranges: Vec<Value>,
    lost_bytes: u64,
    /// Whether some of the lost data is only in a backup, and so on no other replica either.
    needs_backup: bool,
    /// The progress that was last shown on the terminal.
    percent: Option<u64>,
}

/// Prints a line and ignores errors, since a closed stream must not end the export.
fn print(is_stderr: bool, line: &str) {
    let _ = if is_stderr {
        writeln!(io::stderr(), "{line}")
    } else {
        writeln!(io::stdout(), "{line}")
    };
}

/// Prints a failure as `cairn` does, and gives its exit code.
pub(super) fn fail(failure: &Failure) -> ExitCode {
    print(true, &report(failure));
    ExitCode::from(exit_code(failure.kind))
}

/// `kubectl cairn` stops the engine when it reads this line.
pub(super) fn waiting(disk: &Path) {
    print(
        true,
        &format!("{EXPORT_WAITING_MARKER}{} to be released.", disk.display()),
    );
}

impl Report {
    pub(super) fn new(is_json: bool, is_stdout_taken: bool) -> Self {
        Self {
            is_json,
            is_stdout_taken,
            ..Self::default()
        }
    }

    pub(super) fn say(&self, line: &str) {
        print(self.is_json || self.is_stdout_taken, line);
    }

    /// Something that the user should know, but that does not fail the export.
    pub(super) fn warn(&mut self, warning: &str) {
        self.say(&format!("warning: {warning}"));
        self.warnings.push(warning.to_owned());
    }

    /// Reports data that may be missing at an unknown offset.
    pub(super) fn doubt(&mut self, doubt: &str) {
        self.say(&format!("missing: {doubt}"));
        self.doubts.push(doubt.to_owned());
    }

    /// Reports that the block at `offset` is missing.
    pub(super) fn lose(&mut self, offset: u64, loss: Loss) {
        self.lost_bytes += BLOCK_BYTES;
        self.needs_backup |= loss == Loss::Backup;
        match &mut self.open {
            Some((first, length, same)) if *first + *length == offset && *same == loss => *length += BLOCK_BYTES,
            _ => {
                self.close_range();
                self.open = Some((offset, BLOCK_BYTES, loss));
            }
        }
    }

    fn close_range(&mut self) {
        let Some((offset, length, loss)) = self.open.take() else {
            return;
        };
        self.say(&format!("missing: {length} bytes at offset {offset}: {loss}"));
        if self.ranges.len() < RANGES_MAX {
            self.ranges
                .push(json!({ "offset": offset, "length": length, "reason": loss.to_string() }));
        }
    }

    pub(super) fn progress(&mut self, done: u64, all: u64) {
        let percent: u64 = done * 100 / all.max(1);
        if self.percent.replace(percent) != Some(percent) && io::stderr().is_terminal() {
            // The carriage return lets the next message overwrite the progress.
            let _ = write!(io::stderr(), "{percent} %\r");
        }
    }

    pub(super) fn list(&self, contents: &Contents<'_>) {
        print(
            false,
            &if self.is_json {
                format!("{:#}", json!(contents))
            } else {
                contents.text()
            },
        );
    }

    /// Prints the result after the image is written. Fails if the image is incomplete.
    pub(super) fn finish(mut self, file: &Path, size_bytes: u64) -> Result<(), Failure> {
        self.close_range();
        let is_complete: bool = self.lost_bytes == 0 && self.doubts.is_empty();
        let name: String = if self.is_stdout_taken {
            "standard output".to_owned()
        } else {
            file.display().to_string()
        };
        if self.is_json {
            let result: Value = json!({
                "file": file, "size_bytes": size_bytes, "complete": is_complete, "warnings": self.warnings,
                "missing_bytes": self.lost_bytes, "missing_ranges": self.ranges, "missing_elsewhere": self.doubts,
            });
            print(self.is_stdout_taken, &format!("{result:#}"));
        } else {
            self.say(&format!("Wrote {} to {name}.", ByteSize(size_bytes)));
        }
        let lacks: String = match self.lost_bytes {
            _ if is_complete => return Ok(()),
            0 => "writes may be missing at unknown places".to_owned(),
            bytes => format!("{} could not be read and are zeros in it", ByteSize(bytes)),
        };
        Err(Failure::failed(
            format!("the image in {name} is incomplete: {lacks}, as listed above"),
            if self.needs_backup {
                "the volume sleeps in a backup, or was being restored from one: `cairn backup restore` gives that data"
            } else {
                "export another replica if there is one; otherwise run a filesystem check on a copy of the image"
            },
        ))
    }
}

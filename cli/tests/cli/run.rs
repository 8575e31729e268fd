//! Runs the built program.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

/// What a run left behind.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
}

impl Ran {
    /// Stdout of a run that succeeded.
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.stdout
    }

    /// Asserts the exit code, and that stderr contains `words`.
    #[track_caller]
    pub(crate) fn fails(&self, code: i32, words: &str) {
        assert!(
            self.code == code && self.stderr.contains(words),
            "expected {code} and {words:?}: {self:?}"
        );
    }

    /// Stdout of a run that succeeded, as JSON.
    pub(crate) fn json(self) -> Value {
        let text = self.ok();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }
}

/// A directory on a real file system: `/tmp` may be memory, which knows no direct I/O.
pub(crate) fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// A command that knows nothing of the environment's engines.
pub(crate) fn cairn() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    command.env_remove("CAIRN_ENGINE").env_remove("CAIRN_ENGINE_BINARY");
    command
}

/// Runs `cairn` with the words of `line`.
pub(crate) fn run(line: &str) -> Ran {
    let started = Instant::now();
    let output = cairn().args(line.split_whitespace()).output().unwrap();
    Ran {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
        took: started.elapsed(),
    }
}

/// Runs a command that changes nothing and must end within `bound`. A busy machine delays a run now and then, while a
/// command that waits for too long does so each time: so only five late runs in a row are a failure.
pub(crate) fn run_within(bound: Duration, line: &str) -> Ran {
    let mut ran: Ran = run(line);
    for _ in 1..5 {
        if ran.took >= bound {
            ran = run(line);
        }
    }
    assert!(ran.took < bound, "{ran:?}");
    ran
}

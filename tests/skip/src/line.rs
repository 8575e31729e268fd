//! The line that reports a skipped test.

use std::io::{self, Write as _};
use std::thread;

const MARK: &str = "SKIPPED ";

/// Reports that the running test lacks a prerequisite: `return skip("it needs root")`.
pub fn skip(reason: &str) {
    let line: String = format!("\n{MARK}{}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // The harness would capture `eprintln!`, and drop it because the test passes.
    assert!(io::stderr().write_all(line.as_bytes()).is_ok(), "{line}");
}

/// The skipped tests in a test program's output, each as `NAME: REASON`.
pub fn skipped(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| line.strip_prefix(MARK))
}

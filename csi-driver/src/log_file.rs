//! Bounds the logs of processes that have left their container, and so its runtime's log rotation.
//!
//! Such a process has only its standard error, and may not see the file's path. So it shortens the file in place.

use std::fs::File;
use std::io::{self, StderrLock, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The size at which a log is shortened. It is small because a node may have logs for hundreds of volumes.
const BYTES_MAX: u64 = 1 << 20;
/// How much of its end a log keeps when it is shortened.
const KEPT_BYTES: usize = 1 << 19;

/// Opens a log file to become a child process's standard error.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    File::options().create(true).read(true).append(true).open(path)
}

/// Shortens the log file that is standard error, if it has reached its limit. Called before each line.
pub(crate) fn bound() {
    let locked: StderrLock<'_> = io::stderr().lock();
    // A failure has nowhere to be logged.
    let _ = locked.as_fd().try_clone_to_owned().and_then(|log| shorten(&log.into()));
}

fn shorten(mut log: &File) -> io::Result<()> {
    let length: u64 = log.metadata()?.len();
    if length < BYTES_MAX {
        return Ok(());
    }
    let mut newest: Vec<u8> = vec![0; KEPT_BYTES];
    log.read_exact_at(&mut newest, length - KEPT_BYTES as u64)?;
    let first_line: usize = newest.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    log.set_len(0)?;
    log.write_all(&newest[first_line..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_keeps_its_newest_whole_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut log = open(file.path()).unwrap();
        let line = |number: usize| format!("{number:>999}\n");
        for number in 0..3000 {
            shorten(&log).unwrap();
            log.write_all(line(number).as_bytes()).unwrap();
        }
        let text = std::fs::read_to_string(file.path()).unwrap();
        let count = text.lines().count();
        assert!((500..1050).contains(&count), "{count}");
        assert_eq!(text, (3000 - count..3000).map(line).collect::<String>());
    }
}

//! A log file that is rotated by size: `audit.log`, then `audit.log.1`, and so on to the oldest that is kept.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(super) struct Rotated {
    path: PathBuf,
    bytes_max: u64,
    /// How many files are kept, including the current one.
    files_max: u32,
    open: Option<(File, u64)>,
}

impl Rotated {
    pub(super) const fn new(path: PathBuf, bytes_max: u64, files_max: u32) -> Self {
        Self {
            path,
            bytes_max,
            files_max,
            open: None,
        }
    }

    /// Appends a complete line in one write.
    pub(super) fn write(&mut self, line: &str) -> io::Result<()> {
        let length = line.len() as u64;
        let (mut file, mut bytes) = match self.open.take() {
            Some(open) => open,
            None => open(&self.path)?,
        };
        if bytes > 0 && bytes + length > self.bytes_max {
            self.rename_all()?;
            (file, bytes) = open(&self.path)?;
        }
        if let Err(error) = file.write_all(line.as_bytes()) {
            // A partial line would corrupt the next one. Truncating works even on a full filesystem.
            file.set_len(bytes)?;
            return Err(error);
        }
        self.open = Some((file, bytes + length));
        Ok(())
    }

    fn rename_all(&self) -> io::Result<()> {
        for number in (1..self.files_max).rev() {
            match fs::rename(numbered(&self.path, number - 1), numbered(&self.path, number)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        if self.files_max == 1 {
            fs::remove_file(&self.path)?;
        }
        Ok(())
    }
}

/// The path of the rotated file with this number. Number 0 is the current file.
pub(super) fn numbered(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 0 {
        name.push(format!(".{number}"));
    }
    name.into()
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_files_are_renamed_and_the_oldest_goes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let mut file = Rotated::new(path.clone(), 10, 3);
        for line in ["one 1\n", "two 2\n", "three\n", "four\n", "and a long one\n"] {
            file.write(line).unwrap();
        }
        // A new process goes on where the last one was.
        drop(file);
        Rotated::new(path, 10, 3).write("last\n").unwrap();
        let read = |suffix: &str| fs::read_to_string(directory.path().join(format!("audit.log{suffix}")));
        assert_eq!(read("").unwrap(), "last\n");
        assert_eq!(read(".1").unwrap(), "and a long one\n");
        assert_eq!(read(".2").unwrap(), "four\n");
        assert!(read(".3").is_err());
    }
}

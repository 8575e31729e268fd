//! Stores an image that arrives from a pod: as a sparse file, which gets its name when it is complete, or on standard output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::error::{CliError, Kind};
use crate::output::remark;

/// The size of the read buffer. A read that returns only zeros becomes a hole in the file.
const PIECE_BYTES: usize = 64 << 10;

pub(super) struct Image {
    name: PathBuf,
    /// The temporary file that receives the image; `None` for standard output.
    partial: Option<NamedTempFile>,
    replaces: bool,
    received_bytes: u64,
}

fn is_cairn_disk(path: &Path) -> bool {
    let mut magic: [u8; 8] = [0; 8];
    File::open(path)
        .and_then(|mut file| file.read_exact(&mut magic))
        .is_ok()
        && magic == *b"CAIRNDSK"
}

fn cannot_write(name: &Path, error: &io::Error) -> CliError {
    CliError::failed(
        format!("'{}' cannot be written: {error}", name.display()),
        "name a file in a writable directory with enough space, or `-` for standard output",
    )
}

impl Image {
    pub(super) fn create(name: &Path, force: bool) -> Result<Self, CliError> {
        let refuse = |kind: Kind, what: &str, remedy: &str| {
            Err(CliError::new(kind, format!("'{}' {what}", name.display()), remedy))
        };
        let partial: Option<NamedTempFile> = match name.metadata() {
            _ if name == Path::new("-") && io::stdout().is_terminal() => {
                return refuse(Kind::Usage, "is a terminal", "redirect it, or name a file");
            }
            _ if name == Path::new("-") => None,
            Ok(found) if !found.is_file() => {
                return refuse(
                    Kind::Usage,
                    "is not a file",
                    "name a file, or use `-` and redirect the output",
                );
            }
            Ok(_) if is_cairn_disk(name) => {
                return refuse(
                    Kind::Refused,
                    "is a Cairn disk, which an export never overwrites",
                    "name another file",
                );
            }
            Ok(_) if !force => {
                return refuse(
                    Kind::Conflict,
                    "exists",
                    "name another file, or add --force to overwrite it",
                );
            }
            _ => {
                let partial = std::path::absolute(name).and_then(|own| {
                    let mut builder = tempfile::Builder::new();
                    builder
                        .prefix("cairn-export-")
                        .suffix(".partial")
                        .tempfile_in(own.parent().unwrap_or(&own))
                });
                Some(partial.map_err(|error| cannot_write(name, &error))?)
            }
        };
        Ok(Self {
            name: name.to_owned(),
            partial,
            replaces: force,
            received_bytes: 0,
        })
    }

    /// Stores all of `bytes`, and calls `count` with the total received after each read.
    pub(super) fn receive(&mut self, mut bytes: impl Read, count: impl Fn(u64)) -> Result<(), CliError> {
        let mut buffer: Vec<u8> = vec![0; PIECE_BYTES];
        let mut copy = || -> io::Result<()> {
            loop {
                let piece: &[u8] = match bytes.read(&mut buffer) {
                    Ok(0) => return io::stdout().flush(),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    length => &buffer[..length?],
                };
                self.received_bytes += piece.len() as u64;
                match &mut self.partial {
                    Some(file) if piece.iter().all(|byte| *byte == 0) => {
                        file.seek(SeekFrom::Start(self.received_bytes))?;
                    }
                    Some(file) => file.write_all(piece)?,
                    None => io::stdout().write_all(piece)?,
                }
                count(self.received_bytes);
            }
        };
        copy().map_err(|error| cannot_write(&self.name, &error))
    }

    /// Checks the received size against `result`, the export's JSON report, and gives the file its final name.
    pub(super) fn finish(self, mut result: Value, is_json: bool) -> Result<(), CliError> {
        let (size, is_file): (ByteSize, bool) = (ByteSize(self.received_bytes), self.partial.is_some());
        if result["size_bytes"] != size.0 {
            let what: String = format!("{} of the image's {} bytes have arrived", size.0, result["size_bytes"]);
            return Err(CliError::failed(what, "the connection to the pod broke: run it again"));
        }
        let keep = |partial: NamedTempFile| -> io::Result<()> {
            partial.as_file().set_len(size.0)?;
            partial.as_file().sync_all()?;
            if self.replaces {
                partial.persist(&self.name)?;
            } else {
                partial.persist_noclobber(&self.name)?;
            }
            Ok(())
        };
        self.partial
            .map_or(Ok(()), keep)
            .map_err(|error| cannot_write(&self.name, &error))?;
        result["file"] = json!(self.name.to_string_lossy());
        match (is_json, is_file) {
            (true, true) => {
                writeln!(io::stdout(), "{result:#}").map_err(|error| cannot_write(Path::new("-"), &error))?;
            }
            (true, false) => remark(&format!("{result:#}")),
            (false, true) => remark(&format!("Wrote {size} to {}.", self.name.display())),
            (false, false) => remark(&format!("Wrote {size} to standard output.")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_there_only_when_all_of_it_has_arrived() {
        let directory: tempfile::TempDir = tempfile::tempdir().unwrap();
        let name: PathBuf = directory.path().join("data.img");
        let bytes: Vec<u8> = [vec![0; 200_000], vec![7; 5], vec![0; 200_000]].concat();
        let store = |arrived: usize, force: bool| {
            let mut image: Image = Image::create(&name, force)?;
            image.receive(&bytes[..arrived], drop)?;
            image.finish(json!({"size_bytes": bytes.len()}), false)
        };
        assert!(store(300_000, false).unwrap_err().what.contains("300000 of"));
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        store(bytes.len(), false).unwrap();
        assert_eq!(store(bytes.len(), false).unwrap_err().kind, Kind::Conflict);
        assert!(store(1, true).is_err());
        assert!(std::fs::read(&name).unwrap() == bytes);
        std::fs::write(&name, b"CAIRNDSK").unwrap();
        assert_eq!(store(bytes.len(), true).unwrap_err().kind, Kind::Refused);
    }
}

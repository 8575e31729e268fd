//! Writes an image: to a new sparse file, or from start to end to standard output, a pipe or a block device.
//!
//! A file gets its name only when it is complete and durable, so an interrupted export is never mistaken for an image, and
//! `--force` destroys the old file only then.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, BufWriter, IsTerminal as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;
use cairn_client::{Failure, Kind};
use cairn_reactor::DiskError;
use tempfile::{NamedTempFile, TempPath};

use super::cannot_write;

const BUFFER_BYTES: usize = 1 << 20;
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(super) struct Target {
    out: BufWriter<File>,
    /// The offset of the next byte to be written.
    position: u64,
    size_bytes: u64,
    /// For a new file: its temporary path, and its final one.
    names: Option<(TempPath, PathBuf)>,
    replaces: bool,
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    let are_devices: bool = one.file_type().is_block_device() && other.file_type().is_block_device();
    (one.dev(), one.ino()) == (other.dev(), other.ino()) || (are_devices && one.rdev() == other.rdev())
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Whether the image goes to standard output, under whatever name.
pub(super) fn is_stdout(file: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"]
        .map(Path::new)
        .contains(&file)
}

/// Refuses a target that must not be written.
pub(super) fn check(file: &Path, disk: &Path, force: bool) -> Result<(), Failure> {
    let is_stdout: bool = is_stdout(file);
    let (path, name): (&Path, String) = match is_stdout {
        true => (Path::new("/proc/self/fd/1"), "standard output".to_owned()),
        false => (file, format!("'{}'", file.display())),
    };
    let refuse = |kind: Kind, what: &str, remedy: &str| Err(Failure::new(kind, format!("{name} {what}"), remedy));
    if is_stdout && io::stdout().is_terminal() {
        return refuse(Kind::Usage, "is a terminal", "redirect it, or name a file");
    }
    let Ok(found) = fs::metadata(path) else { return Ok(()) };
    if fs::metadata(disk).is_ok_and(|disk| is_same(&disk, &found)) {
        return refuse(Kind::Refused, "is the disk that is being read", "name another file");
    }
    if found.is_dir() {
        return refuse(Kind::Usage, "is a directory", "name a file in it");
    }
    if !found.is_file() && !found.file_type().is_block_device() {
        return Ok(());
    }
    let superblock = cairn_reactor::disk::inspect(path);
    if matches!(
        superblock,
        Ok(_) | Err(DiskError::Truncated { .. } | DiskError::CorruptSuperblock { .. })
    ) {
        return refuse(
            Kind::Refused,
            "is a Cairn disk, which an export never overwrites",
            "name another file",
        );
    }
    if !force && !is_stdout {
        return refuse(
            Kind::Conflict,
            "exists",
            "name another file, or add --force to overwrite it",
        );
    }
    Ok(())
}

impl Target {
    /// Opens what [`check`] has accepted.
    pub(super) fn create(file: &Path, size_bytes: u64, force: bool) -> Result<Self, Failure> {
        let (out, names) = Self::open(file, size_bytes).map_err(|error| cannot_write(file, &error))?;
        Ok(Self {
            out: BufWriter::with_capacity(BUFFER_BYTES, out),
            position: 0,
            size_bytes,
            names,
            replaces: force,
        })
    }

    fn open(file: &Path, size_bytes: u64) -> io::Result<(File, Option<(TempPath, PathBuf)>)> {
        match fs::metadata(file) {
            _ if is_stdout(file) => Ok((stdout()?, None)),
            Ok(found) if found.file_type().is_block_device() => {
                // An exclusive open fails if the device is mounted.
                let mut device: File = OpenOptions::new()
                    .write(true)
                    .custom_flags(nix::libc::O_EXCL)
                    .open(file)?;
                let length: u64 = device.seek(SeekFrom::End(0))?;
                if length < size_bytes {
                    return Err(io::Error::other(format!(
                        "it has {}, the image {}",
                        ByteSize(length),
                        ByteSize(size_bytes)
                    )));
                }
                device.rewind()?;
                Ok((device, None))
            }
            Ok(found) if !found.is_file() => Ok((OpenOptions::new().write(true).open(file)?, None)),
            _ => {
                let own: PathBuf = file.canonicalize().or_else(|_| std::path::absolute(file))?;
                let directory: &Path = own.parent().unwrap_or(Path::new("/"));
                let partial: NamedTempFile = tempfile::Builder::new()
                    .prefix("cairn-export-")
                    .suffix(".partial")
                    .tempfile_in(directory)?;
                let (out, temporary): (File, TempPath) = partial.into_parts();
                out.set_len(size_bytes)?;
                Ok((out, Some((temporary, own))))
            }
        }
    }

    /// Writes a block. Offsets must increase from call to call.
    pub(super) fn write(&mut self, offset: u64, block: &[u8]) -> io::Result<()> {
        if *block == ZEROS[..block.len()] {
            return Ok(());
        }
        self.skip_to(offset)?;
        self.position += block.len() as u64;
        self.out.write_all(block)
    }

    fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        if self.names.is_some() && self.position < offset {
            self.position = self.out.seek(SeekFrom::Start(offset))?;
        }
        while self.position < offset {
            let bytes: usize =
                usize::try_from(offset - self.position).map_or(ZEROS.len(), |left| left.min(ZEROS.len()));
            self.out.write_all(&ZEROS[..bytes])?;
            self.position += bytes as u64;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.skip_to(self.size_bytes)?;
        self.out.flush()?;
        let kind: fs::FileType = self.out.get_ref().metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() {
            self.out.get_ref().sync_all()?;
        }
        let Some((temporary, own)) = self.names else {
            return Ok(());
        };
        if self.replaces {
            temporary.persist(&own)?;
        } else {
            temporary.persist_noclobber(&own)?;
        }
        File::open(own.parent().unwrap_or(Path::new("/")))?.sync_all()
    }
}

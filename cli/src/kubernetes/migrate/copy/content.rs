//! Compares and updates the content of a file or device. The target is read from its media, not from the page cache.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

/// How much is compared at a time, and written at most between two flushes.
const CHUNK_BYTES: usize = 16 << 20;
/// The unit of writing. Only pieces that differ are written, so zeros stay holes.
const PIECE_BYTES: usize = 64 << 10;

pub(super) struct Pair {
    pub(super) source: File,
    pub(super) target: File,
}

pub(super) fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// Evicts the file's clean pages from the page cache. Flush it first.
pub(super) fn drop_cache(file: &File) -> io::Result<()> {
    Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

impl Pair {
    pub(super) fn open(source: &Path, target: &Path) -> io::Result<Self> {
        // The source may have become a link or a pipe since it was listed.
        let open = |path: &Path, writes: bool| {
            OpenOptions::new()
                .read(true)
                .write(writes)
                .custom_flags(O_NOFOLLOW | O_NONBLOCK)
                .open(path)
        };
        let pair = Self {
            source: open(source, false)?,
            target: open(target, true)?,
        };
        drop_cache(&pair.target).map(|()| pair)
    }

    pub(super) fn is_equal(&self, bytes: u64, progress: &dyn Fn(u64)) -> io::Result<bool> {
        Ok(length(&self.target)? == bytes && self.compare(bytes, progress, |_, _, _| Ok(()))?)
    }

    /// Writes what differs, and reads that back.
    pub(super) fn update(&self, bytes: u64, progress: &dyn Fn(u64)) -> io::Result<()> {
        let is_equal: bool = self.compare(bytes, progress, |start, new, old| {
            let mut pieces: Vec<_> = (start..)
                .step_by(PIECE_BYTES)
                .zip(new.chunks(PIECE_BYTES).zip(old.chunks_mut(PIECE_BYTES)))
                .filter(|(_, (new, old))| new != old)
                .collect();
            pieces
                .iter()
                .try_for_each(|(offset, (new, _))| self.target.write_all_at(new, *offset))?;
            self.target.sync_data()?;
            drop_cache(&self.target)?;
            pieces
                .iter_mut()
                .try_for_each(|(offset, (_, old))| self.target.read_exact_at(old, *offset))
        })?;
        if is_equal {
            Ok(())
        } else {
            Err(io::Error::other(
                "the new volume does not return what was written to it",
            ))
        }
    }

    /// Whether all chunks are equal, after `fix` has been called on each one that differs.
    fn compare(
        &self,
        bytes: u64,
        progress: &dyn Fn(u64),
        fix: impl Fn(u64, &[u8], &mut [u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        let chunk_at = |offset: u64| usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let (mut new, mut old): (Vec<u8>, Vec<u8>) = (vec![0; chunk_at(0)], vec![0; chunk_at(0)]);
        for offset in (0..bytes).step_by(CHUNK_BYTES) {
            progress(offset);
            let (new, old): (&mut [u8], &mut [u8]) = (&mut new[..chunk_at(offset)], &mut old[..chunk_at(offset)]);
            self.source.read_exact_at(new, offset)?;
            self.target.read_exact_at(old, offset)?;
            if new != old {
                fix(offset, new, old)?;
                if new != old {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

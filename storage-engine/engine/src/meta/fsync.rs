//! Makes sled's files durable with `fsync`, which its own flush does not.
//!
//! sled 0.34 ends a flush with `sync_file_range`. That stores neither a file's length and extents, nor what is in the drive's cache. It
//! writes each page of more than 128 KiB to a file of its own under `blobs`, and never syncs those, its `conf`, or any directory. A
//! whole catalogue is such a page. Its timer syncs the log's file alone, twice a second and also when nothing has changed, so it is off.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

const LOG: &str = "db";
const CONFIGURATION: &str = "conf";
const BLOBS: &str = "blobs";

/// The files of an open database.
#[derive(Debug)]
pub(super) struct Media {
    /// Kept open so that `fsync` reports every failed write-back, even one that sled's own descriptor has seen first.
    log: File,
    blobs: PathBuf,
    /// A blob is never modified, so each needs only one sync.
    synced_blobs: BTreeSet<PathBuf>,
}

/// Syncs a file, and ignores the `EINVAL` of one that cannot be synced, such as a directory on some filesystems. That
/// error would be taken for corruption.
fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

impl Media {
    /// Makes the database that sled has just opened at `path` durable, including its directory entry.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut media = Self {
            log: File::open(path.join(LOG))?,
            blobs: path.join(BLOBS),
            synced_blobs: BTreeSet::new(),
        };
        media.sync()?;
        for other in [path.join(CONFIGURATION), path.to_owned(), path.join("..")] {
            sync(&File::open(other)?)?;
        }
        Ok(media)
    }

    /// Makes durable all that sled has flushed.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let entries = std::fs::read_dir(&self.blobs)?;
        let blobs: BTreeSet<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        for blob in blobs.difference(&self.synced_blobs) {
            match File::open(blob) {
                Ok(file) => sync(&file)?,
                // sled has replaced its page meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        if blobs != self.synced_blobs {
            sync(&File::open(&self.blobs)?)?;
            self.synced_blobs = blobs;
        }
        sync(&self.log)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::super::database::{Database, Files};
    use super::*;

    /// An ext4 in a file. Its journal has no timer, so a copy of that file is what a power loss would leave.
    struct Mounted(PathBuf);

    impl Mounted {
        fn new(image: &Path) -> Option<Self> {
            let point = image.with_extension("mount");
            std::fs::create_dir(&point).unwrap();
            succeeds(
                Command::new("mount")
                    .args(["-o", "loop,commit=3600"])
                    .args([image, &point]),
            )
            .then(|| Self(point))
        }

        fn formatted(image: &Path) -> Option<Self> {
            File::create(image).unwrap().set_len(32 << 20).unwrap();
            succeeds(Command::new("mkfs.ext4").arg("-q").arg(image)).then(|| Self::new(image))?
        }
    }

    impl Drop for Mounted {
        fn drop(&mut self) {
            succeeds(Command::new("umount").arg("--lazy").arg(&self.0));
        }
    }

    fn succeeds(command: &mut Command) -> bool {
        command.output().is_ok_and(|output| output.status.success())
    }

    #[test]
    fn what_was_flushed_survives_a_power_loss() {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("disk.img");
        let Some(mounted) = Mounted::formatted(&image) else {
            return cairn_skip::skip("it needs to mount an ext4 on a loop device");
        };
        let mut files = Files::open(&mounted.0.join("catalogue")).unwrap();
        // The second one becomes a blob.
        for bytes in [100, 1 << 20] {
            let value = vec![7_u8; bytes];
            files.copy.insert(b"key", value.as_slice()).unwrap();
            files.flush().unwrap();
            let left = directory.path().join(format!("left-{bytes}.img"));
            std::fs::copy(&image, &left).unwrap();
            let rebooted = Mounted::new(&left).unwrap();
            let found = Files::open(&rebooted.0.join("catalogue")).unwrap();
            assert!(found.copy.get(b"key").unwrap() == Some(value.into()), "{bytes} bytes");
        }
    }

    #[test]
    fn a_batch_that_nobody_flushes_reaches_the_file() {
        const VALUE: &[u8] = b"a value that nobody has flushed";
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("catalogue");
        let mut database = Database::start(&path, Files::open(&path)).unwrap();
        let mut batch = sled::Batch::default();
        batch.insert(b"key", VALUE);
        database.put(batch);
        let (began, log) = (Instant::now(), path.join(LOG));
        while !std::fs::read(&log).unwrap().windows(VALUE.len()).any(|at| at == VALUE) {
            assert!(began.elapsed() < Duration::from_secs(120), "it is only in memory");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    #[test]
    fn space_is_reused_without_the_timer() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = Files::open(directory.path()).unwrap();
        for round in 0..5000_u32 {
            let key = (round % 50).to_be_bytes();
            files.state.insert(key, round.to_be_bytes().repeat(1024)).unwrap();
            if round % 100 == 0 {
                files.flush().unwrap();
            }
        }
        let bytes = directory.path().join(LOG).metadata().unwrap().len();
        assert!(
            bytes < 16 << 20,
            "200 KiB that were written 100 times take {bytes} bytes"
        );
    }
}

//! A directory, local or on NFS. An object is written under a temporary name, flushed, and linked to its key, which fails if that exists.
//!
//! Only the threads of the [`Watchdog`] call the filesystem.

use std::fs::{self, DirEntry, File, ReadDir};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_backup_core::format::{HEADER, Id};
use cairn_backup_core::store::{OBJECT_BYTES_MAX, Object, Span};
use cairn_backup_core::{Error, Pending, Result, Store};

use crate::filesystem::Filesystem;
#[cfg(unix)]
use crate::modes;
use crate::pieces::{PIECE_BYTES_MIN, Pieces};
use crate::task::{now_unix_s, random, unix_s};
use crate::watchdog::{Progress, Watchdog};

/// The folder of objects that are being written.
pub(crate) const INCOMING: &str = ".incoming";
/// Older temporary files were left by a crash. If a wrong clock deletes one that is in use, its write is retried.
const INCOMING_AGE_MAX_S: u64 = 3600;
/// How often a write is attempted if its temporary file or folder is removed meanwhile.
const WRITES_MAX: usize = 4;
/// The most entries that one request of a listing reads.
const PAGE: usize = 1000;
/// Created with the repository: an NFS client may cache that a folder is absent, and miss what others put in it.
const FOLDERS: [&str; 13] = [
    "backups",
    "damaged",
    "deleted",
    "generations",
    "holds",
    "keys",
    "layers",
    "packs",
    "pins",
    "receipts",
    "sessions",
    "sightings",
    "verified",
];

/// A file that reserves space for garbage collection, which has to write before it can delete. It is removed when the
/// directory is full.
const RESERVE: &str = ".reserve";
const RESERVE_BYTES: usize = 1 << 20;

/// A [`Store`] in a directory, local or on NFS.
pub struct Directory {
    watchdog: Watchdog,
    pieces: Arc<Pieces>,
    /// The first write tightens the permissions of the existing folders. A reader changes nothing.
    has_written: AtomicBool,
}

impl Directory {
    /// Opens the directory, and deletes stale temporary files. It is never created here: its mount may be missing.
    /// A request fails once it has made no progress for `timeout`.
    pub fn open(root: &Path, timeout: Duration) -> Result<Self> {
        let watchdog = Watchdog::new(root, timeout);
        let cleaned: Pending<()> = watchdog.begin(|root, progress| {
            remove_stale(root, progress);
            Ok(())
        });
        cleaned.wait()?;
        Ok(Self {
            watchdog,
            pieces: Arc::new(Pieces::new(timeout)),
            has_written: AtomicBool::new(false),
        })
    }

    fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &Path, &Progress) -> io::Result<T> + Send + 'static,
    ) -> Pending<T> {
        let path: PathBuf = self.watchdog.path().join(key);
        self.watchdog
            .begin(move |root, progress| work(root, &path, progress).map_err(|error| explain(root, &path, &error)))
    }

    fn cannot_lock<T>(&self) -> Pending<T> {
        let reason = format!(
            "{} cannot lock backups, being a directory: use a bucket that was made with object lock",
            self.location()
        );
        Pending::new(|| Err(Error::Invalid(reason)))
    }
}

impl Store for Directory {
    fn location(&self) -> String {
        self.watchdog.path().display().to_string()
    }

    fn check_writable(&self) -> Result<()> {
        self.watchdog.run(Filesystem::require_lasting)?
    }

    fn create(&self, key: &str, content: Bytes, locked_until_unix_s: Option<u64>) -> Pending<bool> {
        if locked_until_unix_s.is_some() {
            return self.cannot_lock();
        }
        let (is_pack, is_header): (bool, bool) = (key.starts_with("packs/"), key == HEADER);
        let may_free: bool = is_below(key, &["generations/", "backups/", "receipts/", "deleted/"]);
        let is_first: bool = !self.has_written.swap(true, Ordering::Relaxed);
        let pieces: Arc<Pieces> = Arc::clone(&self.pieces);
        self.run(key, move |root, path, progress| {
            for folder in FOLDERS.iter().filter(|_| is_header) {
                make_folder(root, &root.join(folder))?;
                progress.note()?;
            }
            if is_first {
                for name in FOLDERS.into_iter().chain([INCOMING, HEADER, "copies"]) {
                    modes::restrict(root, &root.join(name));
                    progress.note()?;
                }
            }
            let reserve: PathBuf = root.join(RESERVE);
            if is_pack && !reserve.exists() {
                create(root, &reserve, &vec![u8::MAX; RESERVE_BYTES], &pieces, progress)?;
            }
            match create(root, path, &content, &pieces, progress) {
                Err(error) if may_free && is_full(&error) && fs::remove_file(reserve).is_ok() => {
                    create(root, path, &content, &pieces, progress)
                }
                created => created,
            }
        })
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        self.run(key, move |_, path, progress| {
            let Some(mut file) = found(File::open(path))? else {
                return Ok(None);
            };
            let range: std::ops::Range<u64> = span.within(file.metadata()?.len());
            let length: usize = usize::try_from(range.end - range.start)
                .unwrap_or(usize::MAX)
                .min(OBJECT_BYTES_MAX);
            let mut bytes: Vec<u8> = vec![0; length];
            file.seek(SeekFrom::Start(range.start))?;
            for piece in bytes.chunks_mut(PIECE_BYTES_MIN) {
                file.read_exact(piece)?;
                progress.note()?;
            }
            Ok(Some(bytes.into()))
        })
    }

    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        let opened: Pending<Option<ReadDir>> = self.run(folder, |_, path, _| found(fs::read_dir(path)));
        let mut rest: Option<ReadDir> = opened.wait()?;
        while let Some(entries) = rest {
            let page: Page = self
                .run(folder, move |_, _, progress| read_page(entries, progress))
                .wait()?;
            for (name, known) in page.entries {
                let key = format!("{folder}{name}");
                match known {
                    _ if key == "lost+found" => {}
                    Entry::Folder => self.list(&format!("{key}/"), visit)?,
                    Entry::File { bytes, written_unix_s } => visit(Object {
                        key,
                        bytes,
                        written_unix_s,
                        is_archived: false,
                    })?,
                }
            }
            rest = page.rest;
        }
        Ok(())
    }

    fn delete(&self, key: &str) -> Pending<()> {
        // Only a session's own folders are removed when empty: another worker may be about to write to the others.
        let is_of_session: bool = is_below(key, &["packs/", "layers/", "sightings/"]);
        self.run(key, move |root, path, _| {
            let folder: &Path = path.parent().unwrap_or(root);
            found(fs::remove_file(path))?;
            found(flush(folder))?;
            if is_of_session {
                // This fails harmlessly while the folder has other objects.
                let _ = fs::remove_dir(folder);
            }
            Ok(())
        })
    }

    fn lock(&self, _: &str, _: u64) -> Pending<()> {
        self.cannot_lock()
    }
}

fn remove_stale(root: &Path, progress: &Progress) {
    let is_stale = |entry: &DirEntry| {
        entry
            .metadata()
            .and_then(|known| known.modified())
            .is_ok_and(|time| unix_s(time) + INCOMING_AGE_MAX_S < now_unix_s())
    };
    for entry in fs::read_dir(root.join(INCOMING)).into_iter().flatten().flatten() {
        if is_stale(&entry) {
            // Without write permission, the file is left to the next writer.
            let _ = fs::remove_file(entry.path());
        }
        if progress.note().is_err() {
            return;
        }
    }
}

enum Entry {
    Folder,
    File { bytes: u64, written_unix_s: u64 },
}

/// Some entries of a folder with their names, and the folder if it may have more.
struct Page {
    entries: Vec<(String, Entry)>,
    rest: Option<ReadDir>,
}

fn read_page(mut folder: ReadDir, progress: &Progress) -> io::Result<Page> {
    let mut entries: Vec<(String, Entry)> = Vec::new();
    while entries.len() < PAGE {
        let Some(entry) = folder.next().transpose()? else {
            return Ok(Page { entries, rest: None });
        };
        let name: String = entry.file_name().to_string_lossy().into_owned();
        match found(fs::metadata(entry.path()))? {
            Some(known) if known.is_dir() => entries.push((name, Entry::Folder)),
            Some(known) => {
                let (bytes, written_unix_s): (u64, u64) = (known.len(), unix_s(known.modified()?));
                entries.push((name, Entry::File { bytes, written_unix_s }));
            }
            None => {}
        }
        progress.note()?;
    }
    Ok(Page {
        entries,
        rest: Some(folder),
    })
}

fn is_below(key: &str, folders: &[&str]) -> bool {
    folders.iter().any(|folder| key.starts_with(folder))
}

fn create(root: &Path, path: &Path, content: &[u8], pieces: &Pieces, progress: &Progress) -> io::Result<bool> {
    if cfg!(windows) {
        return Err(io::Error::other(
            "Windows cannot flush a directory: back up to a bucket, or from another system",
        ));
    }
    for _ in 1..WRITES_MAX {
        if let Some(is_new) = found(create_once(root, path, content, pieces, progress))? {
            return Ok(is_new);
        }
    }
    create_once(root, path, content, pieces, progress)
}

fn create_once(root: &Path, path: &Path, content: &[u8], pieces: &Pieces, progress: &Progress) -> io::Result<bool> {
    let temporary: PathBuf = root
        .join(INCOMING)
        .join(Id(random().map_err(io::Error::other)?).to_string());
    let created: io::Result<bool> = write_and_link(root, &temporary, path, content, pieces, progress);
    // A leftover temporary file is removed when the directory is next opened.
    let _ = fs::remove_file(temporary);
    created
}

fn write_and_link(
    root: &Path,
    temporary: &Path,
    path: &Path,
    content: &[u8],
    pieces: &Pieces,
    progress: &Progress,
) -> io::Result<bool> {
    make_parents(root, temporary)?;
    let mut file = File::create_new(temporary)?;
    modes::adopt(root, &file);
    progress.note()?;
    pieces.write(&mut file, content, progress)?;
    make_parents(root, path)?;
    // The collector relies on this: a manifest that appears after its session was abandoned and collected would have no data.
    progress.note()?;
    let is_new: bool = made(fs::hard_link(temporary, path))?;
    // Flush every ancestor folder: another process may have created one without flushing it yet.
    for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(root)) {
        // An object that others can see is made durable, even if nobody waits for that.
        let _ = progress.note();
        flush(folder)?;
    }
    Ok(is_new)
}

fn make_parents(root: &Path, path: &Path) -> io::Result<()> {
    match path.parent().filter(|folder| *folder != root) {
        Some(folder) => make_parents(root, folder).and_then(|()| make_folder(root, folder)),
        None => Ok(()),
    }
}

fn make_folder(root: &Path, folder: &Path) -> io::Result<()> {
    if made(fs::create_dir(folder))? {
        modes::adopt_folder(root, folder);
    }
    Ok(())
}

/// Windows has no modes, and writes no objects.
#[cfg(not(unix))]
mod modes {
    use super::{File, Path};

    pub(super) const fn restrict(_root: &Path, _path: &Path) {}
    pub(super) const fn adopt(_root: &Path, _file: &File) {}
    pub(super) const fn adopt_folder(_root: &Path, _folder: &Path) {}
}

fn flush(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

fn made(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn explain(root: &Path, path: &Path, error: &io::Error) -> Error {
    Error::Failed(match is_full(error) {
        true => {
            format!(
                "the directory {} is full ({error}): free up space and retry; or delete backups, and collect with --give-up-after 0",
                root.display()
            )
        }
        false => format!(
            "cannot use {}: {error}; a repository needs a writable directory with hard links",
            path.display()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_has_timed_out_leaves_no_object() {
        let root = tempfile::tempdir().unwrap();
        let (path, progress) = (root.path().join("backups/late"), Progress::start());
        progress.abandon();
        assert!(create(root.path(), &path, b"x", &Pieces::new(Duration::MAX), &progress).is_err());
        assert!(!path.exists());
        assert_eq!(fs::read_dir(root.path().join(INCOMING)).unwrap().count(), 0);
    }

    #[test]
    fn objects_of_several_pieces_and_folders_of_several_pages_are_complete() {
        let root = tempfile::tempdir().unwrap();
        let store = Directory::open(root.path(), Duration::from_secs(3600)).unwrap();
        let content: Bytes = [1, 2, 3].repeat(PIECE_BYTES_MIN).into();
        assert_eq!(store.create("a/long", content.clone(), None).wait(), Ok(true));
        assert!(store.read("a/long", Span::Whole).wait() == Ok(Some(content)));
        for number in 0..PAGE {
            fs::write(root.path().join(format!("a/{number}")), "").unwrap();
        }
        let mut keys = std::collections::BTreeSet::new();
        let listed = store.list("", &mut |object| {
            assert!(keys.insert(object.key));
            Ok(())
        });
        assert_eq!((listed, keys.len()), (Ok(()), PAGE + 1));
    }
}

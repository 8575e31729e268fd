//! A directory, local or on NFS. An object is written under a temporary name, flushed, and linked to its key, which fails if that exists.

use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_backup_core::format::{HEADER, Id};
use cairn_backup_core::store::{OBJECT_BYTES_MAX, Object, Span};
use cairn_backup_core::{Error, Pending, Result, Store};
use tokio::runtime::Handle;

use crate::filesystem::Filesystem;
#[cfg(unix)]
use crate::modes;
use crate::task::{now_unix_s, random, spawn, unix_s};

/// The folder of objects that are being written.
pub(crate) const INCOMING: &str = ".incoming";
/// Older temporary files were left by a crash. If a wrong clock deletes one that is in use, its write is retried.
const INCOMING_AGE_MAX_S: u64 = 3600;
/// How often a write is attempted if its temporary file or folder is removed meanwhile.
const WRITES_MAX: usize = 4;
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
    root: PathBuf,
    runtime: Handle,
    /// The first write tightens the permissions of the existing folders. A reader changes nothing.
    has_written: AtomicBool,
}

impl Directory {
    /// Opens the directory, and deletes stale temporary files. It is never created here: its mount may be missing.
    pub fn new(root: PathBuf, runtime: Handle) -> Self {
        let is_stale = |entry: &DirEntry| {
            entry
                .metadata()
                .and_then(|known| known.modified())
                .is_ok_and(|time| unix_s(time) + INCOMING_AGE_MAX_S < now_unix_s())
        };
        for entry in fs::read_dir(root.join(INCOMING))
            .into_iter()
            .flatten()
            .flatten()
            .filter(is_stale)
        {
            // Without write permission, the file is left to the next writer.
            let _ = fs::remove_file(entry.path());
        }
        Self {
            root,
            runtime,
            has_written: AtomicBool::new(false),
        }
    }

    fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Pending<T> {
        let (root, path): (PathBuf, PathBuf) = (self.root.clone(), self.root.join(key));
        let task = self
            .runtime
            .spawn_blocking(move || work(&root, &path).map_err(|error| explain(&root, &path, &error)));
        spawn(&self.runtime, async {
            task.await.map_err(|error| Error::Failed(error.to_string()))?
        })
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
        self.root.display().to_string()
    }

    fn check_writable(&self) -> Result<()> {
        self.run("", |root, _| Ok(Filesystem::require_lasting(root))).wait()?
    }

    fn create(&self, key: &str, content: Bytes, locked_until_unix_s: Option<u64>) -> Pending<bool> {
        if locked_until_unix_s.is_some() {
            return self.cannot_lock();
        }
        let (is_pack, is_header): (bool, bool) = (key.starts_with("packs/"), key == HEADER);
        let may_free: bool = is_below(key, &["generations/", "backups/", "receipts/", "deleted/"]);
        let is_first: bool = !self.has_written.swap(true, Ordering::Relaxed);
        self.run(key, move |root, path| {
            for folder in FOLDERS.iter().filter(|_| is_header) {
                make_folder(root, &root.join(folder))?;
            }
            if is_first {
                for name in FOLDERS.into_iter().chain([INCOMING, HEADER, "copies"]) {
                    modes::restrict(root, &root.join(name));
                }
            }
            let reserve: PathBuf = root.join(RESERVE);
            if is_pack && !reserve.exists() {
                create(root, &reserve, &vec![u8::MAX; RESERVE_BYTES])?;
            }
            match create(root, path, &content) {
                Err(error) if may_free && is_full(&error) && fs::remove_file(reserve).is_ok() => {
                    create(root, path, &content)
                }
                created => created,
            }
        })
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        self.run(key, move |_, path| {
            let Some(mut file) = found(File::open(path))? else {
                return Ok(None);
            };
            let range: std::ops::Range<u64> = span.within(file.metadata()?.len());
            let length: usize = usize::try_from(range.end - range.start)
                .unwrap_or(usize::MAX)
                .min(OBJECT_BYTES_MAX);
            let mut bytes: Vec<u8> = vec![0; length];
            file.seek(SeekFrom::Start(range.start))?;
            file.read_exact(&mut bytes)?;
            Ok(Some(bytes.into()))
        })
    }

    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        let path: PathBuf = self.root.join(folder);
        let failed = |error: io::Error| explain(&self.root, &path, &error);
        for entry in found(fs::read_dir(&path)).map_err(failed)?.into_iter().flatten() {
            let entry: DirEntry = entry.map_err(failed)?;
            let key = format!("{folder}{}", entry.file_name().to_string_lossy());
            match found(fs::metadata(entry.path())).map_err(failed)? {
                Some(_) if key == "lost+found" => {}
                Some(known) if known.is_dir() => self.list(&format!("{key}/"), visit)?,
                Some(known) => visit(Object {
                    key,
                    bytes: known.len(),
                    written_unix_s: unix_s(known.modified().map_err(failed)?),
                    is_archived: false,
                })?,
                None => {}
            }
        }
        Ok(())
    }

    fn delete(&self, key: &str) -> Pending<()> {
        // Only a session's own folders are removed when empty: another worker may be about to write to the others.
        let is_of_session: bool = is_below(key, &["packs/", "layers/", "sightings/"]);
        self.run(key, move |root, path| {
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

fn is_below(key: &str, folders: &[&str]) -> bool {
    folders.iter().any(|folder| key.starts_with(folder))
}

fn create(root: &Path, path: &Path, content: &[u8]) -> io::Result<bool> {
    if cfg!(windows) {
        return Err(io::Error::other(
            "Windows cannot flush a directory: back up to a bucket, or from another system",
        ));
    }
    for _ in 1..WRITES_MAX {
        if let Some(is_new) = found(create_once(root, path, content))? {
            return Ok(is_new);
        }
    }
    create_once(root, path, content)
}

fn create_once(root: &Path, path: &Path, content: &[u8]) -> io::Result<bool> {
    let temporary: PathBuf = root
        .join(INCOMING)
        .join(Id(random().map_err(io::Error::other)?).to_string());
    let created: io::Result<bool> = write_and_link(root, &temporary, path, content);
    // A leftover temporary file is removed when the directory is next opened.
    let _ = fs::remove_file(temporary);
    created
}

fn write_and_link(root: &Path, temporary: &Path, path: &Path, content: &[u8]) -> io::Result<bool> {
    make_parents(root, temporary)?;
    let mut file = File::create_new(temporary)?;
    modes::adopt(root, &file);
    file.write_all(content)?;
    file.sync_all()?;
    make_parents(root, path)?;
    let is_new: bool = made(fs::hard_link(temporary, path))?;
    // Flush every ancestor folder: another process may have created one without flushing it yet.
    path.ancestors()
        .skip(1)
        .take_while(|folder| folder.starts_with(root))
        .try_for_each(flush)?;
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

//! One incremental pass over a directory: updates changed files in place, lets rsync do the rest, and verifies what rsync wrote.
//!
//! Two files that were equal are not compared again while both inodes keep their ctime, which programs cannot set. Two cases need care
//! while the source is in use. A write through `mmap` updates the ctime only when it dirties a clean page, so each pass begins with
//! `syncfs`. Two changes in quick succession can have the same ctime, so a file that changed shortly before or during the pass is not
//! cached as equal.

use std::collections::HashSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::attributes::MayDrop;
use super::content::Pair;
use super::{Pass, Progress, attributes, rsync};

/// A file that has changed within this time is not cached as equal. It exceeds the coarsest timestamp granularity of
/// filesystems.
pub(super) const SETTLED_AFTER_S: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Stamp {
    inode: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
}

fn stamp(file: &Metadata) -> Stamp {
    Stamp {
        inode: (file.dev(), file.ino()),
        bytes: file.len(),
        changed: (file.ctime(), file.ctime_nsec()),
    }
}

/// An operation on a file that both trees have, given the copy's path and the size. Returns whether both are equal
/// afterwards.
type Step = fn(&Pair, &Path, u64, &dyn Fn(u64)) -> io::Result<bool>;

pub(super) struct Tree<'a> {
    source: &'a Path,
    target: &'a Path,
    equal: HashSet<[Stamp; 2]>,
    /// During a live pass: the Unix time from which a ctime is too recent to be trusted.
    unsettled_from: Option<i64>,
    pub(super) may_drop: MayDrop,
}

impl<'a> Tree<'a> {
    pub(super) fn new(source: &'a Path, target: &'a Path) -> Self {
        Self {
            source,
            target,
            equal: HashSet::new(),
            unsettled_from: None,
            may_drop: MayDrop::default(),
        }
    }

    /// Runs one pass. Returns the total size of the files that are known to be equal.
    pub(super) fn pass(&mut self, pass: Pass, progress: Progress<'_>) -> io::Result<u64> {
        let flush = |dir: &Path| -> io::Result<()> { Ok(nix::unistd::syncfs(File::open(dir)?)?) };
        let now_s: u64 = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        self.unsettled_from = (pass == Pass::Live).then_some(now_s.saturating_sub(SETTLED_AFTER_S).cast_signed());
        if pass == Pass::LastOfAll {
            self.equal.clear();
            revalidate(self.source)?;
        }
        // This also runs in the last pass, because rsync does not compare the attributes that it leaves out.
        attributes::check(self.source, self.target, self.may_drop)?;
        flush(self.source)?;
        flush(self.target)?;
        self.each("updating", update, progress)?;
        rsync::copy(self.source, self.target, pass == Pass::Live, progress)?;
        flush(self.target)?;
        self.each(
            "verifying",
            |pair, _, bytes, progress| pair.is_equal(bytes, progress),
            progress,
        )?;
        let (left, bytes) = self.unverified()?;
        if pass != Pass::Live {
            if let Some((path, _)) = left.first() {
                return Err(io::Error::other(format!(
                    "the copy of {} differs: does something outside of the pods write to it?",
                    path.display()
                )));
            }
            rsync::compare(self.source, self.target)?;
        }
        Ok(bytes)
    }

    /// During a live pass, turns the error for a file that has vanished or shrunk into `None`.
    fn tolerate<T>(&self, path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
        use ErrorKind::{IsADirectory, NotADirectory, NotFound, UnexpectedEof};
        match result {
            Err(error)
                if self.unsettled_from.is_some()
                    && matches!(error.kind(), NotFound | NotADirectory | IsADirectory | UnexpectedEof) =>
            {
                Ok(None)
            }
            result => result
                .map(Some)
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display()))),
        }
    }

    /// The files in both trees that are not known to be equal, and the total size of those that are. Symbolic links are
    /// not followed.
    fn unverified(&self) -> io::Result<(Vec<(PathBuf, u64)>, u64)> {
        let (mut files, mut dirs, mut bytes): (Vec<(PathBuf, u64)>, Vec<PathBuf>, u64) =
            (Vec::new(), vec![PathBuf::new()], 0);
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(self.target.join(&dir))? {
                let (copy, path): (Metadata, PathBuf) =
                    entry.and_then(|entry| Ok((entry.metadata()?, dir.join(entry.file_name()))))?;
                let original: Metadata = match fs::symlink_metadata(self.source.join(&path)) {
                    Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                    found => found?,
                };
                if original.is_dir() && copy.is_dir() {
                    dirs.push(path);
                } else if self.equal.contains(&[stamp(&original), stamp(&copy)]) {
                    bytes += original.len();
                } else if original.is_file() && copy.is_file() {
                    files.push((path, original.len()));
                }
            }
        }
        Ok((files, bytes))
    }

    fn each(&mut self, what: &str, step: Step, progress: Progress<'_>) -> io::Result<()> {
        let files: Vec<(PathBuf, u64)> = self.unverified()?.0;
        let (mut done, all): (u64, u64) = (0, files.iter().map(|(_, bytes)| bytes).sum());
        for (path, bytes) in files {
            let copy: PathBuf = self.target.join(&path);
            let result: io::Result<Option<[Stamp; 2]>> = Pair::open(&self.source.join(&path), &copy).and_then(|pair| {
                let before: Stamp = stamp(&pair.source.metadata()?);
                let is_equal: bool = step(&pair, &copy, before.bytes, &|more| progress(what, done + more, all))?;
                let is_settled: bool = self.unsettled_from.is_none_or(|from| before.changed.0 < from);
                Ok((is_equal && is_settled).then_some([before, stamp(&pair.target.metadata()?)]))
            });
            let stamps: Option<[Stamp; 2]> = self.tolerate(&path, result)?.flatten();
            self.equal.extend(stamps);
            done += bytes;
        }
        Ok(())
    }
}

/// Refreshes this node's cached file attributes of a network filesystem, which may lack other nodes' last changes.
fn revalidate(root: &Path) -> io::Result<()> {
    let mut paths: Vec<PathBuf> = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        statx(
            CWD,
            &path,
            AtFlags::STATX_FORCE_SYNC | AtFlags::SYMLINK_NOFOLLOW,
            StatxFlags::BASIC_STATS,
        )?;
        if path.symlink_metadata()?.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        }
    }
    Ok(())
}

fn update(pair: &Pair, copy: &Path, bytes: u64, progress: &dyn Fn(u64)) -> io::Result<bool> {
    // A copy with hard links is removed for rsync to recreate, since its other names may be separate files in the
    // source by now.
    if pair.target.metadata()?.nlink() > 1 {
        return fs::remove_file(copy).map(|()| false);
    }
    pair.target.set_len(bytes)?;
    pair.update(bytes, progress)?;
    pair.target
        .set_modified(pair.source.metadata()?.modified()?)
        .map(|()| true)
}

//! The layout of a shared filesystem's volume: the users' files, and beside them the state that moves with the file server.
//!
//! An attribute of the root that no pod can set marks the layout. Any other filesystem, such as a clone of a ReadWriteOnce volume, is
//! converted by renames that are undone after a failure. A volume may also be a clone of a raw device with arbitrary content, so no symbolic
//! link in it is followed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{StatVfs, XattrFlags, getxattr, removexattr, setxattr, statvfs};
use rustix::io::Errno;

pub(super) const STATE: &str = ".cairn-share";
pub(super) const DATA: &str = "data";
pub(super) const RECOVERY: &str = "recovery";
const MARK: &str = "trusted.cairn.share";
const CONVERTING: &[u8] = b"0";
const VERSION: &[u8] = b"1";
/// The number of files that reserve space for recovery records. Each start on a full filesystem deletes some of them.
const RESERVE_FILES: usize = 32;
const RESERVE_FILES_PER_START: usize = 8;
const RESERVE_FILE_BYTES: usize = 128 << 10;

fn attribute(path: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut value: Vec<u8> = vec![0; 1 << 16];
    match getxattr(path, name, &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// The directory that pods see of the filesystem at `root`, however they mount it.
pub(in crate::node) fn visible(root: &Path) -> io::Result<PathBuf> {
    match attribute(root, MARK)?.as_deref() {
        None => Ok(root.to_owned()),
        Some(VERSION) => directory(&directory(root, STATE)?, DATA),
        Some(CONVERTING) => undo(root).map(|()| root.to_owned()),
        Some(other) => Err(io::Error::other(format!(
            "the shared filesystem has layout {}, which needs a newer release",
            other.escape_ascii()
        ))),
    }
}

/// Converts the filesystem to the shared layout if necessary, and returns the directory with the file server's state.
pub(super) fn prepare(root: &Path) -> io::Result<PathBuf> {
    let state: PathBuf = root.join(STATE);
    if visible(root)? == root {
        if state.symlink_metadata().is_ok() {
            return Err(io::Error::other(format!(
                "the name /{STATE} is reserved: rename it in the volume's source"
            )));
        }
        setxattr(root, MARK, CONVERTING, XattrFlags::empty())?;
        convert(root)
            .map_err(|error| io::Error::other(format!("its files cannot be moved to /{STATE}/{DATA}: {error}")))?;
    }
    adjust_reserve(&state)?;
    Ok(state)
}

fn undo(root: &Path) -> io::Result<()> {
    if root.join(STATE).try_exists()? {
        let state: PathBuf = directory(root, STATE)?;
        if state.join(DATA).try_exists()? {
            for entry in fs::read_dir(directory(&state, DATA)?)? {
                entry.and_then(|entry| fs::rename(entry.path(), root.join(entry.file_name())))?;
            }
            fs::remove_dir(state.join(DATA))?;
        }
        fs::remove_dir(state)?;
    }
    Ok(removexattr(root, MARK)?)
}

fn convert(root: &Path) -> io::Result<()> {
    let (data, own): (PathBuf, fs::Metadata) = (directory(&directory(root, STATE)?, DATA)?, root.metadata()?);
    chown(&data, Some(own.uid()), Some(own.gid()))?;
    fs::set_permissions(&data, own.permissions())?;
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        attribute(root, name)?.map_or(Ok(()), |acl| setxattr(&data, name, &acl, XattrFlags::empty()))?;
    }
    for entry in fs::read_dir(root)? {
        let name: std::ffi::OsString = entry?.file_name();
        if name != STATE && name != "lost+found" {
            fs::rename(root.join(&name), data.join(&name))?;
        }
    }
    setxattr(root, MARK, VERSION, XattrFlags::empty())?;
    File::open(root)?.sync_all()
}

/// Returns the subdirectory `name`, and creates it if it is missing. A symbolic link is refused.
pub(super) fn directory(parent: &Path, name: &str) -> io::Result<PathBuf> {
    let path: PathBuf = parent.join(name);
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => Ok(path),
        Ok(_) => Err(io::Error::other(format!("{} is not a directory", path.display()))),
        Err(_) => fs::create_dir(&path).map(|()| path),
    }
}

/// Opens the regular file `name`, and creates it if it is missing. A symbolic link is refused.
pub(super) fn file(parent: &Path, name: &str) -> io::Result<File> {
    let path: PathBuf = parent.join(name);
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}

fn adjust_reserve(state: &Path) -> io::Result<()> {
    let space: StatVfs = statvfs(state)?;
    let free_files: u64 = (space.f_bavail * space.f_frsize / RESERVE_FILE_BYTES as u64).min(space.f_favail);
    let names = (0..RESERVE_FILES).map(|index| format!("reserve-{index}"));
    let (present, missing): (Vec<String>, Vec<String>) =
        names.partition(|name| state.join(name).symlink_metadata().is_ok());
    if free_files < RESERVE_FILES_PER_START as u64 {
        for name in present.iter().take(RESERVE_FILES_PER_START) {
            fs::remove_file(state.join(name))?;
        }
    } else if free_files > 4 * RESERVE_FILES as u64 {
        for name in &missing {
            file(state, name)?.write_all_at(&vec![0; RESERVE_FILE_BYTES], 0)?;
        }
    }
    Ok(())
}

/// Stores and returns a server epoch that no earlier file server of this volume had. Clients resend uncommitted writes
/// only if it has changed.
pub(super) fn next_epoch(state: &Path) -> io::Result<u64> {
    let (file, mut last): (File, [u8; 8]) = (file(state, "epoch")?, [0; 8]);
    if file.metadata()?.len() > 0 {
        file.read_exact_at(&mut last, 0)?;
    }
    // The clock keeps the epoch rising even if the volume was salvaged from an outdated replica.
    let now: u64 = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let epoch: u64 = now.max(u64::from_le_bytes(last).wrapping_add(1));
    file.write_all_at(&epoch.to_le_bytes(), 0)?;
    file.sync_all().map(|()| epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_within_one_second_have_different_epochs() {
        let dir = tempfile::tempdir().unwrap();
        let epochs: [u64; 3] = [(); 3].map(|()| next_epoch(dir.path()).unwrap());
        assert!(epochs.is_sorted_by(|earlier, later| earlier < later), "{epochs:?}");
    }

    #[test]
    fn no_link_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", dir.path().join(DATA)).unwrap();
        std::os::unix::fs::symlink("elsewhere", dir.path().join("epoch")).unwrap();
        assert!(directory(dir.path(), DATA).is_err() && next_epoch(dir.path()).is_err());
        assert!(!dir.path().join("elsewhere").exists());
    }
}

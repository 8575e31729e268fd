//! Who may use the files and folders of a directory target: the directory's owner, and its group if that may write to the directory.
//!
//! That applies whoever writes them, and with whatever umask. Otherwise one backup by root, or by another member of the
//! group, would lock the others out. Failures are ignored, since some file servers have no modes, and a folder may be
//! missing or another member's.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use cairn_tls::private;
use rustix::fs::{Mode, OFlags, openat};

fn is_shared(root: &Metadata) -> bool {
    root.mode() & 0o020 != 0
}

fn closed(root: &Metadata) -> u32 {
    if is_shared(root) {
        private::OTHERS
    } else {
        private::GROUP_AND_OTHERS
    }
}

/// Opens a path without following symbolic links below the root: another user could plant one to make root change an
/// unrelated file.
fn open_below(root: &Path, path: &Path) -> io::Result<File> {
    let flags: OFlags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::open(root)?;
    for name in path.strip_prefix(root).map_err(io::Error::other)? {
        file = openat(&file, name, flags, Mode::empty())?.into();
    }
    Ok(file)
}

/// Removes other users' permissions from an existing file or folder.
pub(crate) fn restrict(root: &Path, path: &Path) {
    if let (Ok(root), Ok(file)) = (fs::metadata(root), open_below(root, path)) {
        let _ = private::restrict(&file, closed(&root));
    }
}

/// Gives a file that was just created its owner, group and mode.
pub(crate) fn adopt(root: &Path, file: &File) {
    let (Ok(root), Ok(own)) = (fs::metadata(root), file.metadata()) else {
        return;
    };
    let mut mode: u32 = own.mode() & !closed(&root);
    if is_shared(&root) && (own.gid() == root.gid() || fchown(file, None, Some(root.gid())).is_ok()) {
        mode |= (mode & 0o700) >> 3;
    }
    let _ = file.set_permissions(Permissions::from_mode(mode));
    // Only as root: some file servers let anybody give a file away, but only root could use it afterwards.
    if own.uid() == 0 && root.uid() != 0 {
        let _ = fchown(file, Some(root.uid()), None);
    }
}

/// Gives a folder that was just created its owner, group and mode.
pub(crate) fn adopt_folder(root: &Path, folder: &Path) {
    if let Ok(file) = open_below(root, folder) {
        adopt(root, &file);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use cairn_backup_core::Store as _;

    use super::*;
    use crate::Directory;

    fn write(root: &Path) {
        let store = Directory::open(root, std::time::Duration::MAX).unwrap();
        assert!(store.create("receipts/data/one", "x".into(), None).wait().unwrap());
    }

    #[test]
    fn what_anybody_writes_is_for_the_directorys_owner_and_its_writing_group() {
        for (mode, of_folder, of_file) in [(0o755, 0o700, 0o600), (0o775, 0o770, 0o660)] {
            let folder = tempfile::tempdir().unwrap();
            // Only root can.
            let _ = chown(&folder, Some(5001), Some(5000));
            fs::set_permissions(&folder, Permissions::from_mode(mode)).unwrap();
            write(folder.path());
            let root = fs::metadata(&folder).unwrap();
            for (name, mode) in [("receipts/data", of_folder), ("receipts/data/one", of_file)] {
                let own = fs::metadata(folder.path().join(name)).unwrap();
                assert_eq!((own.uid(), own.mode() & 0o777), (root.uid(), mode), "{name}");
                assert!(!is_shared(&root) || own.gid() == root.gid(), "{name}");
            }
        }
    }

    #[test]
    fn nothing_is_changed_through_a_link() {
        let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::set_permissions(&other, Permissions::from_mode(0o755)).unwrap();
        symlink(&other, folder.path().join("copies")).unwrap();
        write(folder.path());
        assert_eq!(fs::metadata(&other).unwrap().mode() & 0o777, 0o755);
    }
}

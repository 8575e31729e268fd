//! Keeps a program's data and keys from the other users of its machine: in files, and in core dumps.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The permissions of everybody but a file's owner.
pub const GROUP_AND_OTHERS: u32 = 0o077;
/// The permission bits of users who are neither a file's owner nor in its group.
pub const OTHERS: u32 = 0o007;

/// Removes these permission bits from a file or directory. It does nothing on Windows, which has no modes.
///
/// # Errors
/// If the process does not own it, or it is a directory like `/tmp`, which all users need.
#[cfg_attr(not(unix), expect(unused_variables, reason = "there are no modes"))]
pub fn restrict(file: &File, permissions: u32) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        const STICKY: u32 = 0o1000;
        let mode: u32 = file.metadata()?.permissions().mode();
        if mode & permissions != 0 {
            if mode & STICKY != 0 {
                return Err(io::Error::other("it is a directory for all users"));
            }
            file.set_permissions(fs::Permissions::from_mode(mode & !permissions))?;
        }
    }
    Ok(())
}

/// Creates a directory unless it exists, and closes it to everybody but its owner.
///
/// # Errors
/// If it cannot be created, or as for [`restrict`].
pub fn directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    restrict(&File::open(path)?, GROUP_AND_OTHERS)
}

/// Keeps this process's memory out of core dumps, unless `CAIRN_CORE_DUMPS` is `1`. Call it before anything secret is read.
///
/// A limit on the dump's size would not do, because the kernel ignores it for a crash collector's pipe. Nor would leaving out
/// some buffers: plaintext passes through the heap, and keys through registers. A program that this one starts is dumpable
/// again, but inherits the filter, with which its dump has no memory.
pub fn forbid_core_dumps() {
    #[cfg(target_os = "linux")]
    if std::env::var_os("CAIRN_CORE_DUMPS").is_none_or(|value| value != "1") {
        use rustix::process::{DumpableBehavior, set_dumpable_behavior};
        // Write the filter first, because a non-dumpable process's `/proc` files belong to root. A kernel without core
        // dumps lacks the file.
        let _ = fs::write("/proc/self/coredump_filter", "0");
        if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
            eprintln!("warning: cannot turn core dumps off: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_directory_is_closed_unless_all_users_need_it() {
        let folder = tempfile::tempdir().unwrap();
        for (before, after, is_closed) in [(0o755, 0o700, true), (0o500, 0o500, true), (0o1777, 0o1777, false)] {
            fs::set_permissions(&folder, fs::Permissions::from_mode(before)).unwrap();
            assert_eq!(directory(folder.path()).is_ok(), is_closed);
            assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o7777, after);
        }
    }
}

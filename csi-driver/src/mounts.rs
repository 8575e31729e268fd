//! Reads the mount table, and mounts and unmounts paths.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{major, minor};

/// A line of `/proc/self/mountinfo`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The filesystem's device: major and minor number.
    pub(crate) device: (u64, u64),
    /// The path within the filesystem that is the root of this mount.
    root: PathBuf,
    /// The mount point.
    point: PathBuf,
    /// The per-mount options, as opposed to the filesystem's.
    pub(crate) options: Vec<String>,
    pub(crate) filesystem: String,
    /// The superblock's options, which all mounts of the filesystem share.
    pub(crate) filesystem_options: Vec<String>,
}

impl Mount {
    pub(crate) fn is_read_only(&self) -> bool {
        self.options.iter().any(|option| option == "ro")
    }

    /// Whether this is a read-write mount whose filesystem has turned read-only. Recent kernels keep `rw` for such an
    /// ext4, and add `emergency_ro`.
    pub(crate) fn has_turned_read_only(&self) -> bool {
        let is_sign = |option: &String| ["ro", "emergency_ro"].contains(&option.as_str());
        !self.is_read_only() && self.filesystem_options.iter().any(is_sign)
    }
}

/// The topmost mount at `path`.
pub(crate) fn at(path: &Path) -> io::Result<Option<Mount>> {
    Ok(all()?.into_iter().rev().find(|mount| mount.point == path))
}

/// The mount points of a device: mounts of its filesystem, and bind mounts of its device node.
pub(crate) fn of_device(numbers: (u64, u64), device: &Path) -> io::Result<Vec<PathBuf>> {
    let is_file = |mount: &Mount| {
        ["devtmpfs", "tmpfs"].contains(&mount.filesystem.as_str()) && mount.root.file_name() == device.file_name()
    };
    let shown = all()?
        .into_iter()
        .filter(|mount| mount.device == numbers || is_file(mount));
    Ok(shown.map(|mount| mount.point).collect())
}

/// The first mount of a device's filesystem as a whole.
pub(crate) fn first<'a>(table: &'a [Mount], device: &Path) -> Option<&'a Mount> {
    let numbers: (u64, u64) = device_numbers(device).ok()?;
    table
        .iter()
        .find(|mount| mount.device == numbers && mount.root == Path::new("/"))
}

/// The first mount point of a device's whole filesystem, if it is writable.
pub(crate) fn writable(table: &[Mount], device: &Path) -> Option<PathBuf> {
    let mount: &Mount = first(table, device)?;
    (!mount.is_read_only() && !mount.has_turned_read_only()).then(|| mount.point.clone())
}

pub(crate) fn all() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read_to_string("/proc/self/mountinfo")?))
}

pub(crate) fn parse(table: &str) -> Vec<Mount> {
    let path = |field: &str| PathBuf::from(OsStr::from_bytes(&unescape(field)));
    let options = |field: &str| field.split(',').map(str::to_owned).collect();
    let mount = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        let (major, minor) = fields.next()?.split_once(':')?;
        let device = match crate::btrfs::device_in(line) {
            Some(own) => numbers_of(own),
            None => (major.parse().ok()?, minor.parse().ok()?),
        };
        let (root, point) = (path(fields.next()?), path(fields.next()?));
        let of_mount = options(fields.next()?);
        let mut fields = fields.skip_while(|field| *field != "-").skip(1);
        Some(Mount {
            device,
            root,
            point,
            options: of_mount,
            filesystem: fields.next()?.to_owned(),
            filesystem_options: options(fields.nth(1).unwrap_or_default()),
        })
    };
    table.lines().filter_map(mount).collect()
}

/// Decodes a field of the mount table, in which white space is written as a backslash and three octal digits.
fn unescape(field: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field.as_bytes();
    while let [first, others @ ..] = rest {
        let code = others.get(..3).and_then(|code| std::str::from_utf8(code).ok());
        let code = code.and_then(|code| u8::from_str_radix(code, 8).ok());
        match code.filter(|_| *first == b'\\') {
            Some(code) => {
                bytes.push(code);
                rest = &others[3..];
            }
            None => {
                bytes.push(*first);
                rest = others;
            }
        }
    }
    bytes
}

/// The major and minor number of the device node at `path`.
pub(crate) fn device_numbers(path: &Path) -> io::Result<(u64, u64)> {
    Ok(numbers_of(fs::metadata(path)?.rdev()))
}

const fn numbers_of(device: u64) -> (u64, u64) {
    (major(device), minor(device))
}

/// Bind-mounts `source`, a directory or a file, at `target`.
pub(crate) fn bind(source: &Path, target: &Path, is_read_only: bool) -> io::Result<()> {
    let none: Option<&str> = None;
    mount(Some(source), target, none, MsFlags::MS_BIND, none)?;
    if is_read_only && let Some(mounted) = at(target)? {
        // A remount clears the flags that it does not repeat.
        let kept = mounted.options.iter().filter_map(|option| flag(option));
        let flags = kept.fold(
            MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY,
            |all, flag| all | flag,
        );
        mount(none, target, none, flags, none)?;
    }
    Ok(())
}

fn flag(option: &str) -> Option<MsFlags> {
    Some(match option {
        "nosuid" => MsFlags::MS_NOSUID,
        "nodev" => MsFlags::MS_NODEV,
        "noexec" => MsFlags::MS_NOEXEC,
        "noatime" => MsFlags::MS_NOATIME,
        "nodiratime" => MsFlags::MS_NODIRATIME,
        "relatime" => MsFlags::MS_RELATIME,
        _ => return None,
    })
}

/// Unmounts everything at `path`. Succeeds if nothing is mounted there.
pub(crate) fn unmount(path: &Path) -> io::Result<()> {
    while at(path)?.is_some() {
        match umount2(path, MntFlags::UMOUNT_NOFOLLOW) {
            // `EINVAL` and `ENOENT` mean that another process has unmounted it first.
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(Errno::EBUSY) => return Err(io::Error::other(format!("{} is in use", path.display()))),
            // A filesystem whose device is dead is unmounted lazily.
            Err(_) => umount2(path, MntFlags::MNT_DETACH)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "22 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
        40 22 7:3 / /mnt/a\\040b rw,nosuid shared:5 master:2 - ext4 /dev/loop3 rw\n\
        41 40 7:4 / /mnt/a\\040b ro - xfs /dev/loop4 ro\n";

    #[test]
    fn a_filesystem_that_has_turned_read_only_differs_from_one_that_was_mounted_so() {
        for (of_mount, of_filesystem, expected) in [
            ("rw", "rw,errors=remount-ro", false),
            ("ro", "ro,errors=remount-ro", false),
            ("rw", "ro,errors=remount-ro", true),
            ("rw", "rw,errors=remount-ro,emergency_ro", true),
        ] {
            let line = format!("40 22 7:3 / /mnt {of_mount} - ext4 /dev/loop3 {of_filesystem}");
            assert_eq!(parse(&line)[0].has_turned_read_only(), expected, "{line}");
        }
    }

    #[test]
    fn a_table_is_read() {
        let mounts = parse(TABLE);
        assert_eq!(mounts.len(), 3);
        let last = &mounts[2];
        assert_eq!((last.device, last.filesystem.as_str()), ((7, 4), "xfs"));
        assert_eq!(
            (&last.options[..], &last.filesystem_options[..]),
            (&["ro".to_owned()][..], &["ro".to_owned()][..])
        );
        assert_eq!(last.point, Path::new("/mnt/a b"));
    }
}

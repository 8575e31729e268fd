//! `cairn copy`: makes a directory or a device equal to another one, in passes, and reads back all that it wrote.

mod attributes;
mod content;
mod flags;
mod rsync;
#[cfg(test)]
mod tests;
mod tree;

use std::cell::Cell;
use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client::sysfs;
use nix::sys::stat::{major, minor};
use serde_json::{Value, json};

use super::protocol::{Pass, Report};
use crate::args::CopyArgs;
use crate::error::CliError;
use content::Pair;
use tree::Tree;

/// A progress callback: the current step, the bytes done, and the bytes in total.
type Progress<'a> = &'a dyn Fn(&str, u64, u64);

pub(crate) fn run(source: &Path, target: &Path, args: &CopyArgs) -> Result<(), CliError> {
    let devices: &Path = Path::new("/sys/dev/block");
    let answer: Value = if args.sector_sizes {
        json!([source, target].map(|path| sector_bytes(devices, path)))
    } else if args.is_encrypted {
        json!(folder(devices, source).is_some_and(|device| is_encrypted(&device)))
    } else if args.sees_trusted_attributes {
        json!(attributes::sees_trusted(target))
    } else {
        return serve(source, target, args);
    };
    writeln!(io::stdout(), "{answer}").map_err(|error| CliError::failed(error.to_string(), ""))
}

/// The sysfs directory of the block device at `path`, or of the one that stores it. ZFS, Btrfs and network filesystems
/// have none.
fn folder(devices: &Path, path: &Path) -> Option<PathBuf> {
    let found: Metadata = fs::metadata(path).ok()?;
    let number: u64 = if found.file_type().is_block_device() {
        found.rdev()
    } else {
        found.dev()
    };
    Some(devices.join(format!("{}:{}", major(number), minor(number))))
}

/// The logical sector size.
fn sector_bytes(devices: &Path, path: &Path) -> Option<u32> {
    let device: PathBuf = folder(devices, path)?;
    // A partition has no `queue` directory, so its disk's is used.
    ["queue", "../queue"]
        .iter()
        .find_map(|queue| sysfs::text(&device.join(queue).join("logical_block_size")).parse().ok())
}

/// Whether this device, or any below it, is a dm-crypt device. cryptsetup also creates verity and integrity devices,
/// which do not encrypt.
fn is_encrypted(device: &Path) -> bool {
    let uuid: String = sysfs::text(&device.join("dm/uuid"));
    let kind: Option<&str> = uuid.strip_prefix("CRYPT-").and_then(|rest| rest.split('-').next());
    let below: PathBuf = device.join("slaves");
    kind.is_some_and(|kind| !["VERITY", "INTEGRITY"].contains(&kind))
        || sysfs::names(&below).iter().any(|name| is_encrypted(&below.join(name)))
}

/// Runs one copy pass for each line on stdin, and reports on stdout.
fn serve(source: &Path, target: &Path, args: &CopyArgs) -> Result<(), CliError> {
    // A write error is ignored: if the reader is gone, stdin ends too.
    let tell = |report: Report| drop(writeln!(io::stdout(), "{}", json!(report)));
    let due: Cell<Instant> = Cell::new(Instant::now());
    let progress = |what: &str, done: u64, all: u64| {
        if Instant::now() >= due.get() {
            due.set(Instant::now() + Duration::from_millis(200));
            tell(Report::Progress(what.to_owned(), done, all));
        }
    };
    let mut tree = Tree::new(source, target);
    tree.may_drop.system_attributes = args.ignore_system_attributes;
    tree.may_drop.inode_flags = args.ignore_inode_flags;
    for line in io::stdin().lines().map_while(Result::ok) {
        let pass: Pass = serde_json::from_str(&line).map_err(|error| {
            CliError::failed(
                format!("no such pass: {error}"),
                "use the `cairn` of the installed release",
            )
        })?;
        let done: io::Result<u64> = if source.is_dir() {
            tree.pass(pass, &progress)
        } else {
            device(source, target, &progress)
        };
        tell(match done {
            Ok(bytes) => Report::Done(bytes),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Report::Unsupported(error.to_string()),
            Err(error) => Report::Failed(error.to_string()),
        });
    }
    Ok(())
}

fn is_nfs(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|found| found.f_type == rustix::fs::NFS_SUPER_MAGIC)
}

/// Copies a block device. Changes to it are not tracked, so each pass reads all of it.
fn device(source: &Path, target: &Path, progress: Progress<'_>) -> io::Result<u64> {
    let pair = Pair::open(source, target)?;
    let (bytes, capacity): (u64, u64) = (content::length(&pair.source)?, content::length(&pair.target)?);
    if capacity < bytes {
        return Err(io::Error::other(format!(
            "the old device has {bytes} bytes, the new one only {capacity}"
        )));
    }
    pair.source.sync_all()?;
    content::drop_cache(&pair.source)?;
    pair.update(bytes, &|done| progress("copying", done, bytes))
        .map(|()| bytes)
}

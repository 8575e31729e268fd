//! Operations on local disks: wraps the reactor's disk helpers with checks before anything is written, a progress bar
//! and readable errors.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;
use cairn_format::superblock::DEVICE_BYTES_MIN;
use cairn_reactor::DiskError;
use cairn_reactor::disk::{self, FormatOptions};
use nix::sys::statvfs::statvfs;

use crate::args::FormatArgs;
use crate::error::{CliError, Kind};
use crate::progress::ByteBar;
use crate::views::{ClearedView, FormattedView, LocalDiskView};

/// Formats a device or a file, showing progress.
pub(crate) fn format(args: &FormatArgs) -> Result<FormattedView, CliError> {
    let (path, size): (&Path, Option<ByteSize>) = (&args.path, args.size);
    let found = fs::metadata(path).ok();
    if found.is_none() && size.is_none() {
        return Err(CliError::new(
            Kind::NotFound,
            format!("'{}' does not exist", path.display()),
            "give --size to make a file, or name a device that exists (`lsblk` lists them)",
        ));
    }
    if let (Some(size), Some(regions @ 2..)) = (size, args.regions) {
        disk::check_regions(path, size.0, regions).map_err(of_disk)?;
    }
    let file_bytes = found.filter(fs::Metadata::is_file).map_or(0, |metadata| metadata.len());
    if let Some(size) = size.filter(|size| size.0 > file_bytes) {
        refuse_if_too_small(path, size)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        refuse_if_too_full(parent.unwrap_or(Path::new(".")), &[path.to_owned()], size)?;
    }
    let mut bar = None;
    let mut shown = 0;
    let options = FormatOptions {
        size,
        force: args.force,
        regions: args.regions,
        no_zero: args.no_zero,
        ..FormatOptions::default()
    };
    let superblock = disk::format(path, options, |done, total| {
        bar.get_or_insert_with(|| ByteBar::start(total, format!("writing {}", path.display())))
            .advance(done - shown);
        shown = done;
    });
    drop(bar);
    let superblock = superblock.map_err(of_disk)?;
    // The path is shown as absolute, ready for an engine's configuration.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    Ok(FormattedView {
        path: path.display().to_string(),
        disk_id: superblock.disk.to_string(),
        size_bytes: superblock.device_size,
        regions: superblock.regions,
    })
}

/// A warning if writes to the disk may need free space in the storage beneath it, as on a copy-on-write filesystem.
pub(crate) fn space_warning(path: &Path) -> Option<String> {
    let what: String = cairn_reactor::backing::needs_space(path)?;
    Some(format!(
        "warning: '{}' is {what}: its writes need free space beneath it, and wait while there is none. Reserve that space, or \
         use a plain device or a new file on ext4, XFS or btrfs",
        path.display()
    ))
}

/// Overwrites one unreadable block of a disk's log.
pub(crate) fn clear(path: &Path, at: u64) -> Result<ClearedView, CliError> {
    let superblock = disk::clear(path, at).map_err(of_disk)?;
    Ok(ClearedView {
        path: path.display().to_string(),
        disk_id: superblock.disk.to_string(),
        at,
    })
}

/// Whether `path` is missing or contains only zeros, as after an interrupted format. The engine judges anything else.
pub(crate) fn is_blank(path: &Path) -> bool {
    !path.exists() || matches!(disk::recognise(path), Ok(None))
}

/// Refuses a size that is too small for a disk's log.
pub(crate) fn refuse_if_too_small(path: &Path, size: ByteSize) -> Result<(), CliError> {
    if size.0 >= DEVICE_BYTES_MIN {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Usage,
        format!(
            "{size} is too small for a disk at '{}': the least is {DEVICE_BYTES_MIN} bytes",
            path.display()
        ),
        "give at least 130MiB; some GiB make a useful disk",
    ))
}

/// Fails unless the filesystem of `directory` has the free space to extend each of its files `paths` to `size`.
pub(crate) fn refuse_if_too_full(directory: &Path, paths: &[PathBuf], size: ByteSize) -> Result<(), CliError> {
    let Some(first) = paths.first() else { return Ok(()) };
    let space = statvfs(directory).map_err(|error| {
        let (path, directory) = (first.display(), directory.display());
        CliError::failed(
            format!("'{path}' cannot be made: its directory '{directory}': {}", error.desc()),
            "make the directory first, or name another path",
        )
    })?;
    let free_bytes = space.blocks_available() * space.fragment_size();
    let taken = |path: &PathBuf| fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    let needed_bytes: u64 = paths
        .iter()
        .map(|path| size.0.saturating_sub(taken(path)))
        .fold(0, u64::saturating_add);
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    Err(CliError::failed(
        format!(
            "{} are needed for '{}'{}, but its file system has {} free",
            ByteSize(needed_bytes),
            first.display(),
            if paths.len() > 1 {
                format!(" and {} more like it", paths.len() - 1)
            } else {
                String::new()
            },
            ByteSize(free_bytes)
        ),
        "choose a smaller size or another file system",
    ))
}

/// Identifies a local disk's content. A read error is recorded in the result, so that a list can continue.
pub(crate) fn inspect(path: &PathBuf) -> LocalDiskView {
    let mut view = LocalDiskView {
        path: path.display().to_string(),
        content: "unreadable".to_owned(),
        size_bytes: fs::metadata(path)
            .ok()
            .filter(fs::Metadata::is_file)
            .map(|metadata| metadata.len()),
        disk_id: None,
        cluster_id: None,
        node_id: None,
        problem: None,
    };
    match disk::inspect(path) {
        Ok(superblock) => {
            let claimed = !superblock.is_unclaimed();
            view.content = "cairn".to_owned();
            view.size_bytes = Some(superblock.device_size);
            view.disk_id = Some(superblock.disk.to_string());
            view.cluster_id = claimed.then(|| superblock.cluster.to_string());
            view.node_id = claimed.then(|| superblock.node.to_string());
        }
        Err(DiskError::NotFormatted { .. }) => match disk::recognise(path) {
            Ok(found) => view.content = found.unwrap_or_else(|| "empty".to_owned()),
            Err(error) => view.problem = Some(error.to_string()),
        },
        Err(error) => view.problem = Some(error.to_string()),
    }
    view
}

/// Converts a disk error, and chooses its exit code. Most of these errors include their remedy already.
fn of_disk(error: DiskError) -> CliError {
    let kind = match &error {
        DiskError::Occupied { .. } | DiskError::Readable { .. } => Kind::Refused,
        DiskError::InUse { .. } => Kind::Conflict,
        DiskError::Open { source, .. } if source.kind() == std::io::ErrorKind::NotFound => Kind::NotFound,
        DiskError::Size { .. } | DiskError::NotADisk { .. } | DiskError::NotInLog { .. } => Kind::Usage,
        _ => Kind::Failed,
    };
    let remedy = match &error {
        DiskError::Occupied { .. } => {
            "look at what is there; if it is not needed any more, add --force: all of it is lost"
        }
        DiskError::Open { source, .. } if source.kind() == std::io::ErrorKind::PermissionDenied => {
            "run it as root, or as the owner of the disk"
        }
        DiskError::Readable { .. } => "start the engine again: it reads its entire log again",
        DiskError::NotInLog { .. } => "give the byte that the engine's message names",
        _ => "",
    };
    match error {
        DiskError::Occupied { path, found } => {
            CliError::new(kind, format!("'{}' holds {found}", path.display()), remedy)
        }
        error => CliError::new(kind, error.to_string(), remedy),
    }
}

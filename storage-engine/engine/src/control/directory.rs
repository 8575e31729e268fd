//! Adds or enlarges a disk that is a file in a directory.
//!
//! A directory looks empty while its filesystem is not mounted, and a new file there would fill the wrong filesystem and hide the old
//! disk. So no file is created in a directory that does not exist, or in the place of a disk that this engine misses. A person who knows
//! that the old file is gone for good leaves an empty one there. A mount point exists either way, so a pool also rules out the root filesystem.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::directory::{Amount, Change, disk_in};
use cairn_api::ids::DiskId;
use cairn_api::units::ByteSize;
use tonic::Status;

use crate::disks::directory::{self, Space};
use crate::disks::mount_table::MountTable;
use crate::disks::{DiskView, growth};
use crate::state::Engine;

/// A checked [`api::DirectoryDisk`].
pub(super) struct DirectoryDisk {
    directory: PathBuf,
    size: Amount,
    reserve: Amount,
    creates_directory: bool,
    refuses_root_filesystem: bool,
}

impl DirectoryDisk {
    pub(super) fn of(request: &api::AddDiskRequest) -> Result<Option<Self>, Status> {
        let Some(asked) = request.directory else {
            return Ok(None);
        };
        let directory: PathBuf = Path::new(&request.path).components().collect();
        let size: Option<Amount> = asked.size.and_then(api::SpaceAmount::get);
        let Some(size) = size.filter(|_| directory.is_absolute() && request.regions <= 1 && !request.change_pool)
        else {
            let rule: &str = "a disk in a directory needs an absolute path and a size, and has one region";
            return Err(Status::invalid_argument(format!("'{}': {rule}", request.path)));
        };
        Ok(Some(Self {
            directory,
            size,
            reserve: asked.reserve.and_then(api::SpaceAmount::get).unwrap_or(Amount::RESERVE),
            creates_directory: asked.create_directory,
            refuses_root_filesystem: asked.refuse_root_filesystem,
        }))
    }

    pub(super) fn file(&self) -> PathBuf {
        disk_in(&self.directory)
    }

    fn refuse(&self, reason: impl std::fmt::Display) -> Status {
        Status::failed_precondition(format!("'{}' {reason}", self.directory.display()))
    }

    fn failed(&self, error: &std::io::Error) -> Status {
        self.refuse(format_args!("cannot be used: {error}"))
    }

    /// Creates the disk's file unless it exists. This call blocks.
    pub(super) fn provide(&self, known: &[DiskView], data_dir: &Path) -> Result<(), Status> {
        let file: PathBuf = self.file();
        let length: Option<u64> = match file.metadata() {
            Ok(found) => Some(found.len()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(self.failed(&error)),
        };
        if length.is_some_and(|length| length > 0) {
            return directory::check_filesystem(&file).map_err(|reason| self.refuse(reason));
        }
        for slot in known.iter().filter(|slot| slot.config.path == file) {
            if slot.thread.is_some() {
                return Err(self.refuse(
                    "has lost the file of a disk that is still in use. Its replicas are lost when the engine stops, so move them away first: \
                     add another disk to the pool, and run `cairn disk remove`",
                ));
            }
            if length.is_none() {
                return Err(self.refuse(format_args!(
                    "had a disk, which is missing: mount its filesystem. If the file is gone for good, `touch {}` allows a new one",
                    file.display()
                )));
            }
        }
        let is_broken = |path: &&Path| path.is_symlink() && !path.exists();
        if let Some(link) = self.directory.ancestors().find(is_broken) {
            return Err(self.refuse(format_args!(
                "is behind the link {}, whose target the engine does not see: mount its filesystem, or name the target instead",
                link.display()
            )));
        }
        if !self.directory.is_dir() && !self.creates_directory {
            return Err(self.refuse("does not exist: mount its filesystem, or create the directory"));
        }
        let existing: &Path = self
            .directory
            .ancestors()
            .find(|path| path.exists())
            .unwrap_or(&self.directory);
        self.check_mounted(existing, data_dir)?;
        directory::check_filesystem(existing).map_err(|reason| self.refuse(reason))?;
        let space: Space = directory::remove_unfinished(&file)
            .and_then(|()| Space::of(existing))
            .map_err(|error| self.failed(&error))?;
        let size_bytes: u64 = self.size.of(space.size_bytes);
        cairn_reactor::disk::check_regions(&file, size_bytes, 1)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        space
            .check(size_bytes, 0, self.reserve)
            .map_err(|reason| self.refuse(reason))?;
        directory::create_directory(&self.directory)
            .and_then(|()| directory::create(&file, size_bytes))
            .map_err(|error| self.failed(&error))
    }

    fn check_mounted(&self, existing: &Path, data_dir: &Path) -> Result<(), Status> {
        let place: PathBuf = existing.canonicalize().map_err(|error| self.failed(&error))?;
        if self.refuses_root_filesystem && MountTable::read().is_on_root_filesystem(&place, data_dir) {
            return Err(self.refuse(
                "is on the node's root filesystem: mount its own, or set the pool's spec.directory.allowRootFilesystem",
            ));
        }
        Ok(())
    }

    /// Expands the disk to the requested size, and allocates any holes in its file. Shrinking is refused.
    pub(super) async fn resize(&self, engine: &Arc<Engine>, disk: DiskId, size_bytes: u64) -> Result<(), Status> {
        let file: PathBuf = self.file();
        let (space, allocated_bytes): (Space, u64) =
            tokio::task::block_in_place(|| Ok((Space::of(&file)?, file.metadata()?.blocks() * 512)))
                .map_err(|error| self.failed(&error))?;
        if allocated_bytes < size_bytes {
            let reason = |reason: directory::Unsuitable| self.refuse(format_args!("has a sparse file, and {reason}"));
            space.check(size_bytes, allocated_bytes, self.reserve).map_err(reason)?;
            tokio::task::block_in_place(|| directory::fill_holes(&file)).map_err(|error| self.failed(&error))?;
        }
        match self.size.change(size_bytes, space.size_bytes) {
            Change::None => Ok(()),
            Change::ShrinkTo(wanted) => Err(self.refuse(format_args!(
                "has a disk of {}, which stays in use and cannot shrink to {}",
                ByteSize(size_bytes),
                ByteSize(wanted)
            ))),
            Change::GrowTo(wanted) => {
                space
                    .check(wanted, allocated_bytes, self.reserve)
                    .map_err(|reason| self.refuse(reason))?;
                let grown = growth::grow(&engine.disks, disk, file, wanted).await;
                grown.map_err(|error| self.refuse(format_args!("has a disk that cannot grow now: {error}")))
            }
        }
    }
}

//! Stages, publishes, expands, unpublishes and unstages a volume on this node.
//!
//! Every operation is idempotent and may be killed between any two steps: a retry inspects the current state and does what is missing.

use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::filesystem::MountOptions;
use super::share::layout;
use super::{expansion, filesystem, read_only};
use crate::capability::{Access, Filesystem, Role, Use};
use crate::controller::size::signed;
use crate::crash;
use crate::device::{Device, Devices};
use crate::engine::Engines;
use crate::errors::{failed, ignore_missing};
use crate::kubelet;
use crate::mounts;
use crate::protocol::csi::VolumeUsage;
use crate::protocol::csi::volume_usage::Unit;
use crate::sector::SectorSize;

/// How long a volume's leader may take to serve the new size after an expansion.
const GROWTH_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a read-only mount waits for another node, which may only be replaying the journal. The kubelet asks again.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause between polls of a volume that is being expanded.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs `work`, which may wait for a disk, on a thread that may block.
async fn wait<T: Send + 'static>(work: impl FnOnce() -> Result<T, Status> + Send + 'static) -> Result<T, Status> {
    let worker = tokio::task::spawn_blocking(work);
    worker.await.map_err(|error| Status::internal(error.to_string()))?
}

async fn unmount(path: &Path) -> Result<(), Status> {
    let path = path.to_owned();
    wait(move || mounts::unmount(&path).map_err(failed(&path))).await
}

/// Where a volume is staged, and how.
#[derive(Clone, Copy)]
struct Staging<'a> {
    devices: &'a Devices,
    volume: &'a str,
    path: &'a Path,
    has_filesystem: bool,
    sector_size: Option<SectorSize>,
}

/// Attaches the volume as a block device and, unless it is raw, mounts its filesystem at `staging`. A new volume is
/// formatted with `mkfs_options`. After a final error the volume is detached, unless a pod uses it.
pub(super) async fn stage(
    devices: &Devices,
    volume: &str,
    staging: &Path,
    wanted: &Use,
    mkfs_options: &str,
    sector_size: Option<SectorSize>,
) -> Result<(), Status> {
    let mkfs_options = wanted.access.mkfs_options(mkfs_options)?;
    let place = Staging {
        devices,
        volume,
        path: staging,
        has_filesystem: wanted.access != Access::Block,
        sector_size,
    };
    let staged = place.attach(wanted, &mkfs_options).await;
    match &staged {
        Ok(()) => devices.finish(volume)?,
        Err(status) if kubelet::is_final(status) => {
            if let Err(error) = abandon(devices, volume, staging).await {
                tracing::warn!(volume, reason = error.message(), "the volume will be detached later");
            }
        }
        Err(_) => {}
    }
    staged
}

impl Staging<'_> {
    /// Keeps writers out while a filesystem is mounted read-only: the kernel would mix its cached metadata with a
    /// writer's changes.
    async fn protect_reader(self, role: Role) -> Result<(), Status> {
        if role == Role::Reader && self.has_filesystem {
            self.devices.claim(self.volume).exclude_writers(REPLAY_TIME_MAX).await?;
        }
        Ok(())
    }

    async fn open(self, role: Role) -> Result<Device, Status> {
        self.devices.begin(self.volume, self.path)?;
        self.protect_reader(role).await?;
        self.devices.open(self.volume, role, self.sector_size).await
    }

    async fn attach(self, wanted: &Use, mkfs_options: &[&str]) -> Result<(), Status> {
        let Self {
            devices, volume, path, ..
        } = self;
        let mut device = match devices.find(volume).await? {
            Some(device) if !device.is_fenced && device.role == wanted.role() => {
                // Writers are excluded again: a reader's device outlives a forced detachment, and may be from a release
                // that excluded none.
                self.protect_reader(device.role).await?;
                device
            }
            Some(device) if !device.is_fenced && is_published(&device.path, path)? => {
                let access = match device.role {
                    Role::Reader => "read-only",
                    Role::Writer => "read-write",
                    Role::Sharer => "as ReadWriteMany",
                };
                return Err(Status::failed_precondition(format!(
                    "a pod on this node uses volume {volume} {access}: the access mode cannot change until that pod has ended"
                )));
            }
            _ => {
                // Removes the remains of an earlier staging, if any: its device is dead, or has another access mode.
                unmount(path).await?;
                devices.close(volume).await?;
                self.open(wanted.role()).await?
            }
        };
        let Access::Mount { filesystem, flags } = &wanted.access else {
            return Ok(());
        };
        fs::create_dir_all(path).map_err(failed(path))?;
        let numbers = mounts::device_numbers(&device.path).map_err(failed(&device.path))?;
        let mounted = mounts::at(path).map_err(failed(path))?;
        if mounted.as_ref().is_none_or(|mounted| mounted.device != numbers) {
            if mounted.is_some() {
                unmount(path).await?;
            }
            let options = MountOptions {
                volume,
                mkfs: mkfs_options,
                flags,
            };
            let mounted =
                filesystem::mount(devices, &device.path, path, *filesystem, options, wanted.is_read_only).await;
            match mounted {
                Err(problem) if wanted.is_read_only && problem.code() == Code::Internal => {
                    tracing::info!(
                        volume,
                        problem = problem.message(),
                        "the filesystem's journal must be replayed first"
                    );
                    device = self.recover(*filesystem).await?;
                    filesystem::mount(devices, &device.path, path, *filesystem, options, true).await?;
                }
                mounted => mounted?,
            }
            crash::point("mounted");
        }
        if wanted.is_read_only || flags.iter().flat_map(|flag| flag.split(',')).any(|flag| flag == "ro") {
            return Ok(());
        }
        expansion::attempt(devices, volume, &device.path, path, filesystem.name()).await;
        Ok(())
    }

    /// Replays a filesystem's journal, which a read-only mount cannot do after a crash or in a snapshot. Attaches and
    /// mounts the volume read-write for a moment, and returns a new read-only device.
    async fn recover(self, filesystem: Filesystem) -> Result<Device, Status> {
        self.devices.close(self.volume).await?;
        self.devices.begin(self.volume, self.path)?;
        match self.devices.claim(self.volume).take_when_free(REPLAY_TIME_MAX).await {
            // Another reader has replayed the journal meanwhile, and keeps writers out.
            Err(refusal) if refusal.code() == Code::FailedPrecondition => return self.open(Role::Reader).await,
            taken => taken?,
        };
        let device = self.open(Role::Writer).await?;
        let options: MountOptions<'_> = MountOptions {
            volume: self.volume,
            ..MountOptions::default()
        };
        filesystem::mount(self.devices, &device.path, self.path, filesystem, options, false).await?;
        unmount(self.path).await?;
        self.devices.close(self.volume).await?;
        self.open(Role::Reader).await
    }
}

/// Whether the device, or its filesystem that is staged at `staging`, is published to a pod.
fn is_published(device: &Path, staging: &Path) -> Result<bool, Status> {
    let numbers = match mounts::device_numbers(device) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        numbers => numbers.map_err(failed(device))?,
    };
    let shown = mounts::of_device(numbers, device).map_err(failed(device))?;
    Ok(read_only::is_over(device) || shown.iter().any(|place| place != staging))
}

/// Detaches a volume that the kubelet believes was never staged, unless a pod still uses it from an earlier staging.
pub(super) async fn abandon(devices: &Devices, volume: &str, staging: &Path) -> Result<(), Status> {
    if !devices.is_known(volume) {
        return Ok(());
    }
    if let Some(device) = devices.find(volume).await? {
        read_only::end(&device.path).await?;
        if is_published(&device.path, staging)? {
            return devices.finish(volume);
        }
    }
    // The marker lets a later reconciliation find the volume if it cannot be detached now.
    devices.begin(volume, staging)?;
    unstage(devices, volume, staging).await?;
    tracing::info!(volume, "detached the volume, because staging failed");
    Ok(())
}

/// Unmounts the volume, and detaches it.
pub(super) async fn unstage(devices: &Devices, volume: &str, staging: &Path) -> Result<(), Status> {
    crate::freezer::thaw_abandoned(devices.folder(volume))
        .await
        .map_err(|_| Status::unavailable(format!("volume {volume} is frozen for a snapshot")))?;
    let path = staging.to_owned();
    wait(move || {
        if mounts::at(&path).map_err(failed(&path))?.is_some() {
            // A container that the kubelet has not stopped yet may still have the filesystem mounted, so its writes so
            // far are flushed. That fails on a dead device, where nothing can be saved.
            let _ = fs::File::open(&path).map(|folder| nix::unistd::syncfs(&folder));
        }
        mounts::unmount(&path).map_err(failed(&path))
    })
    .await?;
    crash::point("unmounted");
    devices.close(volume).await
}

/// Bind-mounts the staged volume at a pod's target path.
pub(super) async fn publish(
    devices: &Devices,
    volume: &str,
    staging: &Path,
    target: &Path,
    wanted: &Use,
) -> Result<(), Status> {
    let device = devices.find(volume).await?.filter(|device| !device.is_fenced);
    let missing = || Status::failed_precondition(format!("volume {volume} is not staged at {}", staging.display()));
    let mut device = device.ok_or_else(missing)?;
    let is_block = wanted.access == Access::Block;
    if is_block && wanted.is_read_only {
        device.path = read_only::over(&device.path).await?;
    }
    if is_block {
        // The kubelet attaches a loop device of its own to a raw block volume.
        crate::device_nodes::prepare_loop().await;
    }
    let numbers = mounts::device_numbers(&device.path).map_err(failed(&device.path))?;
    if !is_block
        && mounts::at(staging)
            .map_err(failed(staging))?
            .is_none_or(|mount| mount.device != numbers)
    {
        return Err(missing());
    }
    if let Some(mounted) = mounts::at(target).map_err(failed(target))? {
        let shown = if is_block {
            mounts::device_numbers(target).map_err(failed(target))?
        } else {
            mounted.device
        };
        if shown == numbers && (is_block || mounted.is_read_only() == wanted.is_read_only) {
            return Ok(());
        }
        unmount(target).await?;
    }
    if wanted.is_exclusive {
        let shown = mounts::of_device(numbers, &device.path).map_err(failed(target))?;
        if let Some(other) = shown.iter().find(|place| *place != staging && *place != target) {
            let other = other.display();
            return Err(Status::failed_precondition(format!(
                "volume {volume} is limited to one pod, and is already published at {other}"
            )));
        }
    }
    if device.role == Role::Sharer && !wanted.is_read_only {
        match devices.rejoin(volume, &device.path).await {
            // This node was fenced. The kubelet does not stage a volume again while a pod waits for it, so that is done
            // here.
            Err(refusal) if refusal.code() == Code::FailedPrecondition && !is_published(&device.path, staging)? => {
                device = devices.reopen(volume, staging).await?;
            }
            rejoined => rejoined?,
        }
    }
    let source = if is_block {
        make_file(target).map_err(failed(target))?;
        device.path
    } else {
        fs::create_dir_all(target).map_err(failed(target))?;
        let root: PathBuf = staging.to_owned();
        wait(move || layout::visible(&root).map_err(failed(&root))).await?
    };
    mounts::bind(&source, target, wanted.is_read_only && !is_block).map_err(failed(target))?;
    crash::point("shown");
    Ok(())
}

/// Creates an empty file onto which a device node can be bind-mounted.
fn make_file(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::OpenOptions::new().create(true).append(true).open(path).map(|_| ())
}

/// Unmounts the volume from a pod's target path, and removes that path.
pub(super) async fn unpublish(devices: &Devices, volume: &str, target: &Path) -> Result<(), Status> {
    unmount(target).await?;
    if let Some(device) = devices.find(volume).await? {
        read_only::end(&device.path).await?;
    }
    crash::point("hidden");
    let removed = match fs::symlink_metadata(target) {
        Ok(found) if found.is_dir() => fs::remove_dir(target),
        Ok(_) => fs::remove_file(target),
        Err(error) => Err(error),
    };
    ignore_missing(removed).map_err(failed(target))
}

/// Expands the device, and the filesystem at `path` if there is one, to the volume's size. Returns that size in bytes.
pub(super) async fn expand(devices: &Devices, engines: &Engines, volume: &str, path: &Path) -> Result<u64, Status> {
    if !path.try_exists().map_err(failed(path))? || devices.find(volume).await?.is_none() {
        let path = path.display();
        return Err(Status::not_found(format!(
            "volume {volume} is not at {path} on this node"
        )));
    }
    let bytes = served_bytes(engines, volume).await?;
    let Device { path: device, .. } = devices.grow(volume, bytes).await?;
    read_only::grow(&device).await?;
    if path.is_dir()
        && let Some(mounted) = mounts::at(path).map_err(failed(path))?
        && !mounted.is_read_only()
    {
        filesystem::grow(&device, path, &mounted.filesystem).await?;
    }
    Ok(bytes)
}

/// Waits until the volume's leader serves its whole size, and returns that. The kernel would accept any size, and its
/// writes beyond the served end would fail.
async fn served_bytes(engines: &Engines, volume: &str) -> Result<u64, Status> {
    let deadline = Instant::now() + GROWTH_TIME_MAX;
    loop {
        let found = engines.volume(volume).await?;
        if found.served_bytes >= found.size_bytes {
            return Ok(found.size_bytes);
        }
        if Instant::now() > deadline {
            return Err(Status::unavailable(format!("volume {volume} is still being expanded")));
        }
        sleep(PAUSE).await;
    }
}

/// The usage of the volume at `path`: bytes and inodes for a filesystem, and only the size for a raw device.
pub(super) async fn usage(path: PathBuf) -> Result<Vec<VolumeUsage>, Status> {
    wait(move || {
        let not_there = |error| Status::not_found(format!("no volume at {}: {error}", path.display()));
        let found = fs::metadata(&path).map_err(not_there)?;
        let is_missing = if found.is_dir() {
            mounts::at(&path).map_err(failed(&path))?.is_none()
        } else {
            !found.file_type().is_block_device()
        };
        if is_missing {
            // The path is on the node's own filesystem, whose usage must not be reported as the volume's.
            return Err(Status::not_found(format!("no volume is shown at {}", path.display())));
        }
        if !found.is_dir() {
            let size = fs::File::open(&path).and_then(|mut file| io::Seek::seek(&mut file, io::SeekFrom::End(0)));
            let total = signed(size.map_err(failed(&path))?);
            let unit = Unit::Bytes.into();
            return Ok(vec![VolumeUsage {
                total,
                unit,
                ..VolumeUsage::default()
            }]);
        }
        let counts = statvfs(&path).map_err(|error| failed(&path)(error.into()))?;
        let usage = |unit: Unit, scale: u64, total: u64, free: u64, available: u64| VolumeUsage {
            available: signed(available * scale),
            total: signed(total * scale),
            used: signed(total.saturating_sub(free) * scale),
            unit: unit.into(),
        };
        let (blocks, files) = (counts.fragment_size(), 1);
        Ok(vec![
            usage(
                Unit::Bytes,
                blocks,
                counts.blocks(),
                counts.blocks_free(),
                counts.blocks_available(),
            ),
            usage(
                Unit::Inodes,
                files,
                counts.files(),
                counts.files_free(),
                counts.files_available(),
            ),
        ])
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_left_where_a_volume_was_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("device");
        make_file(&file).unwrap();
        for path in [folder.path().to_owned(), file, folder.path().join("missing")] {
            let refused = usage(path.clone()).await.unwrap_err();
            assert_eq!(refused.code(), Code::NotFound, "{}: {refused}", path.display());
        }
    }
}

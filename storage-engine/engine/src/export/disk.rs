//! Opens a disk for reading, and reads its regions.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{Failure, Kind};
use cairn_export::{Device, Region, derive_superblock};
use cairn_format::superblock::{ChooseError, Superblock};
use cairn_reactor::{DiskError, ReadOnlyDisk};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct OpenDisk {
    pub(super) path: PathBuf,
    device: Blocks,
    superblock: Superblock,
    /// Both superblocks are lost, so this one is derived from the segments, and names no cluster.
    pub(super) is_derived: bool,
}

struct Blocks(ReadOnlyDisk);

impl Device for Blocks {
    fn read(&self, offset: u64, length: usize) -> Option<Bytes> {
        self.0.read(offset, length).ok()
    }
}

impl OpenDisk {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let device = Blocks(ReadOnlyDisk::open(path).map_err(|error| refusal(&error))?);
        let (superblock, is_derived): (Superblock, bool) = match device.0.superblock(path) {
            Ok(superblock) => (superblock, false),
            Err(error) => {
                let derived: Option<Superblock> = is_erased(&error)
                    .then(|| derive_superblock(&device, device.0.size_bytes()))
                    .flatten();
                (derived.ok_or_else(|| refusal(&error))?, true)
            }
        };
        Ok(Self {
            path: path.to_owned(),
            device,
            superblock,
            is_derived,
        })
    }

    /// Opens a disk as soon as its engine has closed it.
    pub(super) fn await_release(path: &Path) -> Result<Self, Failure> {
        let begun = Instant::now();
        loop {
            match Self::open(path) {
                Err(failure) if failure.kind == Kind::Conflict && begun.elapsed() < RELEASE_TIMEOUT => {}
                opened => return opened,
            }
        }
    }

    pub(super) const fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    pub(super) fn regions(&self) -> Result<Vec<Region<'_>>, Failure> {
        let own: &Superblock = self.superblock();
        let read = |number: u8| {
            Region::read(
                &self.device,
                own.disk.region(number),
                own.region_start(number),
                own.geometry,
            )
        };
        (0..own.regions).map(read).collect::<Result<_, _>>().map_err(|newer| {
            let what = format!("a newer release has written disk {}: {newer}", self.path.display());
            Failure::failed(what, "export it with that release")
        })
    }
}

/// Whether the error means that no superblock is left, as opposed to one that is readable but not acceptable.
fn is_erased(error: &DiskError) -> bool {
    match error {
        DiskError::NotFormatted { .. } | DiskError::Io { .. } => true,
        DiskError::CorruptSuperblock { source, .. } => {
            matches!(&**source, ChooseError::Neither { first, second } if !first.is_newer() && !second.is_newer())
        }
        _ => false,
    }
}

fn refusal(error: &DiskError) -> Failure {
    let (kind, remedy): (Kind, &str) = match error {
        DiskError::InUse { path, holder } => {
            let pid: String = holder.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
            let what = format!("disk {} is in use by an engine or another process{pid}", path.display());
            return Failure::new(
                Kind::Conflict,
                what,
                "stop its engine first, with --stop-engine on Kubernetes: a disk that changes cannot be exported",
            );
        }
        // The error's own message would suggest formatting the disk.
        DiskError::NotFormatted { path, found } => {
            let what = format!("{} is not a Cairn disk: it holds {found}", path.display());
            return Failure::failed(what, "`cairn disk list PATH...` shows which devices are Cairn disks");
        }
        DiskError::Open { source, .. } if source.kind() == ErrorKind::NotFound => {
            (Kind::NotFound, "`lsblk` lists devices")
        }
        DiskError::Open { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            (Kind::Failed, "run it as root, or as the owner of the disk")
        }
        DiskError::NotADisk { .. } => (Kind::Usage, "name the disk itself"),
        _ => (Kind::Failed, ""),
    };
    Failure::new(kind, error.to_string(), remedy)
}

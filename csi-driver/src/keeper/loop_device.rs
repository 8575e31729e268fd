//! A loop device on the FUSE file that exposes the volume.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use fuser::{BackgroundSession, Config, MountOption, Session};

use super::fuse::VolumeFile;
use super::isolate::Root;
use super::link::Link;
use super::plan::Plan;
use super::{Device, Keeper};
use crate::device_nodes;

/// How often `losetup` is tried where `/dev` is a static copy.
const ATTEMPTS_MAX: u32 = 8;
/// The FUSE mount point, in the keeper's private root.
const FOLDER: &str = "volume";

/// A loop device and the FUSE file behind it.
pub(super) struct LoopDevice {
    link: Arc<Link>,
    size_bytes: Arc<AtomicU64>,
    /// The file's path before the keeper switches to its private root. `path` is that afterwards.
    early_path: PathBuf,
    path: PathBuf,
    is_read_only: bool,
    sector_bytes: u32,
    /// The FUSE session, whose threads serve the file until it is dropped.
    _session: BackgroundSession,
}

impl LoopDevice {
    /// Mounts the FUSE file. Its I/O waits until there is a connection to the engine.
    pub(super) fn open(plan: &Plan, root: &Root) -> Result<Self> {
        let link = Arc::new(Link::default());
        let size_bytes = Arc::new(AtomicU64::new(plan.attachment.size_bytes));
        let filesystem = VolumeFile {
            link: Arc::clone(&link),
            name: plan.file_name().into(),
            size_bytes: Arc::clone(&size_bytes),
        };
        let folder = root.folder(FOLDER)?;
        let mut options = Config::default();
        options.mount_options = vec![MountOption::FSName("cairn".to_owned())];
        let session = Session::new(filesystem, &folder, &options).context(
            "cannot mount with FUSE: without the kernel's NBD client the node needs /dev/fuse (`modprobe fuse`, or `modprobe nbd`)",
        )?;
        let session = session.spawn()?;
        Ok(Self {
            link,
            size_bytes,
            early_path: folder.join(plan.file_name()),
            path: PathBuf::from("/").join(FOLDER).join(plan.file_name()),
            is_read_only: plan.attachment.is_reader(),
            sector_bytes: plan.sector_size.bytes(),
            _session: session,
        })
    }
}

impl Device for LoopDevice {
    fn run(&self, keeper: &Keeper) {
        self.link.serve(keeper);
    }

    /// Attaches a loop device to the file. This needs the connection: the kernel flushes the file and scans it for
    /// partitions first.
    fn make(&self, keeper: &Keeper) -> Result<()> {
        let mut command = Command::new("losetup");
        // Direct I/O avoids a second copy in the page cache.
        command.args(["--find", "--show", "--direct-io=on"]);
        command.arg(format!("--sector-size={}", self.sector_bytes));
        if self.is_read_only {
            command.arg("--read-only");
        }
        command.arg(&self.early_path);
        let mut attempts: u32 = 0;
        let ran: Output = loop {
            // Another process may take that device first, and the next has no node yet.
            let is_static: bool = !device_nodes::are_automatic();
            if is_static {
                device_nodes::provide_free_loop();
            }
            let ran: Output = command.output().context("cannot run losetup")?;
            attempts += 1;
            match ran.status.success() {
                true => break ran,
                false if is_static && attempts < ATTEMPTS_MAX => {}
                false => bail!("losetup: {}", String::from_utf8_lossy(&ran.stderr).trim()),
            }
        };
        keeper.set_device(String::from_utf8_lossy(&ran.stdout).trim());
        Ok(())
    }

    fn grow(&self, bytes: u64) -> Result<()> {
        self.size_bytes.fetch_max(bytes, Ordering::AcqRel);
        // A `stat` makes the kernel fetch the file's new size. The driver then has the loop device reread it.
        let size = fs::metadata(&self.path)?.len();
        if size < bytes {
            bail!("the file has {size} bytes");
        }
        Ok(())
    }

    fn end(&self) -> Result<()> {
        // The driver has detached the loop device. I/O of a process that still has it open must fail, not hang.
        self.link.refuse();
        Ok(())
    }
}

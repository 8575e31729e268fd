//! Why a reactor could not start, why it stopped, and why a disk cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use cairn_api::ids::{ClusterId, NodeId};
use cairn_api::units::ByteSize;
use cairn_format::superblock::ChooseError;

/// Why a reactor could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The kernel has no io_uring.
    #[error("this kernel has no io_uring: Cairn needs Linux 5.15 or later, built with CONFIG_IO_URING")]
    NotSupported,
    /// io_uring is there, but this process may not use it.
    #[error(
        "io_uring is not permitted (EPERM): sysctl kernel.io_uring_disabled is {sysctl} (0 permits it to everybody, 1 to \
         CAP_SYS_ADMIN and the group in kernel.io_uring_group, 2 to nobody); if it permits this process, a seccomp \
         profile forbids io_uring_setup: run the container with a profile that allows io_uring_setup, io_uring_enter \
         and io_uring_register, or Unconfined (in a pod: securityContext.seccompProfile.type, Localhost or Unconfined)"
    )]
    NotPermitted {
        /// The value of the sysctl `kernel.io_uring_disabled`.
        sysctl: String,
    },
    /// The locked-memory limit is too low for the ring.
    #[error(
        "no memory for io_uring (ENOMEM): the locked-memory limit of {limit} is used up; raise it (ulimit -l, or \
         LimitMEMLOCK= of the service) or give the process CAP_IPC_LOCK (in a pod: securityContext.capabilities.add: \
         [IPC_LOCK])"
    )]
    Memory {
        /// The current `RLIMIT_MEMLOCK`, formatted for the message.
        limit: String,
    },
    /// io_uring lacks something that is needed.
    #[error("io_uring of this kernel lacks {name}: Cairn needs Linux 5.15 or later")]
    OperationMissing {
        /// The name of the missing operation or feature.
        name: &'static str,
    },
    /// Setting up io_uring failed for another reason.
    #[error("io_uring could not be set up: {0}")]
    Ring(#[source] io::Error),
    /// The arena could not be mapped.
    #[error("no memory for the I/O buffers of {size} of a disk: {source}; lower `memory` of the disk")]
    Buffers {
        /// The requested size of the arena.
        size: ByteSize,
        /// The error from `mmap`.
        source: io::Error,
    },
    /// The disk's `memory` setting is out of bounds.
    #[error("`memory` of a disk is {found}, which is not from {min} to {max}")]
    MemorySetting {
        /// The configured size.
        found: ByteSize,
        /// The smallest size that works.
        min: ByteSize,
        /// The largest size that io_uring can register.
        max: ByteSize,
    },
    /// The thread could not be started.
    #[error("the disk's thread could not be started: {0}")]
    Thread(#[source] io::Error),
}

impl StartError {
    /// Classifies an error from setting up io_uring.
    pub(crate) fn from_ring(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ENOSYS) => Self::NotSupported,
            Some(libc::EPERM | libc::EACCES) => Self::NotPermitted {
                sysctl: io_uring_disabled(),
            },
            Some(libc::ENOMEM) => Self::Memory { limit: memlock_limit() },
            _ => Self::Ring(error),
        }
    }
}

fn io_uring_disabled() -> String {
    std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").map_or_else(
        |_| "not present on this kernel".to_owned(),
        |text| text.trim().to_owned(),
    )
}

fn memlock_limit() -> String {
    match nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_MEMLOCK) {
        Ok((soft, _)) if soft == libc::RLIM_INFINITY => "unlimited".to_owned(),
        Ok((soft, _)) => ByteSize(soft).to_string(),
        Err(_) => "unknown size".to_owned(),
    }
}

/// Why a reactor's thread ended without having been asked to.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The disk had an I/O error from which the core cannot recover.
    #[error("the disk failed: {0}")]
    Disk(String),
    /// A call to io_uring failed.
    #[error("io_uring failed: {0}")]
    Ring(String),
    /// The thread panicked: a defect.
    #[error("the disk's thread panicked: {0}")]
    Panic(String),
}

/// Why a request to a reactor was not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandleError {
    /// The thread has ended or is ending.
    #[error("the disk's thread has stopped")]
    Stopped,
    /// The reactor's mailbox is full.
    #[error("the disk's thread has too many control requests waiting; try again")]
    Busy,
}

/// Why a disk cannot be used. Each message names the disk, and the remedy if there is one.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The disk could not be opened.
    #[error("disk {path} could not be opened: {source}")]
    Open {
        /// The disk's path.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// An I/O operation on the disk failed.
    #[error("disk {path}: {action} failed: {source}")]
    Io {
        /// The disk's path.
        path: PathBuf,
        /// The operation, in words, such as "flushing".
        action: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file system does not support direct I/O.
    #[error("disk {path}: its file system does not support O_DIRECT; put the file on ext4 or xfs, or use a device")]
    NoDirectIo {
        /// The disk's path.
        path: PathBuf,
    },
    /// Direct I/O needs more than 4 KiB alignment.
    #[error("disk {path}: direct I/O there needs an alignment of {alignment} bytes, Cairn writes in units of 4096")]
    Alignment {
        /// The disk's path.
        path: PathBuf,
        /// The alignment that the device requires, in bytes.
        alignment: u32,
    },
    /// Another process has locked the disk.
    #[error(
        "disk {path} is in use by another process{}: stop that process, or use another disk",
        holder.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
    )]
    InUse {
        /// The disk's path.
        path: PathBuf,
        /// The pid of that process, if it is known.
        holder: Option<u32>,
    },
    /// The path is neither a block device nor a file.
    #[error("{path} is neither a block device nor a regular file")]
    NotADisk {
        /// The path that was given as a disk.
        path: PathBuf,
    },
    /// The disk has no Cairn superblock.
    #[error("disk {path} holds no Cairn superblock; it holds {found}. {}", remedy(found))]
    NotFormatted {
        /// The disk's path.
        path: PathBuf,
        /// A description of what the disk seems to contain.
        found: String,
    },
    /// The disk was formatted for Cairn, but it has no valid superblock.
    #[error("disk {path} has a corrupt superblock: {source}. Nothing has been changed on it")]
    CorruptSuperblock {
        /// The disk's path.
        path: PathBuf,
        /// Why the superblock's copies were rejected.
        source: Box<ChooseError>,
    },
    /// The device is one member of a RAID mirror. Writes to it would be lost when the mirror is assembled.
    #[error(
        "{path} is {found}: assemble the array, and use its device. If it no longer exists, `wipefs {path}` lists the stale \
         signature, and its option --offset erases only that"
    )]
    RaidMember {
        /// The path of the RAID member.
        path: PathBuf,
        /// A description of the RAID format.
        found: &'static str,
    },
    /// The device is smaller than its superblock says.
    #[error(
        "disk {path} is truncated: it has {found_bytes} bytes, its superblock says {expected_bytes}. \
         Restore the file or device to its full size; nothing has been changed on it"
    )]
    Truncated {
        /// The disk's path.
        path: PathBuf,
        /// The disk's current size.
        found_bytes: u64,
        /// The size that the superblock records.
        expected_bytes: u64,
    },
    /// The disk belongs to another cluster.
    #[error(
        "disk {path} belongs to cluster {found}, not to {expected}: remove it from the configuration, or format it with \
         --force if what it holds is not needed"
    )]
    OtherCluster {
        /// The disk's path.
        path: PathBuf,
        /// The cluster in the disk's superblock.
        found: ClusterId,
        /// The cluster of the engine that opens the disk.
        expected: ClusterId,
    },
    /// The disk belongs to another node of this cluster.
    #[error(
        "disk {path} belongs to node {found}, this is node {expected}: put it back there, or format it with --force"
    )]
    OtherNode {
        /// The disk's path.
        path: PathBuf,
        /// The node in the disk's superblock.
        found: NodeId,
        /// The node that opens the disk.
        expected: NodeId,
    },
    /// Formatting was refused, because the disk contains data.
    #[error("disk {path} holds {found}: it is not formatted unless forced (--force)")]
    Occupied {
        /// The disk's path.
        path: PathBuf,
        /// A description of the data that was found.
        found: String,
    },
    /// The offset to clear is not that of a block in the disk's log.
    #[error(
        "byte {offset} of disk {path} is not a block of its log: those are the multiples of 4096 from {first} to below {end}"
    )]
    NotInLog {
        /// The disk's path.
        path: PathBuf,
        /// The requested byte offset.
        offset: u64,
        /// The byte offset of the log's first block.
        first: u64,
        /// The byte offset at which the log ends.
        end: u64,
    },
    /// The block was not cleared, because it is readable and may be needed.
    #[error("the block at byte {offset} of disk {path} can be read: it is left as it is")]
    Readable {
        /// The disk's path.
        path: PathBuf,
        /// The requested byte offset.
        offset: u64,
    },
    /// The disk cannot have the requested size.
    #[error("disk {path}: {reason}")]
    Size {
        /// The disk's path.
        path: PathBuf,
        /// Why the size was refused.
        reason: String,
    },
}

impl DiskError {
    pub(crate) fn open(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Open { path, source }
    }

    pub(crate) fn io(path: &Path, action: &'static str, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io { path, action, source }
    }

    pub(crate) fn size(path: &Path, reason: String) -> Self {
        let path = path.to_owned();
        Self::Size { path, reason }
    }
}

/// The description of an empty disk's content, for messages.
pub(crate) const NOTHING: &str = "only zeros at its ends";

/// Advice for a disk without a Cairn superblock. Formatting is suggested only if the disk is empty.
fn remedy(found: &str) -> &'static str {
    if found == NOTHING {
        "If it is to be one, prepare it with `cairn disk format`"
    } else {
        "Kernel names such as /dev/sdb may stand for another disk after each start: if a disk of this node was here, `cairn disk devices` \
         finds it, and a name in /dev/disk/by-id stays"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_ring_says_what_to_check() {
        let text = |errno| StartError::from_ring(io::Error::from_raw_os_error(errno)).to_string();
        assert!(text(libc::ENOSYS).contains("CONFIG_IO_URING"));
        for errno in [libc::EPERM, libc::EACCES] {
            let text = text(errno);
            assert!(
                text.contains("kernel.io_uring_disabled is ") && text.contains("seccomp"),
                "{text}"
            );
        }
        assert!(text(libc::ENOMEM).contains("locked-memory limit") && text(libc::ENOMEM).contains("[IPC_LOCK]"));
        assert!(text(libc::EMFILE).contains("could not be set up"));
    }
}

//! Discovery of this machine's block devices: the list ([`cairn_client::sysfs`]), their other names ([`links`]), and whether each may become a
//! disk, or why not ([`eligibility`]).
//!
//! A device that is in use or contains data is never reported as usable. Neither is one that cannot be checked, and the reason says what
//! was found. A usable device may still have an owner that has not written to it yet ([`claim_guard`]); it is then claimed only if a user names
//! it.

mod claim_guard;
mod eligibility;
mod links;
mod probe;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use crate::disks::DiskLabel;

pub(crate) use eligibility::{Own, whose};
pub use probe::Prober;

/// A whole disk or a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Device {
    /// A stable path below `/dev` if there is one, else that of the kernel's name.
    pub path: PathBuf,
    /// The kernel's name: `sdb`, `nvme0n1p2`, `loop7`.
    pub name: String,
    /// The manufacturer's model name, or the file behind a loop device.
    pub model: String,
    /// The serial number; empty if there is none.
    pub serial: String,
    /// The capacity of the device.
    pub size_bytes: u64,
    /// Whether the device is a spinning disk.
    pub rotational: bool,
    /// The symlinks below `/dev` that lead to the device.
    pub links: Vec<PathBuf>,
    /// The content of the superblock, if the device is a Cairn disk.
    pub label: Option<DiskLabel>,
    /// Why the device may not become a disk; `None` if it is blank and unused.
    pub problem: Option<String>,
    /// Why a usable device may still belong to somebody else. It is then claimed only if a user names it.
    pub doubt: Option<String>,
    /// For a partition: another partition of the same disk that the machine uses.
    pub system_partition: Option<String>,
}

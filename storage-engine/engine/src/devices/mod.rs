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
    /// A name that stays the same where there is one, else the kernel's, below `/dev`.
    pub path: PathBuf,
    /// The kernel's name: `sdb`, `nvme0n1p2`, `loop7`.
    pub name: String,
    /// What its maker calls it; the file behind a loop device.
    pub model: String,
    /// Its serial number, if it has one.
    pub serial: String,
    /// Its size.
    pub size_bytes: u64,
    /// Whether it has platters.
    pub rotational: bool,
    /// Its other names below `/dev`.
    pub links: Vec<PathBuf>,
    /// What its superblock says, if it is a Cairn disk.
    pub label: Option<DiskLabel>,
    /// Why it may not become a disk; `None` if nothing is on it and nobody uses it.
    pub problem: Option<String>,
    /// Why it may be somebody's, though there is no problem: it is not to be taken unless somebody names it.
    pub doubt: Option<String>,
    /// Of a partition: another one of its disk that the machine uses.
    pub system_partition: Option<String>,
}

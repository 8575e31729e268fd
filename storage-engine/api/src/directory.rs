//! Disks that are a file in a directory: the file's name, and its size as bytes or as a share of the filesystem.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::units::{ByteSize, has_grown};

/// The size of a disk in a directory is a multiple of this.
const GRAIN_BYTES: u64 = 1 << 20;

/// Filesystems that lose their content, by the magic numbers of `statfs(2)`. Neither disks nor backups are put there.
pub const VOLATILE: [(u32, &str); 3] = [
    (0x0102_1994, "tmpfs, which a reboot empties"),
    (0x8584_58F6, "ramfs, which a reboot empties"),
    (0x794C_7630, "an overlay, which is lost with its container"),
];

/// The path of the disk's file in a directory.
pub fn disk_in(directory: &Path) -> PathBuf {
    directory.join("cairn.disk")
}

/// An amount of space in a filesystem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Amount {
    /// A number of bytes.
    Bytes(u64),
    /// A percentage of the filesystem's size.
    Percent(u32),
}

impl Amount {
    /// The default space that is left free. By default, the kubelet deletes images and evicts pods when less than 15 %
    /// is free.
    pub const RESERVE: Self = Self::Percent(20);

    /// The bytes in a filesystem of this size, rounded down to a MiB.
    pub const fn of(self, filesystem_bytes: u64) -> u64 {
        let bytes: u64 = match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => (filesystem_bytes / 100).saturating_mul(percent as u64),
        };
        bytes - bytes % GRAIN_BYTES
    }

    /// How a disk of `size_bytes` would have to change to match this amount. A difference of up to 1 % is ignored,
    /// since no disk is expanded by so little. A percentage never asks for shrinking, since the size of a ZFS dataset
    /// falls when others in its pool grow.
    pub const fn change(self, size_bytes: u64, filesystem_bytes: u64) -> Change {
        let wanted: u64 = self.of(filesystem_bytes);
        if has_grown(size_bytes, wanted) {
            Change::GrowTo(wanted)
        } else if has_grown(wanted, size_bytes) && matches!(self, Self::Bytes(_)) {
            Change::ShrinkTo(wanted)
        } else {
            Change::None
        }
    }
}

/// The result of [`Amount::change`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// The disk has the requested size.
    None,
    /// The disk must be expanded to this many bytes.
    GrowTo(u64),
    /// The disk is larger than the requested bytes, but no disk can shrink.
    ShrinkTo(u64),
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let amount: Option<Self> = match text.trim().strip_suffix('%') {
            Some(digits) => digits
                .trim()
                .parse()
                .ok()
                .filter(|percent| *percent <= 100)
                .map(Self::Percent),
            None => text.parse().ok().map(|ByteSize(bytes)| Self::Bytes(bytes)),
        };
        amount.ok_or_else(|| format!("'{text}' is neither a size such as 50GiB, nor a share from 0% to 100%"))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Bytes(bytes) => ByteSize(bytes).fmt(f),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_shares_are_read_and_compared_with_a_disk() {
        let change = |text: &str| text.parse::<Amount>().unwrap().change(10 << 30, 100 << 30);
        assert_eq!(
            ["10GiB", "10Gi", "10%", "5%", "10300MiB", "10200MiB"].map(change),
            [Change::None; 6]
        );
        assert_eq!(change("50 %"), Change::GrowTo(50 << 30));
        assert_eq!(change("1GB"), Change::ShrinkTo(953 << 20));
        for text in ["", "%", "101%", "-1%", "1.5%", "half"] {
            assert!(text.parse::<Amount>().is_err(), "{text}");
        }
    }
}

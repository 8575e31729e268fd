//! The ways to make a volume a block device.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kernel interface through which a volume becomes a block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub(crate) enum Kind {
    /// The kernel's NBD client.
    Nbd,
    /// The kernel's ublk driver.
    Ublk,
    /// A loop device on a file that is served through FUSE.
    Fuse,
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Nbd => "nbd",
            Self::Ublk => "ublk",
            Self::Fuse => "fuse",
        })
    }
}

//! The names of a replica's states, which commands and the dashboard share.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicaState {
    Creating,
    Offline,
    Corrupt,
    Removed,
    OutOfSpace {
        lacking_bytes: u64,
    },
    /// The replica is receiving the volume's data.
    Rebuilding {
        percent: u64,
        received_bytes: u64,
    },
    /// The replica is new, and replays the log before it may vote.
    CatchingUp,
    Online,
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Creating => "creating",
            Self::Offline => "offline",
            Self::Corrupt => "corrupt",
            Self::Removed => "removed",
            Self::OutOfSpace { .. } => "out of space",
            Self::Rebuilding { percent, .. } => return write!(out, "rebuilding, {percent} %"),
            Self::CatchingUp => "catching up",
            Self::Online => "online",
        })
    }
}

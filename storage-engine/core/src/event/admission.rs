//! What the control plane knows of a connection that it has let in, and what it asks a volume's leader about that.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;

use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_format::standing::{Opened, Standing};

use crate::membership::{first_epoch, generation_of};

/// Where a connection comes from, and since when.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    /// Clients without a name are one writer for each of these.
    pub machine: Machine,
    /// What the volume's leader checks its requests by.
    pub since: Since,
}

/// When a connection was opened, as far as that is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Since {
    /// Nothing is checked: it reads a snapshot, or writes a copy's rounds, or some engine would not understand its requests.
    #[default]
    Unchecked,
    /// Its volume was found in this revision of the catalogue. The gateway asks the leader for the epoch.
    Found(LogIndex),
    /// The leader has been asked.
    Opened(Opened),
}

/// Whether a connection is older than a deletion, a rewrite or a salvage of a volume that has this epoch and standing.
#[inline]
pub fn is_superseded(opened: Opened, epoch: Epoch, standing: Option<Standing>) -> bool {
    opened.epoch < first_epoch(generation_of(epoch.get()))
        || standing.is_some_and(|own| opened.revision < own.deleted_at || opened.epoch < own.rewritten_at)
}

/// The machine of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Machine {
    /// The engine's own.
    #[default]
    Own,
    /// The one with this address.
    At(IpAddr),
}

impl Machine {
    /// Of a connection from `peer`, to the address `own` where that is known.
    pub fn of(peer: IpAddr, own: Option<IpAddr>) -> Self {
        let peer: IpAddr = peer.to_canonical();
        let is_own: bool = peer == Ipv4Addr::LOCALHOST
            || peer == Ipv6Addr::LOCALHOST
            || own.is_some_and(|own| own.to_canonical() == peer);
        if is_own { Self::Own } else { Self::At(peer) }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own => f.write_str("the engine's own machine"),
            Self::At(address) => address.fmt(f),
        }
    }
}

/// What a volume's leader is asked, through a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inquiry {
    /// For an account of the volume, and whether it has this snapshot.
    Account(Option<SnapshotId>),
    /// To raise the bounds of its standing to these.
    Record(Standing),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_the_same_by_every_way_to_its_own_engine() {
        let of = |peer: &str, own: &str| Machine::of(peer.parse().unwrap(), own.parse().ok());
        for (peer, own) in [("127.0.0.1", ""), ("::1", "::1"), ("::ffff:192.0.2.1", "192.0.2.1")] {
            assert_eq!(of(peer, own), Machine::Own, "{peer}");
        }
        assert_eq!(of("::ffff:192.0.2.2", "::ffff:192.0.2.1"), of("192.0.2.2", ""));
        assert_ne!(of("192.0.2.2", "192.0.2.1"), of("192.0.2.3", "192.0.2.1"));
    }
}

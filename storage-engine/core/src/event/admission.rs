//! The origin and age of an admitted client connection, and the control plane's inquiries to a volume's leader.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;

use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_format::standing::{Opened, Standing};

use crate::membership::{first_epoch, generation_of};

/// The machine that a client connection comes from, and when it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    /// The client's machine. All anonymous clients of one machine count as one writer.
    pub machine: Machine,
    /// When the connection was opened. The leader refuses it if the volume was deleted or rewritten since.
    pub since: Since,
}

/// When a connection was opened, in terms of the catalogue's revision and the volume's epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Since {
    /// The connection's age is not checked: it reads a snapshot, or writes for asynchronous replication, or some engine
    /// would not understand the check.
    #[default]
    Unchecked,
    /// The volume was found in this revision of the catalogue. The gateway has yet to ask the leader for the epoch.
    Found(LogIndex),
    /// Both the revision and the volume's epoch at the time of opening are known.
    Opened(Opened),
}

/// Whether a connection was opened before its volume's last deletion, rewrite or salvage, and so must be refused.
#[inline]
pub fn is_superseded(opened: Opened, epoch: Epoch, standing: Option<Standing>) -> bool {
    opened.epoch < first_epoch(generation_of(epoch.get()))
        || standing.is_some_and(|own| opened.revision < own.deleted_at || opened.epoch < own.rewritten_at)
}

/// The machine of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Machine {
    /// The machine that the engine runs on.
    #[default]
    Own,
    /// Another machine, with this address.
    At(IpAddr),
}

impl Machine {
    /// The machine of a client that connects from `peer` to the engine's address `own`, if that is known.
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

/// A control-plane request that a gateway forwards to a volume's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inquiry {
    /// Asks for the volume's epoch, size and standing, and whether it has this snapshot.
    Account(Option<SnapshotId>),
    /// Records a deletion or rewrite by raising the volume's [`Standing`], so that older connections are refused.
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

//! The settings of an iSCSI export: who may log in, and through which portals.

use std::fmt;

/// The longest iSCSI name (RFC 7143, section 4.2.7.1).
pub const NAME_BYTES_MAX: usize = 223;
/// The most portals of one multipath export.
pub const PORTALS_MAX: usize = 8;

/// A CHAP user name and its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The user name, sent as `CHAP_N`.
    pub user: String,
    /// The shared secret.
    pub secret: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} with a secret", self.user)
    }
}

/// One engine of a multipath export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Portal {
    /// Its portal group tag, relative target port and ALUA port group. Persistent reservations name it, so it never changes.
    pub port: u8,
    /// The engine's name.
    pub node: String,
    /// Where initiators connect.
    pub address: String,
}

/// A volume's iSCSI target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Export {
    /// Distinguishes it from earlier exports of the volume, whose persistent reservations no longer count.
    pub id: u64,
    /// The target's iSCSI name.
    pub target: String,
    /// The initiators that may log in, in lower case; empty for all.
    pub initiators: Vec<String>,
    /// What initiators authenticate with.
    pub chap: Option<Credential>,
    /// What the target authenticates with, if an initiator asks for that.
    pub mutual_chap: Option<Credential>,
    /// Empty without multipath: then every engine is port 1, and redirects to the active one.
    pub portals: Vec<Portal>,
    /// Whether the disk's NAA identifier is of type 6. Exports stored before version 12 of the rules keep type 3.
    pub has_naa6: bool,
}

impl Export {
    /// Whether this initiator may log in, if it authenticates.
    pub fn admits(&self, initiator: &str) -> bool {
        self.initiators.is_empty() || self.initiators.iter().any(|name| name == initiator)
    }

    /// The target port of an engine, if that engine is one of the export's portals.
    pub fn port_of(&self, node: &str) -> Option<u8> {
        let listed: Option<&Portal> = self.portals.iter().find(|portal| portal.node == node);
        listed
            .map(|portal| portal.port)
            .or(self.portals.is_empty().then_some(1))
    }
}

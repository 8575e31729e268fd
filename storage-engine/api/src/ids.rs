//! Identifiers. Each is a newtype, so that a disk can never be passed where a node is meant.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(Uuid);

        impl $name {
            /// The all-zero id, which means none. An unclaimed disk carries it.
            pub const NIL: Self = Self(Uuid::nil());

            /// A fresh random id (UUID version 4).
            pub fn random() -> Self {
                Self(Uuid::new_v4())
            }

            /// From the 16 bytes that [`Self::to_bytes`] gave.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }

            /// The 16 bytes of the UUID, in network order.
            pub const fn to_bytes(self) -> [u8; 16] {
                self.0.into_bytes()
            }

            /// Whether this is [`Self::NIL`].
            pub const fn is_nil(self) -> bool {
                self.0.is_nil()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Uuid::parse_str(text).map(Self)
            }
        }
    };
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The bare number.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// The number that follows.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

uuid_id! {
    /// A cluster. All its disks and peers carry this id, so that data of another cluster is never mixed in.
    ClusterId
}
uuid_id! {
    /// A request to create something. Its retries have the same id, and any other request for that name has another.
    RequestId
}
uuid_id! {
    /// A node: one engine process and its disks.
    NodeId
}
uuid_id! {
    /// A disk: one segment log, and the address of the core that owns it.
    DiskId
}
number_id! {
    /// A Raft group: the meta group ([`GroupId::META`]) or one volume. Never reused.
    GroupId
}
number_id! {
    /// One replica of one Raft group. It is Raft's node id, is never 0, and is never reused: a replacement gets a new
    /// one.
    ReplicaId
}
number_id! {
    /// A Raft term.
    Term
}
number_id! {
    /// A position in a group's Raft log.
    LogIndex
}
number_id! {
    /// An attachment epoch of a volume. 0 is the volume that nobody has attached yet.
    Epoch
}
number_id! {
    /// A snapshot of a volume. Given by the catalogue, never reused.
    SnapshotId
}

/// The most regions that a disk can be divided into.
pub const REGIONS_MAX: u8 = 8;

/// A disk may have several *regions*, each with a log, a thread and an id. The first region has the disk's id, a UUID
/// of version 4. The ids of the others differ only in their version, 9 to 15, which no other id has. So nothing has to
/// record which regions belong together.
impl DiskId {
    /// The id of a region of the same disk.
    ///
    /// # Panics
    /// If `number` is [`REGIONS_MAX`] or more.
    #[must_use]
    pub const fn region(self, number: u8) -> Self {
        assert!(number < REGIONS_MAX, "a disk has few regions");
        let mut bytes: [u8; 16] = self.to_bytes();
        if number != self.region_number() {
            bytes[6] = bytes[6] & 0x0F | if number == 0 { 0x40 } else { (8 + number) << 4 };
        }
        Self::from_bytes(bytes)
    }

    /// The number of this region within its disk, from 0.
    pub const fn region_number(self) -> u8 {
        (self.to_bytes()[6] >> 4).saturating_sub(8)
    }

    /// The id of the disk that this is a region of.
    #[must_use]
    pub const fn whole(self) -> Self {
        self.region(0)
    }
}

impl GroupId {
    /// The meta group, which holds the catalogue.
    pub const META: Self = Self(1);
    /// The first number a volume can have.
    pub const FIRST_VOLUME: Self = Self(2);
}

//! Who holds a volume, and how that is written in the replicated state and in the control API.
//!
//! A holder is stored and sent as 16 bytes that have the form of a UUID. Its version tells the cases apart:
//!
//! | Version | Case | Content |
//! |---|---|---|
//! | 8 (RFC 9562, section 5.8) | A client, a shared term, a standby or an expired lease | A 60-bit digest of a name, and a generation |
//! | 2, with the rest of that byte zero | A revert | Two log indices |
//! | Any other | A node, or nobody if all bytes are zero | The node's id, which has version 4 |

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

use crate::client::{ClientId, GENERATION_MAX, STANDBY, digest};
use crate::history::Revert;
use crate::ids::{LogIndex, NodeId};

const VERSION_BYTE: usize = 6;
const CLIENT_VERSION: u8 = 0x80;
const REVERT_VERSION: u8 = 0x20;
const VARIANT: u64 = 1 << 63;
const VARIANT_MASK: u64 = 0b11 << 62;
/// No client can have this name.
const SHARED_DIGEST: u64 = digest("(shared)");
const STANDBY_DIGEST: u64 = digest(STANDBY);
const EXPIRED_TOKEN: u64 = GENERATION_MAX;
/// No client can have this name.
const REVERT_NAME: &str = "a revert";

/// Who holds a volume. It keeps the stored form, which is small and quick to compare; [`Self::kind`] lists the cases.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Holder([u8; 16]);

/// The cases of a [`Holder`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HolderKind {
    /// The volume is detached.
    Nobody,
    /// All unnamed clients of a node.
    Node(NodeId),
    /// One generation of a named client.
    Client(ClientId),
    /// The writer of a shared volume during this term.
    Shared(u64),
    /// The client [`STANDBY`] with this token. It may be writing a round of a copy.
    Standby(u64),
    /// The client [`STANDBY`], as it holds a primary whose lease has expired. Nobody writes.
    ExpiredLease,
    /// A revert in progress.
    Revert(Revert),
}

impl Holder {
    /// The holder of a detached volume.
    pub const NOBODY: Self = Self([0; 16]);

    /// Decodes the stored form. Any 16 bytes are a valid holder.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The stored form.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// From the field `holder` of an API message. A text that is no id means nobody.
    pub fn from_api(text: &str) -> Self {
        text.parse().unwrap_or(Self::NOBODY)
    }

    /// The field `holder` of an API message, which is empty for nobody.
    pub fn to_api(self) -> String {
        if self.is_nobody() {
            String::new()
        } else {
            self.to_string()
        }
    }

    /// The holder's case. Converting the result back gives the same holder.
    #[inline]
    pub fn kind(self) -> HolderKind {
        let (upper, lower): (u64, u64) = self.halves();
        if upper == const { upper_half(STANDBY_DIGEST) } {
            return match lower ^ VARIANT {
                EXPIRED_TOKEN => HolderKind::ExpiredLease,
                token => HolderKind::Standby(token),
            };
        }
        if let Some(revert) = self.revert() {
            return HolderKind::Revert(revert);
        }
        match self.client() {
            Some(ClientId {
                digest: SHARED_DIGEST,
                generation: term @ ..=GENERATION_MAX,
            }) => HolderKind::Shared(term),
            Some(client) => HolderKind::Client(client),
            None if self.is_nobody() => HolderKind::Nobody,
            None => HolderKind::Node(NodeId::from_bytes(self.0)),
        }
    }

    /// Whether the volume is detached.
    #[inline]
    pub fn is_nobody(self) -> bool {
        self == Self::NOBODY
    }

    /// The client identity under which the control plane attached the volume. Shared terms, standbys and expired leases
    /// have one too, and succeed each other by the same rules as clients.
    #[inline]
    pub fn client(self) -> Option<ClientId> {
        let (upper, lower): (u64, u64) = self.halves();
        (self.0[VERSION_BYTE] & 0xf0 == CLIENT_VERSION && lower & VARIANT_MASK == VARIANT).then_some(ClientId {
            digest: (upper >> 16 << 12) | (upper & 0xfff),
            generation: lower & !VARIANT_MASK,
        })
    }

    /// The term, if the volume is shared.
    #[inline]
    pub fn term(self) -> Option<u64> {
        match self.kind() {
            HolderKind::Shared(term) => Some(term),
            _ => None,
        }
    }

    /// The revert that holds the volume, if one does.
    #[inline]
    pub fn revert(self) -> Option<Revert> {
        let mut bytes: [u8; 16] = self.0;
        if bytes[VERSION_BYTE] != REVERT_VERSION {
            return None;
        }
        bytes[VERSION_BYTE] = std::mem::take(&mut bytes[0]);
        let (target, begun): (u64, u64) = Self(bytes).halves();
        Some(Revert {
            target: LogIndex(target),
            begun: LogIndex(begun),
        })
    }

    /// Whether it keeps all clients out but [`STANDBY`].
    #[inline]
    pub fn is_fence(self) -> bool {
        matches!(self.kind(), HolderKind::Standby(_) | HolderKind::ExpiredLease)
    }

    /// Whether the volume may be halfway between two states. It is not read, and not even a salvage detaches it.
    #[inline]
    pub fn may_rewrite(self) -> bool {
        match self.kind() {
            HolderKind::Standby(_) | HolderKind::ExpiredLease | HolderKind::Revert(_) => true,
            HolderKind::Nobody | HolderKind::Node(_) | HolderKind::Client(_) | HolderKind::Shared(_) => false,
        }
    }

    #[inline]
    const fn halves(self) -> (u64, u64) {
        Uuid::from_bytes(self.0).as_u64_pair()
    }

    const fn of_halves(upper: u64, lower: u64) -> Self {
        Self(Uuid::from_u64_pair(upper, lower).into_bytes())
    }

    const fn named(digest: u64, generation: u64) -> Self {
        Self::of_halves(upper_half(digest), VARIANT ^ generation)
    }
}

const fn upper_half(digest: u64) -> u64 {
    (digest >> 12 << 16) | ((CLIENT_VERSION as u64) << 8) | (digest & 0xfff)
}

impl From<HolderKind> for Holder {
    fn from(kind: HolderKind) -> Self {
        match kind {
            HolderKind::Nobody => Self::NOBODY,
            HolderKind::Node(node) => node.into(),
            HolderKind::Client(client) => client.into(),
            HolderKind::Shared(term) => Self::named(SHARED_DIGEST, term.min(GENERATION_MAX)),
            HolderKind::Standby(token) => Self::named(STANDBY_DIGEST, token),
            HolderKind::ExpiredLease => Self::named(STANDBY_DIGEST, EXPIRED_TOKEN),
            HolderKind::Revert(revert) => revert.into(),
        }
    }
}

impl From<NodeId> for Holder {
    #[inline]
    fn from(node: NodeId) -> Self {
        Self(node.to_bytes())
    }
}

impl From<ClientId> for Holder {
    fn from(client: ClientId) -> Self {
        Self::named(client.digest, client.generation)
    }
}

impl From<Revert> for Holder {
    /// Only 56 bits of the target's index are kept.
    fn from(revert: Revert) -> Self {
        let Self(mut bytes) = Self::of_halves(revert.target.0, revert.begun.0);
        bytes[0] = std::mem::replace(&mut bytes[VERSION_BYTE], REVERT_VERSION);
        Self(bytes)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Uuid::from_bytes(self.0), f)
    }
}

/// The simulator's trace digests include this text, so every case is printed as a node's id.
impl fmt::Debug for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&NodeId::from_bytes(self.0), f)
    }
}

impl FromStr for Holder {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::parse_str(text).map(|id| Self(id.into_bytes()))
    }
}

/// What a volume's field `attached_to` says in the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttachedTo<'a> {
    /// The volume is detached.
    Nobody,
    /// A revert is in progress.
    Revert,
    /// A standby's token or an expired lease keeps clients out.
    Fence,
    /// The name of a node or a client, or the id of one whose name is unknown.
    User(&'a str),
}

impl<'a> AttachedTo<'a> {
    /// Parses the text of `attached_to`.
    pub fn of(text: &'a str) -> Self {
        match text {
            "" => Self::Nobody,
            REVERT_NAME => Self::Revert,
            STANDBY => Self::Fence,
            name => Self::User(name),
        }
    }

    /// The text of `attached_to`.
    pub const fn as_str(self) -> &'a str {
        match self {
            Self::Nobody => "",
            Self::Revert => REVERT_NAME,
            Self::Fence => STANDBY,
            Self::User(name) => name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_has_its_bytes() {
        let node: &str = "0f1e2d3c-4b5a-4978-8796-a5b4c3d2e1f0";
        let client = ClientId::new("node-1", 7).unwrap();
        let revert = Revert {
            target: LogIndex(0x00f1_f2f3_f4f5_f6f7),
            begun: LogIndex(u64::MAX - 9),
        };
        for (kind, text) in [
            (HolderKind::Nobody, "00000000-0000-0000-0000-000000000000"),
            (HolderKind::Node(node.parse().unwrap()), node),
            (HolderKind::Client(client), "696ecc22-0787-89cd-8000-000000000007"),
            (HolderKind::Shared(3), "caf1f659-4666-8d91-8000-000000000003"),
            (HolderKind::Standby(8), "f61b8f05-ed56-894c-8000-000000000008"),
            (HolderKind::ExpiredLease, "f61b8f05-ed56-894c-9fff-ffffffffffff"),
            (HolderKind::Revert(revert), "f6f1f2f3-f4f5-20f7-ffff-fffffffffff6"),
        ] {
            let holder: Holder = kind.into();
            assert_eq!(
                holder.to_bytes(),
                Uuid::parse_str(text).unwrap().into_bytes(),
                "{kind:?}"
            );
            assert_eq!(holder.kind(), kind);
            assert_eq!(format!("{holder} {holder:?}"), format!("{text} NodeId({text})"));
            assert_eq!(Holder::from_api(&holder.to_api()), holder);
            let is_unnamed: bool = matches!(kind, HolderKind::Nobody | HolderKind::Node(_) | HolderKind::Revert(_));
            assert_eq!(holder.client().is_none(), is_unnamed, "{kind:?}");
            assert_eq!(holder.revert().is_some(), kind == HolderKind::Revert(revert));
        }
        assert_eq!(Holder::from(ClientId::standby(7)).kind(), HolderKind::Standby(8));
        assert_eq!(Holder::NOBODY.to_api(), "");
    }

    #[test]
    fn any_bytes_are_a_case_that_gives_them_back() {
        let mut state: u64 = 1;
        let mut draw = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        };
        for _ in 0..10_000 {
            // Random bits alone would never have the reserved names, and seldom a revert's version.
            let reserved: [u64; 2] = [SHARED_DIGEST, STANDBY_DIGEST].map(upper_half);
            for upper in [0, draw(), (draw() & !0xff00) | 0x2000, reserved[0], reserved[1]] {
                for lower in [0, draw(), VARIANT, VARIANT | GENERATION_MAX, VARIANT | (draw() >> 2)] {
                    let holder: Holder = Holder::of_halves(upper, lower);
                    assert_eq!(Holder::from(holder.kind()), holder);
                    assert_eq!(Holder::from_api(&holder.to_api()), holder);
                }
            }
        }
    }

    #[test]
    fn a_node_is_no_client_and_no_revert() {
        for _ in 0..1000 {
            let node: NodeId = NodeId::random();
            assert_eq!(Holder::from(node).kind(), HolderKind::Node(node));
        }
    }

    #[test]
    fn each_attachment_has_its_text() {
        for (attached, text) in [
            (AttachedTo::Nobody, ""),
            (AttachedTo::Revert, "a revert"),
            (AttachedTo::Fence, "standby.cairn.storage"),
            (AttachedTo::User("db-1"), "db-1"),
        ] {
            assert_eq!((AttachedTo::of(text), attached.as_str()), (attached, text));
        }
    }
}

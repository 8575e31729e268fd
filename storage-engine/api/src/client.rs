//! The identity of named clients.
//!
//! A [`ClientId`] stands for one generation of one named client. It has to fit in a [`crate::holder::Holder`], so the name is kept as a
//! 60-bit digest, which is enough to distinguish thousands of clients.

/// The highest client generation that fits into a holder.
pub const GENERATION_MAX: u64 = (1 << 61) - 1;
/// The metadata in which a refused attachment names the later generation under which the same client has the volume.
pub const HELD_GENERATION: &str = "cairn-held-generation";
/// The longest name, in bytes: that of a Kubernetes node.
pub const CLIENT_NAME_BYTES_MAX: usize = 253;

/// The client name of a shared filesystem's file server is this prefix and its node's name.
pub const FILE_SERVER_PREFIX: &str = "file-server.";

/// The client that holds a volume while it is the standby of a copy (`docs/internals/copies.md`). Its generations are random tokens without
/// an order.
pub const STANDBY: &str = "standby.cairn.storage";

const DIGEST_BITS: u32 = 60;

/// One generation of a named client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ClientId {
    pub(crate) digest: u64,
    pub(crate) generation: u64,
}

/// Why a client's identity is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// The name is empty, too long, or has a character that is not allowed.
    #[error("'{0}' is not a valid client name: use 1 to 253 of a-z, 0-9, '.' and '-', as the name of a node")]
    Name(String),
    /// The generation is 0, or above [`GENERATION_MAX`].
    #[error("{0} is not a valid generation: use a number from 1 to 2305843009213693951")]
    Generation(u64),
}

impl ClientId {
    /// Validates a client's name and generation.
    pub fn new(name: &str, generation: u64) -> Result<Self, ClientError> {
        let is_good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'.' | b'-');
        if name.is_empty() || name.len() > CLIENT_NAME_BYTES_MAX || !name.bytes().all(is_good) {
            return Err(ClientError::Name(name.chars().take(CLIENT_NAME_BYTES_MAX).collect()));
        }
        if generation == 0 || generation > GENERATION_MAX {
            return Err(ClientError::Generation(generation));
        }
        let digest = digest(name);
        Ok(Self { digest, generation })
    }

    /// [`STANDBY`], with a token made of a random number.
    pub const fn standby(random: u64) -> Self {
        Self {
            digest: digest(STANDBY),
            generation: random % GENERATION_MAX + 1,
        }
    }

    /// The number that tells this attachment of the client from its others.
    pub const fn generation(self) -> u64 {
        self.generation
    }

    /// Whether this is the client of that name, in any generation.
    pub fn is_called(self, name: &str) -> bool {
        self.digest == digest(name)
    }

    /// Whether `later` is the same client in a later generation.
    pub const fn precedes(self, later: Self) -> bool {
        self.digest == later.digest && self.generation < later.generation
    }
}

/// The FNV-1a hash (Fowler, Noll, Vo) of a name, folded to [`DIGEST_BITS`] bits.
pub(crate) const fn digest(name: &str) -> u64 {
    let (mut hash, mut rest): (u64, &[u8]) = (0xcbf2_9ce4_8422_2325, name.as_bytes());
    while let [byte, later @ ..] = rest {
        (hash, rest) = ((hash ^ *byte as u64).wrapping_mul(0x0000_0100_0000_01b3), later);
    }
    (hash ^ (hash >> DIGEST_BITS)) & ((1 << DIGEST_BITS) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holder::Holder;

    #[test]
    fn a_client_is_found_in_the_holder_that_it_became() {
        for (name, generation) in [
            ("node-1", 1),
            ("a", GENERATION_MAX),
            ("ip-10-0-0-1.ec2.internal", 1 << 40),
        ] {
            let client = ClientId::new(name, generation).unwrap();
            let holder = Holder::from(client);
            assert_eq!(holder.client(), Some(client), "{holder}");
            assert!(client.is_called(name) && !client.is_called("node-2"));
            assert_eq!(
                holder.to_string().as_bytes()[14],
                b'8',
                "{holder} has another version than nodes have"
            );
        }
    }

    #[test]
    fn only_the_same_client_is_succeeded() {
        let [first, second] = [1, 2].map(|generation| ClientId::new("a", generation).unwrap());
        let other = ClientId::new("b", 3).unwrap();
        assert!(first.precedes(second) && !second.precedes(first) && !first.precedes(first));
        assert!(!first.precedes(other));
    }

    #[test]
    fn what_is_no_name_or_generation_is_refused() {
        for name in ["", "Node", "a b", "a,b", "\u{e9}", &"a".repeat(254)] {
            assert!(matches!(ClientId::new(name, 1), Err(ClientError::Name(_))), "{name}");
        }
        for generation in [0, GENERATION_MAX + 1] {
            assert!(ClientId::new("a", generation).is_err());
        }
    }
}

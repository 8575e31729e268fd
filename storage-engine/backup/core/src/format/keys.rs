//! Keys, keyed hashes (BLAKE3) and encryption (AES-256-GCM).
//!
//! No pair of key and nonce is reused. A pack's key is derived from its name, which is unique to one writer, and a frame's nonce is its
//! offset. Every other object's key is derived from its name and a keyed hash of its content. So an object decrypts only under its own
//! name.

use bytes::Bytes;
use encoding_rs::UTF_8;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::VERSION;
use super::compression;
use super::extent::{Hash, is_zero};
use super::names::{Id, from_hex, to_hex};
use crate::error::{Error, Result};
use crate::store::OBJECT_BYTES_MAX;

const MAGIC: &[u8; 7] = b"cairnbk";
const FORMAT: &str = "cairn-backup";
const RECOVERY_PREFIX: &str = "cairn-recovery-1-";
/// In a comment of a recovery file, before the repository's id and its wrapped key.
const WRAPPED_PREFIX: &str = "cairn-repository-1-";

/// AES-256-GCM under one key.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    fn derive(context: &str, parts: &[&[u8]]) -> Result<Self> {
        let key: Zeroizing<[u8; 32]> = Zeroizing::new(blake3::derive_key(context, &Zeroizing::new(parts.concat())));
        UnboundKey::new(&AES_256_GCM, &*key)
            .map(|key| Self(LessSafeKey::new(key)))
            .map_err(Error::internal)
    }

    fn nonce(number: u32) -> Nonce {
        let mut nonce: [u8; 12] = [0; 12];
        nonce[..4].copy_from_slice(&number.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    pub(crate) fn seal(&self, nonce: u32, bytes: &mut Vec<u8>) -> Result<()> {
        self.0
            .seal_in_place_append_tag(Self::nonce(nonce), Aad::empty(), bytes)
            .map_err(Error::internal)
    }

    pub(crate) fn open(&self, nonce: u32, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes: Vec<u8> = sealed.to_vec();
        let opened = self.0.open_in_place(Self::nonce(nonce), Aad::empty(), &mut bytes);
        let length: usize = opened.ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

/// The printable ASCII characters of a recovery file, in lower case.
fn significant(letters: impl Iterator<Item = char>) -> String {
    letters
        .filter(char::is_ascii_graphic)
        .map(|letter| letter.to_ascii_lowercase())
        .collect()
}

/// The key that users keep outside the cluster. It decrypts the [`RepositoryKey`].
pub struct RecoveryKey(Zeroizing<[u8; 32]>);

impl RecoveryKey {
    /// Creates a key from random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        Self(Zeroizing::new(random))
    }

    /// The key as one line of text.
    pub fn to_text(&self) -> String {
        format!("{RECOVERY_PREFIX}{}\n", to_hex(&*self.0))
    }

    /// Parses a recovery file as editors save it: any case, line ends and blanks, UTF-8 or UTF-16, and `#` comments.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let decoded = UTF_8.decode(file).0;
        let lines = decoded.split(['\r', '\n']);
        let text: String = significant(lines.flat_map(|line| line.chars().take_while(|letter| *letter != '#')));
        from_hex(text.strip_prefix(RECOVERY_PREFIX)?).map(Self::new)
    }

    /// The text of a recovery file: this key, and the wrapped repository key in a comment. With this file, the
    /// repository opens even if all its headers are lost.
    pub fn to_file(&self, key: &RepositoryKey) -> Result<String> {
        let Header { id, wrapped_key, .. } = Header::new(key, self)?;
        Ok(format!("{}# {WRAPPED_PREFIX}{id}{wrapped_key}\n", self.to_text()))
    }

    /// Unwraps the repository key from the comment that [`Self::to_file`] writes.
    pub fn key_in(&self, file: &[u8]) -> Option<RepositoryKey> {
        let text: String = significant(UTF_8.decode(file).0.chars());
        let digits: &str = text.split_once(WRAPPED_PREFIX)?.1;
        self.unwrap_key(Id::parse(digits.get(..32)?)?, digits.get(32..128)?)
    }

    fn unwrap_key(&self, repository: Id, wrapped: &str) -> Option<RepositoryKey> {
        let secret: Vec<u8> = self.cipher(repository).ok()?.open(0, &from_hex::<48>(wrapped)?)?;
        secret.try_into().ok().map(RepositoryKey::new)
    }

    fn cipher(&self, repository: Id) -> Result<Cipher> {
        Cipher::derive("cairn backup 1 recovery", &[&*self.0, &repository.0])
    }
}

/// The key with which everything in a repository is encrypted and hashed.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct RepositoryKey {
    secret: Zeroizing<[u8; 32]>,
    hashing: Zeroizing<[u8; 32]>,
}

impl RepositoryKey {
    /// Creates a key from random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        Self {
            secret: Zeroizing::new(random),
            hashing: Zeroizing::new(blake3::derive_key("cairn backup 1 hash", &random)),
        }
    }

    /// The id of the repository that has this key.
    pub fn id(&self) -> Id {
        Id(self.hash(b"repository"))
    }

    /// A keyed hash, which reveals nothing about the input without the key.
    pub fn hash(&self, bytes: &[u8]) -> [u8; 16] {
        let whole: blake3::Hash = blake3::keyed_hash(&self.hashing, bytes);
        whole.as_bytes().first_chunk().copied().unwrap_or_default()
    }

    /// The keyed hash of a block. A block of zeros has the all-zero hash.
    pub(crate) fn block_hash(&self, block: &[u8]) -> Hash {
        if is_zero(block) {
            Hash::default()
        } else {
            self.hash(block)
        }
    }

    /// What a block with this hash adds to its volume's digest.
    pub(crate) fn term(&self, block: u64, hash: &Hash) -> Digest {
        if *hash == Hash::default() {
            return Digest::default();
        }
        let mut bytes: [u8; 24] = [0; 24];
        bytes[..8].copy_from_slice(&block.to_le_bytes());
        bytes[8..].copy_from_slice(hash);
        Digest(Id(self.hash(&bytes)))
    }

    pub(crate) fn pack_cipher(&self, key: &str) -> Result<Cipher> {
        Cipher::derive("cairn backup 1 pack", &[&*self.secret, key.as_bytes()])
    }

    fn envelope_cipher(&self, key: &str, salt: &Hash) -> Result<Cipher> {
        Cipher::derive("cairn backup 1 envelope", &[&*self.secret, salt, key.as_bytes()])
    }

    /// Compresses and encrypts what is to be stored under `key`.
    pub(crate) fn seal(&self, key: &str, plain: &[u8]) -> Result<Vec<u8>> {
        let mut body: Vec<u8> = compression::compress(plain).map_err(Error::internal)?;
        let salt: Hash = self.hash(&body);
        self.envelope_cipher(key, &salt)?.seal(0, &mut body)?;
        let envelope: Vec<u8> = [&MAGIC[..], &[VERSION], &salt, &body].concat();
        if envelope.len() > OBJECT_BYTES_MAX {
            return Err(Error::Failed(format!(
                "object {key} would have {} bytes, and {OBJECT_BYTES_MAX} is the most",
                envelope.len()
            )));
        }
        Ok(envelope)
    }

    pub(crate) fn open(&self, key: &str, envelope: &[u8]) -> Result<Vec<u8>> {
        let open = || {
            let (salt, body) = envelope
                .strip_prefix(MAGIC)?
                .strip_prefix(&[VERSION])?
                .split_first_chunk()?;
            compression::decompress(&self.envelope_cipher(key, salt).ok()?.open(0, body)?)
        };
        open().ok_or_else(|| Error::altered(key))
    }
}

impl From<RepositoryKey> for String {
    fn from(key: RepositoryKey) -> Self {
        to_hex(&*key.secret)
    }
}

impl TryFrom<String> for RepositoryKey {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        from_hex(&text).map(Self::new).ok_or("a key has 64 hexadecimal digits")
    }
}

/// A hash of a volume's whole content: the sum of a keyed hash of each non-zero block and its number. It can be updated
/// from the changed blocks alone, and checked in any order. It is independent of extents, so it reveals errors in them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Digest(pub Id);

impl Digest {
    pub(crate) const fn add(&mut self, term: Self) {
        self.0.0 = u128::from_be_bytes(self.0.0)
            .wrapping_add(u128::from_be_bytes(term.0.0))
            .to_be_bytes();
    }

    pub(crate) const fn subtract(&mut self, term: Self) {
        self.0.0 = u128::from_be_bytes(self.0.0)
            .wrapping_sub(u128::from_be_bytes(term.0.0))
            .to_be_bytes();
    }
}

/// The repository header, stored as `cairn.json`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Header {
    format: String,
    pub(crate) version: u32,
    #[serde(default)]
    pub(crate) id: Id,
    #[serde(default)]
    wrapped_key: String,
}

impl Header {
    pub(crate) fn new(key: &RepositoryKey, recovery: &RecoveryKey) -> Result<Self> {
        let mut wrapped: Vec<u8> = key.secret.to_vec();
        recovery.cipher(key.id())?.seal(0, &mut wrapped)?;
        Ok(Self {
            format: FORMAT.to_owned(),
            version: VERSION.into(),
            id: key.id(),
            wrapped_key: to_hex(&wrapped),
        })
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_str(&UTF_8.decode(bytes).0)
            .ok()
            .filter(|header: &Self| header.format == FORMAT)
    }

    pub(crate) fn key(&self, recovery: &RecoveryKey) -> Option<RepositoryKey> {
        recovery.unwrap_key(self.id, &self.wrapped_key)
    }

    /// Whether two headers contain the same wrapped key, which those of different repositories never do.
    pub(crate) fn wraps_like(&self, other: &Self) -> bool {
        self.wrapped_key == other.wrapped_key
    }

    pub(crate) fn encode(&self) -> Result<Bytes> {
        serde_json::to_vec_pretty(self)
            .map(Bytes::from)
            .map_err(Error::internal)
    }
}

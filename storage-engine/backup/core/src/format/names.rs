//! The keys of objects.

use std::fmt;

use cairn_api::names::{PORTABLE_BYTES_MAX, RULE, is_portable, is_storable};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// The key of the header object, whose presence marks a bucket or directory as a repository.
pub const HEADER: &str = "cairn.json";

/// Refuses a name that is not valid in an object key of every store. `what` is the kind of name, for the message.
pub fn check_name(what: &str, name: &str) -> Result<()> {
    if is_portable(name) {
        return Ok(());
    }
    let shown: String = name.escape_debug().take(PORTABLE_BYTES_MAX + 1).collect();
    // The rule is strict because a collector that skipped an unparsable key would delete the backup's data.
    let remedy: &str = if what == "volume" && is_storable(name) {
        ". `cairn volume clone` gives an existing volume another name"
    } else {
        ""
    };
    Err(Error::Invalid(format!(
        "'{shown}' cannot be the name of a {what}: {RULE}{remedy}"
    )))
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(&pair[0])? << 4 | digit(pair.get(1)?)?).ok();
    text.as_bytes()
        .chunks(2)
        .map(byte)
        .collect::<Option<Vec<u8>>>()?
        .try_into()
        .ok()
}

/// A random id of a repository, a session or a generation. It must never be reused: encryption keys derive from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Id(pub [u8; 16]);

impl Id {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        from_hex(text).map(Self)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl From<Id> for String {
    fn from(id: Id) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        Self::parse(&text).ok_or("an id has 32 hexadecimal digits")
    }
}

/// The id of a pack or layer part: the session that wrote it, and its number among that session's objects of its kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub(crate) struct ObjectId(pub(crate) Id, pub(crate) u32);

impl ObjectId {
    pub(crate) fn pack(self) -> String {
        format!("packs/{}/{}", self.0, self.1)
    }

    pub(crate) fn layer(self) -> String {
        format!("layers/{}/{}", self.0, self.1)
    }

    /// Parses the last two segments of an object key.
    pub(crate) fn parse(key: &str) -> Option<Self> {
        let mut parts = key.rsplit('/');
        let number: u32 = parts.next()?.parse().ok()?;
        Some(Self(Id::parse(parts.next()?)?, number))
    }
}

/// A backup's id. All fields are part of its manifest's key, so listing backups reads no object. Ids sort by volume,
/// then oldest first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupId {
    /// The volume's name.
    pub volume: String,
    /// A counter that increases with each backup of the volume, independently of clocks.
    pub sequence: u64,
    /// When the backup's snapshot was taken.
    pub created_unix_s: u64,
    /// The backup's name.
    pub name: String,
    /// The volume's size.
    pub size_bytes: u64,
    /// The session that wrote the backup.
    pub session: Id,
}

impl BackupId {
    pub(crate) fn key(&self, folder: &str) -> String {
        format!("{folder}/{}/{}", self.volume, self.stem())
    }

    pub(crate) fn stem(&self) -> String {
        let Self {
            sequence,
            created_unix_s,
            name,
            size_bytes,
            session,
            ..
        } = self;
        format!("{name}-{sequence}-{created_unix_s}-{size_bytes}-{session}")
    }

    pub(crate) fn manifest(&self) -> String {
        self.key("backups")
    }

    pub(crate) fn parse(key: &str) -> Option<Self> {
        let (folder, rest) = key.split_once('/')?;
        let (volume, rest) = rest.split_once('/')?;
        let mut parts = rest.rsplitn(5, '-');
        let id = Self {
            session: Id::parse(parts.next()?)?,
            size_bytes: parts.next()?.parse().ok()?,
            created_unix_s: parts.next()?.parse().ok()?,
            sequence: parts.next()?.parse().ok()?,
            name: parts.next()?.to_owned(),
            volume: volume.to_owned(),
        };
        check_name("volume", volume).and(check_name("backup", &id.name)).ok()?;
        (id.key(folder) == key).then_some(id)
    }

    /// Whether the backup was made to archive a volume (sleep), and so may be that volume's only data.
    pub fn is_of_sleep(&self) -> bool {
        self.name.starts_with(cairn_api::reserved::ASLEEP)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.volume, self.name)
    }
}

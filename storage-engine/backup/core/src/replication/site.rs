//! What a copy needs from a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::records::Shape;
use crate::backup::Source;
use crate::error::Result;
use crate::format::{Id, Lost};

/// What a volume is to a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeState {
    /// It does not exist, or is not part of this copy.
    Outside,
    /// Clients can write to it.
    Open,
    /// Only the worker with the latest token can.
    Fenced,
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// See [`crate::format::Subject::snapshot`].
    pub identity: String,
    /// Its size.
    pub size_bytes: u64,
    /// When it was taken.
    pub unix_s: u64,
}

/// What a volume holds, kept in its own cluster for a release without the repository.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum Holding {
    /// What its clients have written.
    #[default]
    Own,
    /// Perhaps half a round. The last complete one, if any, is in the snapshot of this name.
    Standby(Option<String>),
}

/// A [`Holding`], ordered by the epoch of the role and the sequence of the record that it follows from.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Mark {
    /// Only the highest counts, so a paused worker's mark changes nothing.
    pub version: (u64, u64),
    /// What it says.
    pub holding: Holding,
}

impl Mark {
    /// The last one: the volume is whole, and has left the copy.
    pub const RELEASED: Self = Self {
        version: (u64::MAX, 0),
        holding: Holding::Own,
    };
}

/// Blocks and their new content, which is empty for zeros.
pub type Patch = (Range<u64>, Bytes);

/// A cluster, for one copy. Repeating a call does no harm.
pub trait Site: Sync {
    /// The cluster's id.
    fn id(&self) -> &str;
    /// A random id.
    fn new_id(&self) -> Result<Id>;
    /// A monotonic clock.
    fn now_s(&self) -> u64;
    /// Waits for the former primary's lease to end.
    fn wait(&self, seconds: u64);
    /// Does something for every volume, so that one which hangs or fails does not hold up the others.
    fn each(&self, volumes: &BTreeSet<String>, work: &(dyn Fn(&str) -> Result<()> + Sync)) -> Result<()>;

    /// What a volume is to this copy.
    fn state(&self, volume: &str) -> Result<VolumeState>;
    /// What the other cluster needs to create it.
    fn shape(&self, volume: &str) -> Result<Shape>;
    /// Makes volumes part of the copy, or none if one cannot be.
    fn enrol(&self, volumes: &BTreeSet<String>) -> Result<()>;
    /// Takes one out of it, until it is enrolled again. Its marks stay.
    fn dismiss(&self, volume: &str) -> Result<()>;
    /// The same for deleted volumes of that name, if the cluster can undelete them.
    fn dismiss_deleted(&self, _volume: &str) -> Result<()> {
        Ok(())
    }
    /// Whether a volume is fenced, also outside the copy.
    fn is_fenced(&self, volume: &str) -> Result<bool>;
    /// Adds a mark.
    fn add_mark(&self, volume: &str, mark: &Mark) -> Result<()>;
    /// The one with the highest version.
    fn mark(&self, volume: &str) -> Result<Mark>;
    /// The volume's generation, if that began with a replica which a worker had fenced, and is not noted as whole.
    fn unchecked_salvage(&self, volume: &str) -> Result<Option<u32>>;
    /// Notes that the salvage which began this generation has left no half round.
    fn note_whole(&self, volume: &str, generation: u32) -> Result<()>;
    /// Whether this volume is absent, and its creation is likely to be refused.
    fn may_refuse(&self, _volume: &str, _shape: &Shape) -> bool {
        false
    }
    /// Creates or expands a standby volume. Refuses a volume of that name that somebody else uses.
    fn provide(&self, volume: &str, shape: &Shape, size_bytes: u64) -> Result<()>;
    /// Gives a standby volume its primary's settings, as long as this is the latest token. `before` is of the round that it has.
    fn configure(&self, volume: &str, token: u64, shape: &Shape, before: Option<&Shape>) -> Result<()>;

    /// Fences clients and other workers, and returns a new token. Without `force`, a live client makes it fail with a conflict.
    fn fence(&self, volume: &str, force: bool) -> Result<u64>;
    /// Fails unless this is still the latest token, and no salvage can have lost what was written under it.
    fn confirm(&self, volume: &str, token: u64) -> Result<()>;
    /// Lets clients in, if this is still the latest token.
    fn unfence(&self, volume: &str, token: u64) -> Result<()>;
    /// Has the cluster fence a member after so long, unless this is repeated. With 0 it never does.
    fn lease(&self, volume: &str, seconds: u64) -> Result<()>;
    /// Notes that a fenced member's lease is no longer meant to be renewed. The lease itself stays.
    fn give_up_lease(&self, volume: &str) -> Result<()>;
    /// Writes durably, as long as this is the latest token.
    fn write(&self, volume: &str, token: u64, patches: &[Patch]) -> Result<()>;
    /// Makes blocks lost until they are written again, on the same terms.
    fn mark_lost(&self, volume: &str, token: u64, lost: &Lost) -> Result<()>;

    /// Takes a snapshot of each volume at one instant, unless they exist.
    fn cut(&self, volumes: &BTreeSet<String>, name: &str) -> Result<()>;
    /// A volume's snapshots by name.
    fn snapshots(&self, volume: &str) -> Result<BTreeMap<String, Snapshot>>;
    /// Deletes one, if it exists.
    fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()>;
    /// Opens a snapshot, and perhaps an earlier one.
    fn source(&self, volume: &str, base: Option<&str>, snapshot: &str) -> Result<Box<dyn Source + '_>>;
}

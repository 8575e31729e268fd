//! The operations that replication needs from a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::records::Shape;
use crate::backup::Source;
use crate::error::Result;
use crate::format::{Id, Lost};

/// A volume's state with respect to a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeState {
    /// The volume does not exist, or is not part of this copy.
    Outside,
    /// Clients can write to the volume.
    Open,
    /// Only the worker with the latest fencing token can write to the volume.
    Fenced,
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The snapshot's globally unique identity, as in [`crate::format::Subject::snapshot`].
    pub identity: String,
    /// The volume's size at the snapshot.
    pub size_bytes: u64,
    /// When the snapshot was taken.
    pub unix_s: u64,
}

/// Whose data a volume contains. It is stored in the volume's cluster, so that a release works without the repository.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum Holding {
    /// The volume contains what its own clients wrote.
    #[default]
    Own,
    /// The volume is a standby, perhaps with a half-applied round. The named snapshot has its last complete round.
    Standby(Option<String>),
}

/// A versioned [`Holding`]. The version is the role's epoch and the sequence number of the cluster's record.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Mark {
    /// Only the mark with the highest version counts, so a paused worker's late mark changes nothing.
    pub version: (u64, u64),
    /// Whose data the volume contains.
    pub holding: Holding,
}

impl Mark {
    /// The final mark: the volume is consistent, and has left the copy.
    pub const RELEASED: Self = Self {
        version: (u64::MAX, 0),
        holding: Holding::Own,
    };
}

/// Blocks and their new content, which is empty for zeros.
pub type Patch = (Range<u64>, Bytes);

/// The operations on one cluster that replicate one copy. All calls are idempotent.
pub trait Site: Sync {
    /// The cluster's id.
    fn id(&self) -> &str;
    /// A random id.
    fn new_id(&self) -> Result<Id>;
    /// A monotonic clock.
    fn now_s(&self) -> u64;
    /// Waits for the former primary's lease to end.
    fn wait(&self, seconds: u64);
    /// Runs `work` for every volume, concurrently, so that one that hangs or fails does not delay the others.
    fn each(&self, volumes: &BTreeSet<String>, work: &(dyn Fn(&str) -> Result<()> + Sync)) -> Result<()>;

    /// Whether a volume is a member of this copy, and whether it is fenced.
    fn state(&self, volume: &str) -> Result<VolumeState>;
    /// The properties that the other cluster needs to create this volume's standby.
    fn shape(&self, volume: &str) -> Result<Shape>;
    /// Adds all of these volumes to the copy, or none if one is refused.
    fn enrol(&self, volumes: &BTreeSet<String>) -> Result<()>;
    /// Removes a volume from the copy, until it is enrolled again. Its marks stay.
    fn dismiss(&self, volume: &str) -> Result<()>;
    /// Removes the deleted volumes of this name from the copy, if the cluster can undelete volumes.
    fn dismiss_deleted(&self, _volume: &str) -> Result<()> {
        Ok(())
    }
    /// Whether a volume is fenced, even if it is not a member of the copy.
    fn is_fenced(&self, volume: &str) -> Result<bool>;
    /// Records on a volume whose data it contains.
    fn add_mark(&self, volume: &str, mark: &Mark) -> Result<()>;
    /// The volume's mark with the highest version.
    fn mark(&self, volume: &str) -> Result<Mark>;
    /// The volume's generation, if it began with a salvage from a fenced replica and may still contain a half-applied
    /// round, until [`Self::note_whole`] says otherwise.
    fn unchecked_salvage(&self, volume: &str) -> Result<Option<u32>>;
    /// Records that the salvage which began this generation has left no half-applied round.
    fn note_whole(&self, volume: &str, generation: u32) -> Result<()>;
    /// Whether this volume is absent, and its creation is likely to be refused.
    fn may_refuse(&self, _volume: &str, _shape: &Shape) -> bool {
        false
    }
    /// Creates or expands a standby volume. Refuses a volume of that name that somebody else uses.
    fn provide(&self, volume: &str, shape: &Shape, size_bytes: u64) -> Result<()>;
    /// Gives a standby volume its primary's settings, if this is the latest fencing token. `before` has the properties
    /// from the round that the volume currently contains.
    fn configure(&self, volume: &str, token: u64, shape: &Shape, before: Option<&Shape>) -> Result<()>;

    /// Fences clients and other workers, and returns a new token. Without `force`, a live client makes it fail with a conflict.
    fn fence(&self, volume: &str, force: bool) -> Result<u64>;
    /// Fails unless this is still the latest fencing token, and no salvage can have lost what was written under it.
    fn confirm(&self, volume: &str, token: u64) -> Result<()>;
    /// Opens the volume to clients again, if this is still the latest fencing token.
    fn unfence(&self, volume: &str, token: u64) -> Result<()>;
    /// Has the cluster fence a member after `seconds`, unless the lease is renewed. 0 removes the lease.
    fn lease(&self, volume: &str, seconds: u64) -> Result<()>;
    /// Notes that a fenced member's lease is no longer meant to be renewed. The lease itself stays.
    fn abandon_lease(&self, volume: &str) -> Result<()>;
    /// Writes durably, if this is still the latest fencing token.
    fn write(&self, volume: &str, token: u64, patches: &[Patch]) -> Result<()>;
    /// Makes reads of these blocks fail until they are overwritten, if this is still the latest fencing token.
    fn mark_lost(&self, volume: &str, token: u64, lost: &Lost) -> Result<()>;

    /// Takes a crash-consistent group snapshot of the volumes, unless it exists.
    fn cut(&self, volumes: &BTreeSet<String>, name: &str) -> Result<()>;
    /// A volume's snapshots by name.
    fn snapshots(&self, volume: &str) -> Result<BTreeMap<String, Snapshot>>;
    /// Deletes a snapshot, if it exists.
    fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()>;
    /// Opens a snapshot for reading, with an optional earlier one to compare it with.
    fn source(&self, volume: &str, base: Option<&str>, snapshot: &str) -> Result<Box<dyn Source + '_>>;
}

//! The records that objects contain, inside their encrypted envelopes.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::units::ByteSize;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::BLOCK_BYTES;
use super::extent::Extent;
use super::keys::Digest;
use super::lost::Lost;
use super::names::{BackupId, Id, ObjectId};
use crate::mutation::Mutation;

/// Stands under a manifest's key, so that its session can never commit. Shorter than any envelope.
pub(crate) const TOMBSTONE: &[u8] = b"cairn: given up\n";

/// Bounds [`Manifest::lost_earlier`] to 10 MiB. Blocks that it leaves out only count as lost later than they were.
const EARLIER_CHUNKS_MAX: usize = 128 << 10;

/// What is backed up.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Subject {
    /// The id of its cluster.
    pub cluster: String,
    /// Tells its snapshot from all others of all clusters.
    pub snapshot: String,
    /// How many replicas the volume had.
    pub replicas: u32,
    /// Whether it was encrypted.
    pub encrypted: bool,
    /// The volumes that were backed up at the same instant, under the same name.
    pub together: Vec<String>,
    /// What programs have noted, such as the claim.
    pub labels: BTreeMap<String, String>,
}

/// What a backup cost.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Figures {
    /// Written or trimmed since the backup that it builds on; without one, all data.
    pub changed_bytes: u64,
    /// Read from the volume's snapshots.
    pub read_bytes: u64,
    /// Added to the store.
    pub stored_bytes: u64,
    /// Of that, what an earlier attempt had stored.
    pub resumed_bytes: u64,
    /// Compared between store and volume before the commit.
    pub sampled_bytes: u64,
}

/// Extents in the order of their blocks, in objects with consecutive numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Layer {
    pub(crate) first: ObjectId,
    pub(crate) parts: u32,
    pub(crate) extents: u64,
}

impl Layer {
    pub(crate) fn objects(self) -> impl Iterator<Item = ObjectId> {
        (0..self.parts).map(move |part| ObjectId(self.first.0, self.first.1 + part))
    }
}

/// A pack, how many of its blocks a backup needs, and the most that one before it did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PackUse(pub(crate) ObjectId, pub(crate) u64, pub(crate) u64);

/// A backup. It names all that it needs, and no other manifest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Manifest {
    /// What it is of.
    pub subject: Subject,
    /// Of the whole content.
    #[serde(alias = "partial_digest")]
    pub digest: Digest,
    /// The blocks that it lacks. Whoever restores it must keep them from reading as zeros.
    #[serde(default, skip_serializing_if = "Lost::is_empty")]
    pub lost: Lost,
    /// The session of the backup since which all of them have been lacking, and unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_since: Option<Id>,
    /// Those for which that holds since an earlier backup, by its session, the oldest first. No block is listed twice. Release 0.1.0
    /// ignores this, and does not pass it on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost_earlier: Vec<(Id, Lost)>,
    /// What it cost.
    pub figures: Figures,
    /// Before this nobody can delete it; 0 without a lock.
    pub locked_until_unix_s: u64,
    /// The same for its packs and layers, at least.
    pub(crate) data_locked_until_unix_s: u64,
    /// The newest first.
    pub(crate) layers: Vec<Layer>,
    /// In their order.
    pub(crate) packs: Vec<PackUse>,
    /// How long each was at the commit. Earlier releases do not say.
    #[serde(default)]
    pub(crate) pack_bytes: Vec<u64>,
    /// Where the sample of the next backup goes on.
    #[serde(default)]
    pub(crate) next_sample_block: u64,
}

/// Earlier releases would restore zeros for lost blocks. They need `digest`, so a manifest that lists any has that under another name.
impl Serialize for Manifest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.lost.is_empty() {
            return Self::serialize(self, serializer);
        }
        let mut record: Value = Self::serialize(self, serde_json::value::Serializer).map_err(S::Error::custom)?;
        let digest: Option<Value> = record.as_object_mut().and_then(|fields| fields.remove("digest"));
        record["partial_digest"] = digest.into();
        record.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Manifest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

impl Manifest {
    /// Says what the backup lacks, if anything.
    pub fn lack(&self, id: &BackupId) -> Option<String> {
        let bytes: ByteSize = ByteSize(self.lost.bytes());
        (bytes.0 > 0).then(|| format!("backup {id} is incomplete: it lacks {bytes} of blocks that its volume had lost"))
    }

    /// The blocks that both lack, if they are known to be the same versions of those blocks.
    pub(crate) fn lost_in_common(&self, other: &Self) -> Lost {
        if Mutation::LostVersionIgnored.is_on() {
            return self.lost.shared_with(&other.lost);
        }
        let theirs: BTreeMap<Id, &Lost> = other.losses().collect();
        let mut common: Lost = Lost::default();
        for (since, own) in self.losses() {
            if let Some(lost) = theirs.get(&since) {
                common.append(&own.shared_with(lost));
            }
        }
        common
    }

    /// Sessions, the oldest first, each with blocks that have been lacking and unchanged since its backup. The last has all of them.
    fn losses(&self) -> impl Iterator<Item = (Id, &Lost)> {
        let earlier = self.lost_earlier.iter().map(|(since, lost)| (*since, lost));
        earlier.chain(self.lost_since.map(|since| (since, &self.lost)))
    }

    /// [`Self::lost_earlier`] for the next backup, given its [`Self::lost_since`], and what it still lacks of this one's, unchanged.
    pub(crate) fn losses_before(&self, next_since: Option<Id>, still_lost: &Lost) -> Vec<(Id, Lost)> {
        let (mut earlier, mut listed, mut chunks): (Vec<(Id, Lost)>, Lost, usize) = Default::default();
        for (since, lost) in self.losses().filter(|(since, _)| Some(*since) != next_since) {
            let own: Lost = lost.shared_with(still_lost).without(&listed);
            chunks += own.chunk_count();
            if !own.is_empty() && chunks <= EARLIER_CHUNKS_MAX {
                listed.append(&own);
                earlier.push((since, own));
            }
        }
        earlier
    }

    /// What a restore writes.
    pub fn data_bytes(&self) -> u64 {
        self.packs
            .iter()
            .map(|PackUse(_, blocks, _)| blocks * BLOCK_BYTES)
            .sum()
    }

    pub(crate) fn pack_ids(&self) -> impl Iterator<Item = ObjectId> {
        self.packs.iter().map(|used| used.0)
    }

    pub(crate) fn layer_ids(&self) -> impl Iterator<Item = ObjectId> {
        self.layers.iter().flat_map(|layer| layer.objects())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = String> {
        self.pack_ids()
            .map(ObjectId::pack)
            .chain(self.layer_ids().map(ObjectId::layer))
    }

    /// The key and size of each pack that it names. For manifests without sizes, that of the data before compression.
    pub fn pack_sizes(&self) -> impl Iterator<Item = (String, u64)> {
        self.packs.iter().enumerate().map(|(place, own)| {
            (
                own.0.pack(),
                self.pack_bytes.get(place).copied().unwrap_or(own.1 * BLOCK_BYTES),
            )
        })
    }
}

/// A backup that has begun.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    /// It uses nothing that these condemn.
    pub(crate) generations: BTreeSet<Id>,
    /// False for those of earlier releases.
    #[serde(default)]
    pub(crate) leaves_receipt: bool,
}

/// Packs and layers: those that no backup needed when a collector looked, or in a receipt those of one backup.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) packs: BTreeSet<ObjectId>,
    pub(crate) layers: BTreeSet<ObjectId>,
}

impl Generation {
    pub(crate) fn needed_by(manifest: &Manifest) -> Self {
        Self {
            packs: manifest.pack_ids().collect(),
            layers: manifest.layer_ids().collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packs.is_empty() && self.layers.is_empty()
    }

    /// Those that have written them.
    pub(crate) fn sessions(&self) -> BTreeSet<Id> {
        self.packs.iter().chain(&self.layers).map(|object| object.0).collect()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = String> {
        let packs = self.packs.iter().copied().map(ObjectId::pack);
        packs.chain(self.layers.iter().copied().map(ObjectId::layer))
    }

    pub(crate) fn contains_key(&self, key: &str) -> bool {
        let kind: &BTreeSet<ObjectId> = if key.starts_with("packs/") {
            &self.packs
        } else {
            &self.layers
        };
        ObjectId::parse(key).is_some_and(|object| kind.contains(&object))
    }

    pub(crate) fn remove_key(&mut self, key: &str) {
        let kind: &mut BTreeSet<ObjectId> = if key.starts_with("packs/") {
            &mut self.packs
        } else {
            &mut self.layers
        };
        if let Some(object) = ObjectId::parse(key) {
            kind.remove(&object);
        }
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&ObjectId) -> bool) {
        self.packs.retain(&stays);
        self.layers.retain(&stays);
    }

    pub(crate) fn remove(&mut self, other: &Self) {
        self.packs.retain(|pack| !other.packs.contains(pack));
        self.layers.retain(|part| !other.layers.contains(part));
    }

    /// Takes out what a backup needs.
    pub(crate) fn spare(&mut self, manifest: &Manifest) {
        for pack in manifest.pack_ids() {
            self.packs.remove(&pack);
        }
        for part in manifest.layer_ids() {
            self.layers.remove(&part);
        }
    }

    pub(crate) fn touches(&self, manifest: &Manifest) -> bool {
        manifest.pack_ids().any(|pack| self.packs.contains(&pack))
            || manifest.layer_ids().any(|part| self.layers.contains(&part))
    }
}

/// The end of a pack: all that its backup found in some chunks, so that another attempt can go on behind them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Footer {
    pub(crate) snapshot: String,
    /// The session of the backup that it builds on. From a lost block on it is its own, so that no other attempt goes on behind it.
    pub(crate) base: Option<Id>,
    pub(crate) chunks: std::ops::Range<u64>,
    /// These two from the volume's beginning to the end of the chunks.
    pub(crate) digest: Digest,
    pub(crate) figures: Figures,
    #[serde(skip)]
    pub(crate) extents: Vec<Extent>,
}

impl Footer {
    /// A line of JSON, then the extents.
    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let mut bytes: Vec<u8> = serde_json::to_vec(self)?;
        bytes.push(b'\n');
        Extent::encode_all(&self.extents, &mut bytes);
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (line, extents) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        Some(Self {
            extents: Extent::decode_all(extents)?,
            ..serde_json::from_slice(line).ok()?
        })
    }
}

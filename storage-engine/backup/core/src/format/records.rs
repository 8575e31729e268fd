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

/// Written under a manifest's key to abandon its session, which can then never commit. Shorter than any real manifest.
pub(crate) const TOMBSTONE: &[u8] = b"cairn: given up\n";

/// Limits [`Manifest::lost_earlier`] to 10 MiB. Blocks beyond the limit merely count as lost since a later backup.
const EARLIER_CHUNKS_MAX: usize = 128 << 10;

/// Describes the volume and snapshot that a backup was made from.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Subject {
    /// The id of the volume's cluster.
    pub cluster: String,
    /// The snapshot's identity, which is unique across clusters.
    pub snapshot: String,
    /// How many replicas the volume had.
    pub replicas: u32,
    /// Whether the volume was encrypted.
    pub encrypted: bool,
    /// The volumes that were backed up at the same instant, under the same name.
    pub together: Vec<String>,
    /// Metadata that the backup's creator has attached, such as the PVC.
    pub labels: BTreeMap<String, String>,
}

/// Statistics of one backup.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Figures {
    /// Bytes written or trimmed since the base backup. Without a base, all data.
    pub changed_bytes: u64,
    /// Bytes read from the volume's snapshots.
    pub read_bytes: u64,
    /// Bytes added to the store.
    pub stored_bytes: u64,
    /// The part of `stored_bytes` that an interrupted attempt had uploaded.
    pub resumed_bytes: u64,
    /// Bytes compared between the store and the volume before the commit.
    pub sampled_bytes: u64,
}

/// One level of a backup's block index: extents sorted by block, stored in consecutively numbered objects.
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

/// A pack, the number of its blocks that a backup needs, and the highest such number of any ancestor backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PackUse(pub(crate) ObjectId, pub(crate) u64, pub(crate) u64);

/// The record that commits a backup. It names all packs and layers that the backup needs, and no other manifest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Manifest {
    /// The volume and snapshot that were backed up.
    pub subject: Subject,
    /// The digest of the volume's whole content.
    #[serde(alias = "partial_digest")]
    pub digest: Digest,
    /// The lost blocks that the backup lacks. A restore must keep them from reading as zeros.
    #[serde(default, skip_serializing_if = "Lost::is_empty")]
    pub lost: Lost,
    /// The session of the backup since which all `lost` blocks have been missing without being written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_since: Option<Id>,
    /// The `lost` blocks that have been missing and unwritten since an even earlier backup, by that backup's session,
    /// oldest first. No block is listed twice. Release 0.1.0 ignores this field, and does not pass it on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost_earlier: Vec<(Id, Lost)>,
    /// The backup's statistics.
    pub figures: Figures,
    /// The end of the object lock that keeps anybody from deleting the backup; 0 without a lock.
    pub locked_until_unix_s: u64,
    /// The earliest end of the object locks on the backup's packs and layers.
    pub(crate) data_locked_until_unix_s: u64,
    /// The layers of the block index, newest first.
    pub(crate) layers: Vec<Layer>,
    /// The packs that the backup needs, sorted by id.
    pub(crate) packs: Vec<PackUse>,
    /// The size of each pack at the commit. Empty in manifests of earlier releases.
    #[serde(default)]
    pub(crate) pack_bytes: Vec<u64>,
    /// The block at which the next backup's sequential verification sample starts.
    #[serde(default)]
    pub(crate) next_sample_block: u64,
}

/// Earlier releases would restore zeros for lost blocks. They require the field `digest`, so a manifest with lost
/// blocks renames it to `partial_digest`, which makes them refuse the backup.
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
    /// A warning with the size of the lost blocks that the backup lacks, if there are any.
    pub fn lack(&self, id: &BackupId) -> Option<String> {
        let bytes: ByteSize = ByteSize(self.lost.bytes());
        (bytes.0 > 0).then(|| format!("backup {id} is incomplete: it lacks {bytes} of blocks that its volume had lost"))
    }

    /// The lost blocks that both backups lack, and that are known not to have been written between them.
    pub(crate) fn lost_in_common(&self, other: &Self) -> Lost {
        if Mutation::LostVersionIgnored.is_on() {
            return self.lost.shared_with(&other.lost);
        }
        let theirs: BTreeMap<Id, &Lost> = other.losses().collect();
        let mut common = Lost::default();
        for (since, own) in self.losses() {
            if let Some(lost) = theirs.get(&since) {
                common.append(&own.shared_with(lost));
            }
        }
        common
    }

    /// Sessions, oldest first, each with the lost blocks that have been missing and unwritten since its backup. The
    /// last entry has all lost blocks.
    fn losses(&self) -> impl Iterator<Item = (Id, &Lost)> {
        let earlier = self.lost_earlier.iter().map(|(since, lost)| (*since, lost));
        earlier.chain(self.lost_since.map(|since| (since, &self.lost)))
    }

    /// Computes [`Self::lost_earlier`] for the next backup, from its [`Self::lost_since`] and the lost blocks that it
    /// inherits unwritten from this one.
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

    /// The amount of data that a restore writes.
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

    /// The key and size of each pack. For old manifests without sizes, the uncompressed size of the needed blocks.
    pub fn pack_sizes(&self) -> impl Iterator<Item = (String, u64)> {
        self.packs.iter().enumerate().map(|(place, own)| {
            (
                own.0.pack(),
                self.pack_bytes.get(place).copied().unwrap_or(own.1 * BLOCK_BYTES),
            )
        })
    }
}

/// The object that announces a backup in progress.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    /// The garbage collections that the session knows of. It uses no object that they have marked for deletion.
    pub(crate) generations: BTreeSet<Id>,
    /// Whether the session writes a receipt after its commit. False for sessions of earlier releases.
    #[serde(default)]
    pub(crate) leaves_receipt: bool,
}

/// A set of packs and layer parts: those that a collector has marked for deletion, or in a receipt those of one backup.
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

    /// The sessions that wrote these objects.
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

    /// Removes the objects that a backup needs from this set.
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

/// The trailer of a pack: the backup's extents for a range of chunks, so that a later attempt can resume after them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Footer {
    pub(crate) snapshot: String,
    /// The session of the base backup. After a lost block it is the pack's own session instead, so that no other
    /// attempt resumes from this pack.
    pub(crate) base: Option<Id>,
    pub(crate) chunks: std::ops::Range<u64>,
    /// Like `figures`, this is cumulative from the start of the volume to the end of `chunks`.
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

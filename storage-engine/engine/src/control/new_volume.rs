//! The outcome of a creation request: an identical volume that exists, or a new one to create.

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::limits::VolumeLimits;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::{Command, PlannedEncryption, Source, TenancyCommand, VolumePolicy};

use super::encryption::DataKey;

/// The plan for a creation request.
pub(super) enum Creation {
    /// An identical volume exists already.
    Exists(GroupId),
    /// A new volume must be created.
    New(Box<NewVolume>),
}

/// The record of a volume that is about to be created.
pub(super) struct NewVolume {
    pub(super) name: String,
    pub(super) size_bytes: u64,
    pub(super) places: Vec<(NodeId, DiskId)>,
    pub(super) limits: VolumeLimits,
    /// The data key, if the volume is encrypted.
    pub(super) key: Option<DataKey>,
    /// The volume, snapshot or backup that its content comes from.
    pub(super) source: Option<Source>,
    pub(super) policy: VolumePolicy,
    /// The capacity of its smallest disk, if that is less than the volume's size.
    pub(super) writable_bytes: Option<u64>,
}

impl NewVolume {
    /// The command that creates the record. `encryption` is the wrapped data key of an encrypted volume.
    pub(super) fn command(&self, encryption: Option<PlannedEncryption>) -> Command {
        let create = Command::CreateVolume {
            name: self.name.clone(),
            size_bytes: self.size_bytes,
            places: self.places.clone(),
            limits: self.limits,
            encryption,
            source: self.source.clone(),
        };
        TenancyCommand::Create(create, self.policy.clone().into()).into()
    }
}

/// The capacity of the smallest of these disks, if that is less than `size_bytes`.
pub(super) fn writable_bytes(seen: &Observation, places: &[(NodeId, DiskId)], size_bytes: u64) -> Option<u64> {
    let capacities = places.iter().filter_map(|(_, disk)| seen.capacities.get(disk).copied());
    capacities.filter(|bytes| (1..size_bytes).contains(bytes)).min()
}

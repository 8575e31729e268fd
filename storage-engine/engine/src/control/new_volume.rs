//! The outcome of a creation request: an identical volume that exists, or a new one to create.

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::limits::VolumeLimits;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::{Catalogue, Command, PlannedEncryption, Source, TenancyCommand, VolumePolicy};

use super::encryption::DataKey;

/// What a request comes to.
pub(super) enum Creation {
    /// The volume is there already.
    Exists(GroupId),
    /// This one is to be made.
    New(Box<NewVolume>),
}

/// A volume that is to be made.
pub(super) struct NewVolume {
    pub(super) name: String,
    pub(super) size_bytes: u64,
    pub(super) places: Vec<(NodeId, DiskId)>,
    pub(super) limits: VolumeLimits,
    /// For an encrypted one.
    pub(super) key: Option<DataKey>,
    /// For a clone.
    pub(super) source: Option<Source>,
    pub(super) policy: VolumePolicy,
    /// What its smallest disk holds, if that is less than its size.
    pub(super) writable_bytes: Option<u64>,
}

impl NewVolume {
    /// What makes its record; an encrypted one's key is wrapped.
    pub(super) fn command(&self, encryption: Option<PlannedEncryption>) -> Command {
        let create: Command = Command::CreateVolume {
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

/// What the smallest of these disks holds, if that is less than `size_bytes`.
pub(super) fn writable_bytes(seen: &Observation, places: &[(NodeId, DiskId)], size_bytes: u64) -> Option<u64> {
    let capacities = places.iter().filter_map(|(_, disk)| seen.capacities.get(disk).copied());
    capacities.filter(|bytes| (1..size_bytes).contains(bytes)).min()
}

//! The outcome of a creation request: an identical volume that exists, or a new one to create.

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::limits::VolumeLimits;
use cairn_catalogue::commands::clones::check_same;
use cairn_catalogue::commands::encryption::{WantedEncryption, check_wanted};
use cairn_catalogue::commands::volumes::existing_volume;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::{Catalogue, Command, PlannedEncryption, Source, TenancyCommand, VolumePolicy};
use tonic::Status;

use super::encryption::DataKey;
use crate::peers::route::refuse;

/// What a volume must have to be the one that is asked for.
#[derive(Clone, Copy)]
pub(super) struct VolumeShape {
    pub(super) size_bytes: u64,
    pub(super) replicas: usize,
    pub(super) limits: VolumeLimits,
}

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
    /// Where it belongs, with how many replicas, and how strictly it is spread.
    pub(super) pool: String,
    pub(super) replicas: usize,
    pub(super) is_strict: bool,
    /// What its smallest disk holds, if that is less than its size.
    pub(super) writable_bytes: Option<u64>,
    /// For a clone of a cold volume: the pool that it goes to.
    pub(super) warm_pool: Option<String>,
}

impl NewVolume {
    /// What makes its record; an encrypted one's key is wrapped.
    pub(super) fn command(&self, encryption: Option<PlannedEncryption>, policy: &VolumePolicy) -> Command {
        let create: Command = Command::CreateVolume {
            name: self.name.clone(),
            size_bytes: self.size_bytes,
            places: self.places.clone(),
            limits: self.limits,
            encryption,
            source: self.source.clone(),
        };
        TenancyCommand::Create(create, policy.clone().into()).into()
    }
}

/// What the smallest of these disks holds, if that is less than `size_bytes`.
pub(super) fn writable_bytes(seen: &Observation, places: &[(NodeId, DiskId)], size_bytes: u64) -> Option<u64> {
    let capacities = places.iter().filter_map(|(_, disk)| seen.capacities.get(disk).copied());
    capacities.filter(|bytes| (1..size_bytes).contains(bytes)).min()
}

/// The volume that is asked for, if it is there already; refused if another one has its name.
pub(super) fn existing(
    catalogue: &Catalogue,
    name: &str,
    shape: VolumeShape,
    wanted: WantedEncryption<'_>,
    source: Option<&Source>,
) -> Result<Option<GroupId>, Status> {
    let existing = existing_volume(catalogue, name, shape.size_bytes, shape.replicas, shape.limits).map_err(refuse)?;
    if let Some(volume) = existing.and_then(|group| catalogue.volumes.get(&group)) {
        // To the catalogue, a witness is one of three members.
        if shape.replicas != volume.replicas_wanted() && shape.replicas != volume.shape().data {
            return Err(Status::already_exists(format!(
                "volume '{name}' exists and differs: it has {} replicas, not {}",
                volume.replicas_wanted(),
                shape.replicas
            )));
        }
        check_wanted(volume, wanted).map_err(refuse)?;
        check_same(volume, source).map_err(refuse)?;
    }
    Ok(existing)
}

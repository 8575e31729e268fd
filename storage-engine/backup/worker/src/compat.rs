//! Fallbacks for earlier releases. Each item names the last release that needs it.

use std::collections::BTreeMap;

use cairn_api::compat::is_unsupported;
use cairn_api::control::Volume;
use cairn_api::labels::{KEY_NAME, POOL, SECTOR_SIZE, TENANT, ZONES};
use cairn_api::spec::VolumeSpec;
use tonic::{Response, Status};

use crate::cluster::Cluster;

/// An empty answer from engines that have no tenants and no sleeping volumes. Until 551ba86.
pub(crate) fn if_known<T: Default>(answer: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
    match answer {
        Err(status) if is_unsupported(status.code()) => Ok(Response::new(T::default())),
        answer => answer,
    }
}

/// Names the remedy where an engine cannot mark lost blocks. Until abdf5d7.
pub(crate) fn after_upgrade(status: Status) -> Status {
    match is_unsupported(status.code()) {
        true => Status::failed_precondition("an engine of an earlier release cannot: upgrade all engines"),
        false => status,
    }
}

/// The settings in a backup or round that has no note of all of them. Those of abdf5d7 and earlier always need this.
///
/// Its other labels are left out, since they may be the backup's own.
pub(crate) fn settings_from_labels(replicas: u32, labels: &BTreeMap<String, String>) -> VolumeSpec {
    let known: [(&str, &str); 4] = [
        ("tenant", TENANT),
        ("zones", ZONES),
        ("key-name", KEY_NAME),
        ("pool", POOL),
    ];
    let texts = known
        .into_iter()
        .filter_map(|(name, key)| Some((name, labels.get(key)?)));
    VolumeSpec {
        replicas: Some(replicas),
        labels: BTreeMap::new(),
        ..VolumeSpec::read_known(texts).or(&VolumeSpec::from_labels(labels))
    }
}

impl Cluster {
    /// Gives a volume the sector size among these labels, which its creator may have been killed before setting. Until abdf5d7.
    pub fn keep_sector_size(
        &self,
        volume: &Volume,
        labels: &BTreeMap<String, String>,
    ) -> cairn_backup_core::Result<()> {
        labels
            .get(SECTOR_SIZE)
            .filter(|_| !volume.labels.contains_key(SECTOR_SIZE))
            .map_or(Ok(()), |size| self.label(&volume.name, [(SECTOR_SIZE, size)]))
    }
}

//! Reads the settings of backups, rounds and volumes from builds before 0.1.0, which stored them only in labels.

use std::collections::BTreeMap;

use cairn_api::control::Volume;
use cairn_api::notes::{KEY_NAME, Note, POOL, SECTOR_SIZE, TENANT, ZONES};
use cairn_api::spec::VolumeSpec;

use crate::cluster::Cluster;

/// The settings of a backup or round that has no complete record of them, from its individual labels.
///
/// User labels are left out, since they may belong to the backup and not to the volume.
pub(crate) fn settings_from_labels(replicas: u32, labels: &BTreeMap<String, String>) -> VolumeSpec {
    let known: [(&str, Note<str>); 4] = [
        ("tenant", TENANT),
        ("zones", ZONES),
        ("key-name", KEY_NAME),
        ("pool", POOL),
    ];
    let texts = known
        .into_iter()
        .filter_map(|(name, note)| Some((name, note.text(labels)?)));
    VolumeSpec {
        replicas: Some(replicas),
        labels: BTreeMap::new(),
        ..VolumeSpec::read_known(texts).or(&VolumeSpec::from_labels(labels))
    }
}

impl Cluster {
    /// Copies the sector size label from `labels` to a volume that has none.
    ///
    /// Builds before 0.1.0 set that label after the creation, and may have been killed in between. An unused volume that a copy adopts
    /// as its standby may lack it too.
    pub fn keep_sector_size(
        &self,
        volume: &Volume,
        labels: &BTreeMap<String, String>,
    ) -> cairn_backup_core::Result<()> {
        let size: Option<&str> = SECTOR_SIZE.text(labels).filter(|_| !SECTOR_SIZE.is_set(&volume.labels));
        size.map_or(Ok(()), |size| {
            self.label(&volume.name, [(SECTOR_SIZE.key().to_owned(), size.to_owned())])
        })
    }
}

//! A new volume's content source: none, a snapshot, a backup, or the current state of another volume.

use cairn_api::control as api;
use cairn_api::units::ByteSize;
use cairn_backup::claims::{OF_NAMESPACE, SAME_VOLUME_MODE};
use cairn_backup::settings::of_backup;
use cairn_backup::{BackupId, BackupPath, Manifest, claims};
use tonic::{Code, Status};

use super::size::Range;
use super::snapshots::SnapshotId;
use super::{ControllerService, backups, required};
use crate::capability::{Access, Use};
use crate::protocol::csi::VolumeContentSource;
use crate::protocol::csi::volume_content_source::Type;
use crate::sector::SectorSize;
use crate::topology;

/// The volume, snapshot or backup from which a new volume gets its content.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Source {
    pub(super) volume: String,
    /// The source snapshot's name. Empty when cloning the volume's current state, or restoring a backup.
    pub(super) snapshot: String,
    /// The source as the engines name it: `VOLUME`, `VOLUME@SNAPSHOT`, or a backup's path.
    pub(super) name: String,
    pub(super) size_bytes: u64,
    /// The nodes that have a replica of the source's data.
    pub(super) nodes: Vec<String>,
    /// The backup to restore. `None` for a clone.
    pub(super) backup: Option<(BackupPath, BackupId)>,
    /// Whether the backed-up volume was encrypted. If so, the new volume is too, as a clone would be.
    pub(super) was_encrypted: bool,
    /// The master key of the backed-up volume, which the new one gets unless its class names another.
    pub(super) key_name: Option<String>,
    /// The sector size with which the source's content was written, if that is known.
    pub(super) sector_size: Option<SectorSize>,
    /// Whether the source was a raw block volume. `None` if the new volume may have either volume mode.
    pub(super) stays_block: Option<bool>,
}

/// Refuses a read-only volume without a source, which would stay empty, and a forbidden change of the volume mode.
pub(super) fn check(source: Option<&Source>, uses: &[Use]) -> Result<(), Status> {
    if source.is_none() && uses.iter().all(|wanted| wanted.is_read_only) {
        let reason = "a read-only volume needs a source: ask for ReadWriteOnce, or name a dataSource";
        return Err(Status::invalid_argument(reason));
    }
    if let Some((source, is_block)) = source.and_then(|source| Some((source, source.stays_block?)))
        && uses.iter().any(|wanted| (wanted.access == Access::Block) != is_block)
    {
        let mode: &str = if is_block { "Block" } else { "Filesystem" };
        return Err(Status::invalid_argument(format!(
            "backup {} is of a volume with volumeMode: {mode}; ask for that mode",
            source.name
        )));
    }
    Ok(())
}

/// Refuses a backup whose PVC was not in the namespace that the snapshot id demands.
fn check_namespace(id: &str, manifest: &Manifest) -> Result<(), Status> {
    match id.split_once(OF_NAMESPACE) {
        Some((_, wanted))
            if claims::stored(manifest).is_none_or(|[claim, _]| claim["metadata"]["namespace"] != wanted) =>
        {
            Err(Status::not_found(format!("namespace {wanted} has no such backup")))
        }
        _ => Ok(()),
    }
}

impl Source {
    /// Looks up a request's content source. `None` for a volume that begins empty.
    pub(super) async fn find(
        service: &ControllerService,
        source: Option<&VolumeContentSource>,
    ) -> Result<Option<Self>, Status> {
        let Some(source) = source else { return Ok(None) };
        match &source.r#type {
            Some(Type::Snapshot(source)) => {
                if let Some(path) = backups::path(&source.snapshot_id) {
                    let (id, manifest): (BackupId, Manifest) = service.backups.find(&path).await?;
                    check_namespace(&source.snapshot_id, &manifest)?;
                    return Ok(Some(Self {
                        name: path.to_string(),
                        size_bytes: id.size_bytes,
                        backup: Some((path, id)),
                        was_encrypted: manifest.subject.encrypted,
                        key_name: of_backup(&manifest.subject).key_name,
                        sector_size: Some(SectorSize::of_spec(&of_backup(&manifest.subject))),
                        stays_block: claims::stored(&manifest)
                            .filter(|_| source.snapshot_id.contains(SAME_VOLUME_MODE))
                            .map(|[_, volume]| volume["spec"]["volumeMode"] == "Block"),
                        ..Self::default()
                    }));
                }
                let id: SnapshotId = required("snapshot id", &source.snapshot_id)?.parse()?;
                let snapshot = service.snapshot(&id).await?;
                let sector_size: Option<SectorSize> = match SectorSize::of_bytes(snapshot.sector_size) {
                    Some(size) => Some(size),
                    // Engines of 0.1.0 report the sector size only with the volume, which may have been deleted.
                    None => match service.engines.volume(&id.volume).await {
                        Err(status) if status.code() == Code::NotFound => None,
                        volume => Some(SectorSize::of_spec(&(&volume?).into())),
                    },
                };
                Ok(Some(Self {
                    sector_size,
                    name: id.to_string(),
                    volume: id.volume,
                    snapshot: id.name,
                    size_bytes: snapshot.size_bytes,
                    nodes: snapshot.nodes,
                    ..Self::default()
                }))
            }
            Some(Type::Volume(source)) => {
                let volume = service
                    .engines
                    .volume(required("source volume id", &source.volume_id)?)
                    .await?;
                Ok(Some(Self {
                    sector_size: Some(SectorSize::of_spec(&(&volume).into())),
                    nodes: topology::with_data(&volume).cloned().collect(),
                    name: volume.name.clone(),
                    volume: volume.name,
                    size_bytes: volume.size_bytes,
                    ..Self::default()
                }))
            }
            None => Err(Status::invalid_argument(
                "the content source is neither a snapshot nor a volume",
            )),
        }
    }

    /// The size of a new volume with this content. Fails with `OUT_OF_RANGE` if `range` is too small for the source.
    pub(super) fn size(&self, range: &Range) -> Result<u64, Status> {
        let wanted = range.smallest()?.max(self.size_bytes);
        if range.has(wanted) {
            return Ok(wanted);
        }
        Err(Status::out_of_range(format!(
            "{} has {}, and a volume created from it cannot be smaller",
            self.name,
            ByteSize(self.size_bytes)
        )))
    }

    /// Whether `volume` was created from this source.
    pub(super) fn is_of(&self, volume: &api::Volume) -> bool {
        let origin = volume.origin.as_ref();
        origin.is_some_and(|origin| origin.name == self.name)
    }
}

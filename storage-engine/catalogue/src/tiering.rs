//! When a volume may sleep (be archived in a backup), and when that backup may be deleted. `docs/internals/sleep.md`
//! has the argument.

use cairn_api::ids::GroupId;
use cairn_api::notes::COPY;
use cairn_api::reserved::{ASLEEP, parse_asleep};

use crate::catalogue::Catalogue;
use crate::records::{SnapshotPhase, VolumePhase, VolumeRecord};
use crate::shape::Shape;

/// Why a volume cannot be put to sleep, judging by the catalogue alone.
pub fn obstacle(catalogue: &Catalogue, volume: &VolumeRecord) -> Option<&'static str> {
    let has_snapshots: bool = catalogue
        .snapshots_of(volume.group)
        .any(|own| own.phase != SnapshotPhase::Deleting && (own.hidden || own.is_users()));
    let (shape, count): (Shape, usize) = (volume.shape(), volume.replicas_wanted());
    [
        (
            volume.hidden || volume.phase() != VolumePhase::Ready,
            "it is being created or deleted",
        ),
        (volume.policy.tier.is_asleep, "it is asleep"),
        (
            volume.origin.as_ref().is_some_and(|origin| !origin.is_released),
            "it is still being restored or flattened: wait for that",
        ),
        (
            has_snapshots,
            "it has snapshots, which its backup would not keep: delete them, also from the bin",
        ),
        (volume.sharing.is_active(), "it is shared or exported: detach it"),
        (
            COPY.is_set(&volume.policy.labels),
            "it is part of a copy: remove it from that",
        ),
        (
            volume.member_changes.is_under_way()
                || volume.member_changes.is_salvaging()
                || (shape.involves_witness(count) && shape != Shape::wanted(count)),
            "its replicas are moving: wait for that",
        ),
    ]
    .into_iter()
    .find_map(|(holds, why)| holds.then_some(why))
}

/// The prefix of the names of sleep backups. It includes the generation: a salvaged catalogue may have lost the record
/// of a sleep, so it treats earlier backups as another cluster's.
fn prefix(catalogue: &Catalogue) -> String {
    let cluster: String = catalogue
        .cluster
        .as_ref()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    format!("{ASLEEP}{:.16}.{}.", cluster.replace('-', ""), catalogue.generation())
}

/// The name of the backup of a detached volume. Its content cannot change while its attachment epoch stays the same.
pub fn backup_name(catalogue: &Catalogue, volume: &VolumeRecord, epoch: u64) -> String {
    format!(
        "{}{}.{}.{epoch}",
        prefix(catalogue),
        volume.group.get(),
        volume.member_changes.generation()
    )
}

/// The volume and the epoch in the name of a sleep backup, if this catalogue's generation has assigned that name.
pub fn parse_backup_name(catalogue: &Catalogue, name: &str) -> Option<(GroupId, u64)> {
    parse_asleep(name).filter(|_| name.starts_with(&prefix(catalogue)))
}

/// Whether a volume sleeps, and can wake on other disks. A salvaged catalogue may have lost the record of its waking.
pub fn needs_no_replica(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    let backup: Option<(&str, &str)> = volume.origin.as_ref().and_then(|origin| origin.name.split_once('@'));
    volume.policy.tier.is_asleep && backup.is_some_and(|(_, name)| parse_backup_name(catalogue, name).is_some())
}

/// `TARGET/VOLUME@NAME` and `NAME` of each sleep backup that a volume still reads from, even a volume in the bin.
pub fn needed(catalogue: &Catalogue) -> impl Iterator<Item = (&str, &str)> {
    let origins = catalogue
        .volumes
        .values()
        .filter(|volume| !volume.deleting)
        .filter_map(|volume| volume.origin.as_ref());
    origins
        .filter(|origin| !origin.is_released && origin.base().is_backup())
        .filter_map(|origin| Some((origin.name.as_str(), origin.name.split_once('@')?.1)))
        .filter(|(_, name)| name.starts_with(ASLEEP))
}

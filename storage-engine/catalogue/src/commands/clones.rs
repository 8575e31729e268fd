//! Clones: validating their source, and pinning replicas to their disks until a clone is flattened.
//!
//! A clone is a volume on the same disks as its source. Its record names a snapshot of the source, its *origin*, through which
//! `cairn_core` reads until the clone is flattened (*whole* in the code). To clone a volume's current content, the same command also
//! creates a hidden snapshot of it. The engines report each replica of a clone that has dropped its base. [`crate::commands::deletion`]
//! describes what is retained for clones.
//!
//! Until a clone is flattened, both it and its source stay on their disks: a disk replacement, move or change of the replica count that
//! affects either is rejected. A volume that is restored from a backup reads from no other volume, so this does not pin it.
//!
//! A rebuild is the exception. A lost replica of the source serves no clone, so it is rebuilt anywhere. A lost replica of the clone is
//! then rebuilt on the disk that has the source's new one. A salvaged source also gets its missing replicas at once, and a clone whose
//! snapshot the salvage has lost pins nothing.

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId, SnapshotId};
use cairn_api::units::ByteSize;
use cairn_core::BASES_MAX;
use cairn_core::event::Base;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid};
use crate::command::{PlannedEncryption, Source};
use crate::commands::{deletion, encryption, snapshots};
use crate::records::{CloneOrigin, Cluster, ReplicaRecord, SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::wire::Provenance;

/// What a volume was created from. Once it has slept, its origin is the backup of that sleep instead.
pub(crate) fn provenance(volume: &VolumeRecord) -> Option<Provenance> {
    if volume.policy.tier.first_group.is_some() {
        return volume.policy.tier.provenance;
    }
    volume.origin.as_ref().map(|origin| Provenance {
        group: origin.group.get(),
        snapshot: origin.name.contains('@').then_some(origin.snapshot.get()),
    })
}

/// Checks that an existing volume with the requested name was created from the same source.
///
/// A repeated creation changes no record, so releases may differ in what they accept.
pub fn check_same(volume: &VolumeRecord, source: Option<&Source>) -> Result<(), Refusal> {
    let is_same: bool = match source {
        None => provenance(volume).is_none(),
        // The caller goes on to fill the volume from that backup.
        Some(Source {
            backup: Some((name, _)),
            ..
        }) => volume
            .origin
            .as_ref()
            .is_some_and(|origin| origin.base().is_backup() && origin.name == *name),
        // The caller may wait for the clone to be flattened, so a volume that is being restored does not match.
        Some(source) => {
            let asked = Provenance {
                group: source.group.get(),
                snapshot: source.snapshot.map(SnapshotId::get),
            };
            provenance(volume) == Some(asked) && !volume.is_restoring()
        }
    };
    if is_same {
        return Ok(());
    }
    let found: String = match &volume.origin {
        _ if provenance(volume).is_none() => "it is not a clone".to_owned(),
        Some(origin) if volume.policy.tier.first_group.is_none() => format!("it is a clone of '{}'", origin.name),
        _ => "it was cloned or restored, and has been put to sleep since".to_owned(),
    };
    Err(Refusal::Exists(format!(
        "volume '{}' exists and differs: {found}",
        volume.name
    )))
}

fn source_volume<'a>(catalogue: &'a Catalogue, source: &Source) -> Result<&'a VolumeRecord, Refusal> {
    let volume = catalogue.volumes.get(&source.group);
    // A deleted volume may still have snapshots, which can be cloned.
    let volume = volume.filter(|volume| !volume.deleting && (!volume.hidden || source.snapshot.is_some()));
    let volume: &VolumeRecord =
        volume.ok_or_else(|| Refusal::NotFound(format!("there is no volume {} to clone", source.group)))?;
    if volume.origin.as_ref().is_some_and(CloneOrigin::lacks_base) {
        return Err(Refusal::Precondition(format!(
            "volume '{}' is a clone of a snapshot that a salvage has lost, and cannot be cloned",
            volume.name
        )));
    }
    Ok(volume)
}

/// Validates a new clone. Returns its origin, and the hidden snapshot to take if it is of the present content.
pub(crate) fn begin(
    catalogue: &Catalogue,
    cluster: &mut Cluster,
    source: &Source,
    size_bytes: u64,
    places: &[(NodeId, DiskId)],
    planned: Option<&PlannedEncryption>,
) -> Result<(CloneOrigin, Option<SnapshotRecord>), Refusal> {
    if let Some(backup) = &source.backup {
        return Ok((of_backup(backup.clone(), size_bytes), None));
    }
    let volume = source_volume(catalogue, source)?;
    let name = &volume.name;
    let present: Vec<(NodeId, DiskId)> = volume.replicas.iter().map(|one| (one.node, one.disk)).collect();
    if present != places || volume.member_changes.is_under_way() {
        return Err(Refusal::Precondition(format!(
            "replicas of volume '{name}' are being added or removed, and its clones are created where its replicas \
             are: retry when that is done"
        )));
    }
    if volume.encryption.is_some() != planned.is_some() {
        let (is, must) = match volume.encryption {
            Some(_) => ("encrypted", "must be, too, with the same data key"),
            None => ("not encrypted", "cannot be: create an encrypted volume and copy to it"),
        };
        let reason = format!("volume '{name}' is {is}, and a clone shares its blocks: it {must}");
        return Err(Refusal::Precondition(reason));
    }
    if depth(catalogue, volume) >= BASES_MAX {
        return Err(Refusal::Precondition(format!(
            "volume '{name}' is a clone of a clone, {BASES_MAX} deep, none of which is flattened yet: retry when one is"
        )));
    }
    let (snapshot, shown_bytes, name, made) = match source.snapshot {
        Some(id) => {
            let record = ready_snapshot(catalogue, volume, id)?;
            let name = format!("{name}@{}", record.name);
            (id, record.size_bytes, name, None)
        }
        None => {
            snapshots::check_new(catalogue, source.group)?;
            let id = cluster.next_snapshot;
            cluster.next_snapshot = id.next();
            let record = SnapshotRecord {
                hidden: true,
                ..SnapshotRecord::requested(source.group, id, String::new(), source.created_unix_s)
            };
            // The volume may be expanded before the snapshot is taken, so the clone uses the present size.
            (id, volume.size_bytes, name.clone(), Some(record))
        }
    };
    if size_bytes < shown_bytes {
        let rule = format!("a clone of '{name}' has at least its size, {}", ByteSize(shown_bytes));
        return Err(invalid("size_bytes", size_bytes, rule));
    }
    let origin = CloneOrigin {
        group: source.group,
        snapshot,
        size_bytes: shown_bytes,
        name,
        key_owner: planned
            .map(|_| encryption::first_owner(catalogue, source.group))
            .filter(|first| *first != source.group),
        ..CloneOrigin::default()
    };
    Ok((origin, made))
}

/// Gives each of a clone's replicas the kind (data or witness) of the source's replica on the same disk. A new group's
/// witness is its last member.
pub(crate) fn take_kinds(catalogue: &Catalogue, source: Option<&Source>, replicas: &mut [ReplicaRecord]) {
    let cloned: Option<&Source> = source.filter(|source| source.backup.is_none());
    let Some(volume) = cloned.and_then(|source| catalogue.volumes.get(&source.group)) else {
        return;
    };
    for (own, other) in replicas.iter_mut().zip(&volume.replicas) {
        own.kind = other.kind;
    }
    replicas.sort_by_key(|replica| replica.kind);
}

fn of_backup((name, backup): (String, String), size_bytes: u64) -> CloneOrigin {
    let Base { group, snapshot, .. } = Base::backup(0);
    CloneOrigin {
        group,
        snapshot,
        size_bytes,
        name,
        backup,
        ..CloneOrigin::default()
    }
}

fn ready_snapshot<'a>(
    catalogue: &'a Catalogue,
    volume: &VolumeRecord,
    id: SnapshotId,
) -> Result<&'a SnapshotRecord, Refusal> {
    let name = &volume.name;
    let record = catalogue.snapshots.get(&(volume.group, id));
    let Some(record) = record.filter(|record| !record.hidden) else {
        return Err(Refusal::NotFound(format!("volume '{name}' has no snapshot {id}")));
    };
    match record.phase {
        SnapshotPhase::Ready => Ok(record),
        SnapshotPhase::Creating => Err(Refusal::Precondition(format!(
            "snapshot '{}' of volume '{name}' is not made yet: ask again",
            record.name
        ))),
        SnapshotPhase::Deleting => Err(Refusal::Precondition(format!(
            "snapshot '{}' of volume '{name}' is being deleted",
            record.name
        ))),
    }
}

/// The length of the chain of bases that a read of the volume may go through.
fn depth(catalogue: &Catalogue, volume: &VolumeRecord) -> usize {
    let mut depth = 0;
    let mut next = volume.origin.as_ref();
    // A clone's source is older than the clone, so the chain ends. The bound only guards against a corrupt catalogue.
    while let Some(origin) = next.filter(|origin| !origin.is_whole() && depth <= BASES_MAX) {
        depth += 1;
        let source = catalogue.volumes.get(&origin.group);
        next = source.and_then(|source| source.origin.as_ref());
    }
    depth
}

/// Refuses to move the replicas of an unflattened clone, or of the source of one.
pub(crate) fn refuse_to_move(catalogue: &Catalogue, volume: &VolumeRecord) -> Result<(), Refusal> {
    let name = &volume.name;
    if let Some(origin) = volume
        .origin
        .as_ref()
        .filter(|origin| !origin.is_whole() && !volume.is_restoring())
    {
        return Err(Refusal::Precondition(format!(
            "volume '{name}' is a clone of '{}' that is not flattened yet, and reads from it on the same disks: \
             retry when `cairn volume show {name}` says that it is",
            origin.name
        )));
    }
    let clone = deletion::clones_of(catalogue, volume.group).find(|(_, origin)| !origin.is_whole() && !origin.is_lost);
    if let Some((clone, _)) = clone {
        let hidden = if volume.hidden { " (deleted)" } else { "" };
        return Err(Refusal::Precondition(format!(
            "volume '{}' reads from volume '{name}'{hidden} on the same disks until it is flattened: retry when \
             `cairn volume show {0}` says that it is",
            clone.name
        )));
    }
    Ok(())
}

/// The successor of a data replica of a clone that is not flattened needs its source on the same disk.
pub(crate) fn check_beside_source(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    replica: ReplicaId,
    disk: DiskId,
) -> Result<(), Refusal> {
    let is_witness: bool = volume
        .members_and_coming()
        .any(|member| member.replica == replica && member.is_witness());
    match volume.reads_from().and_then(|source| catalogue.volumes.get(&source)) {
        Some(source) if !is_witness && source.data_replicas().all(|replica| replica.disk != disk) => {
            Err(Refusal::Precondition(format!(
                "volume '{}' still reads from volume '{}', which has no replica on disk {disk}",
                volume.name, source.name
            )))
        }
        _ => Ok(()),
    }
}

/// Decides on [`crate::Command::ReportWhole`].
pub(crate) fn report_whole(catalogue: &Catalogue, group: GroupId, replica: ReplicaId) -> Decision {
    let Some(volume) = catalogue.volumes.get(&group) else {
        // The clone has been deleted since the report.
        return Ok((Outcome::Done, Vec::new()));
    };
    let Some(origin) = &volume.origin else {
        return Err(Refusal::Precondition(format!("volume {group} is not a clone")));
    };
    if origin.is_released || origin.whole.contains(&replica) {
        return Ok((Outcome::Done, Vec::new()));
    }
    // A new replica that is not yet a member is reported again once it is.
    if volume.replicas.iter().all(|known| known.id != replica) {
        return Ok((Outcome::Done, Vec::new()));
    }
    let mut volume = volume.clone();
    if let Some(origin) = &mut volume.origin {
        origin.whole.push(replica);
    }
    deletion::release_if_whole(&mut volume);
    Ok((
        Outcome::Done,
        deletion::with_released(catalogue, vec![Change::Volume(volume)]),
    ))
}

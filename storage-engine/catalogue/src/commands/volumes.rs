//! Creating volumes, and recording the engines' reports that a replica was created or dropped.

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_api::limits::VolumeLimits;
use cairn_api::units::ByteSize;
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid};
use crate::command::{PlannedEncryption, Source};
use crate::commands::encryption::WantedEncryption;
use crate::commands::{clones, deletion, drains, encryption};
use crate::limits::{VOLUMES_MAX, check_limits, check_members, check_volume};
use crate::records::{Cluster, ReplicaRecord, VolumeRecord};

/// The id of an existing volume with this name and these settings. Refuses one whose settings differ.
pub fn existing_volume(
    catalogue: &Catalogue,
    name: &str,
    size_bytes: u64,
    replicas: usize,
    limits: VolumeLimits,
) -> Result<Option<GroupId>, Refusal> {
    let Some(volume) = catalogue.volume_by_name(name) else {
        return match catalogue.volume_or_kept(name) {
            None => Ok(None),
            Some(_) => Err(Refusal::Exists(format!(
                "the name '{name}' is that of a deleted volume whose snapshots are kept (`cairn snapshot list {name}`): choose another \
                 one, or delete them first"
            ))),
        };
    };
    if volume.deleting {
        return Err(Refusal::Precondition(format!(
            "volume '{name}' is still being deleted; ask again when it is gone"
        )));
    }
    let mut differences = Vec::new();
    if volume.size_bytes != size_bytes {
        differences.push(format!(
            "its size is {}, not {}",
            ByteSize(volume.size_bytes),
            ByteSize(size_bytes)
        ));
    }
    if volume.replicas.len() != replicas && volume.policy.replicas.is_none_or(|count| count as usize != replicas) {
        differences.push(format!("it has {} replicas, not {replicas}", volume.shape().data));
    }
    // Limits can change after creation, so they are compared only if the request names some.
    if limits != VolumeLimits::default() && volume.limits != limits {
        differences.push("it has other limits (`cairn volume limit` changes them)".to_owned());
    }
    if differences.is_empty() {
        return Ok(Some(volume.group));
    }
    Err(Refusal::Exists(format!(
        "volume '{name}' exists and differs: {}",
        differences.join("; ")
    )))
}

/// Plans a new replica on each of these disks, and assigns its id.
pub(crate) fn planned_replicas(
    catalogue: &Catalogue,
    cluster: &mut Cluster,
    places: &[(NodeId, DiskId)],
) -> Result<Vec<ReplicaRecord>, Refusal> {
    let mut replicas: Vec<ReplicaRecord> = Vec::with_capacity(places.len());
    for (node, disk) in places {
        let known = catalogue
            .nodes
            .get(node)
            .is_some_and(|record| record.disks.iter().any(|own| own.id == *disk));
        if !known {
            return Err(Refusal::NotFound(format!(
                "disk {disk} of node {node} is not in the catalogue"
            )));
        }
        if catalogue.is_lost_or_replaced(*disk) {
            return Err(Refusal::Precondition(format!(
                "disk {disk} is being replaced and takes no new replicas: ask again, and another one is chosen"
            )));
        }
        if replicas.iter().any(|replica| replica.node == *node) {
            return Err(invalid("places", node, "two replicas of a volume never share a node"));
        }
        replicas.push(ReplicaRecord::planned(Member::data(cluster.next_replica, *node, *disk)));
        cluster.next_replica = cluster.next_replica.next();
    }
    Ok(replicas)
}

/// The name, size and QoS limits of a volume to create.
pub(crate) struct RequestedVolume<'a> {
    pub(crate) name: &'a str,
    pub(crate) size_bytes: u64,
    pub(crate) limits: VolumeLimits,
}

pub(crate) fn create(
    catalogue: &Catalogue,
    RequestedVolume {
        name,
        size_bytes,
        limits,
    }: RequestedVolume<'_>,
    places: &[(NodeId, DiskId)],
    planned: Option<&PlannedEncryption>,
    source: Option<&Source>,
) -> Decision {
    let cluster: &Cluster = founded(catalogue)?;
    check_volume(name, size_bytes, places.len())?;
    check_members(places.len())?;
    check_limits(&limits)?;
    if let Some(group) = existing_volume(catalogue, name, size_bytes, places.len(), limits)? {
        let key = planned.map(|planned| planned.key.key_name.as_str());
        let wanted = key.map_or(WantedEncryption::Plain, |name| WantedEncryption::Encrypted(Some(name)));
        if let Some(volume) = catalogue.volumes.get(&group) {
            encryption::check_wanted(volume, wanted)?;
            clones::check_same(volume, source)?;
        }
        return Ok((Outcome::Volume(group), Vec::new()));
    }
    if catalogue.volumes.len() >= VOLUMES_MAX {
        return Err(Refusal::Precondition(format!(
            "the cluster has {VOLUMES_MAX} volumes, the maximum"
        )));
    }
    drains::check_places(catalogue, places)?;
    let mut cluster = cluster.clone();
    let (origin, snapshot) = source
        .map(|source| clones::begin(catalogue, &mut cluster, source, size_bytes, places, planned))
        .transpose()?
        .unzip();
    let mut changes: Vec<Change> = snapshot.flatten().map(Change::Snapshot).into_iter().collect();
    let mut replicas = planned_replicas(catalogue, &mut cluster, places)?;
    clones::take_kinds(catalogue, source, &mut replicas);
    let group = cluster.next_group;
    encryption::check_planned(planned, group)?;
    cluster.next_group = group.next();
    let volume = VolumeRecord {
        group,
        name: name.to_owned(),
        size_bytes,
        created_bytes: size_bytes,
        limits,
        replicas,
        encryption: planned.map(|planned| planned.key.clone()),
        origin,
        ..VolumeRecord::default()
    };
    changes.extend([Change::Cluster(cluster), Change::Volume(volume)]);
    Ok((Outcome::Volume(group), changes))
}

pub(crate) fn report(catalogue: &Catalogue, group: GroupId, replica: ReplicaId, dropped: bool) -> Decision {
    if dropped && let Some(decision) = deletion::report_retired(catalogue, group, replica) {
        return decision;
    }
    let Some(volume) = catalogue.volumes.get(&group) else {
        // Once all replicas are dropped the volume is forgotten, and a repeated report finds nothing.
        return if dropped {
            Ok((Outcome::Done, Vec::new()))
        } else {
            Err(Refusal::NotFound(format!("there is no volume {group}")))
        };
    };
    let mut volume = volume.clone();
    let deleting = volume.deleting;
    let Some(record) = volume.replicas.iter_mut().find(|record| record.id == replica) else {
        return Err(Refusal::NotFound(format!("volume {group} has no replica {replica}")));
    };
    if dropped && !deleting {
        return Err(Refusal::Precondition(format!("volume {group} is not being deleted")));
    }
    let before = (record.created, record.dropped);
    if dropped {
        record.dropped = true;
    } else {
        record.created = true;
    }
    if before == (record.created, record.dropped) {
        return Ok((Outcome::Done, Vec::new()));
    }
    let change = deletion::kept_or_forgotten(catalogue, volume, None);
    Ok((Outcome::Done, vec![change]))
}

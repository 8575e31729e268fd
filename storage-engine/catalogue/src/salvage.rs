//! The decisions of a salvage, from the catalogue and from what is left on the disks. RFC 0007 has the procedure.
//!
//! [`choose`] finds the replica that a volume goes on from. [`refound`] makes the catalogue of the meta group's next generation.
//!
//! The best catalogue that is left may be old: its node may have been offline for weeks. The disks then know more, and [`refound`]
//! takes their word for members, sizes, and volumes and snapshots that the catalogue has never heard of. It deletes nothing. Volumes of
//! which no disk tells either stay unknown, and are never dropped if their disks return ([`crate::Cluster::unaccounted`]).

use std::collections::BTreeMap;

use cairn_api::ids::{GroupId, LogIndex, NodeId, ReplicaId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{Member, Salvage};

use crate::catalogue::Catalogue;
use crate::change::{Change, carry_out};
use crate::commands::deletion::clones_of;
use crate::commands::salvage::{found_snapshot, lost_snapshots, recount};
use crate::generation;
use crate::member_changes::MemberChanges;
use crate::policy::VolumePolicy;
use crate::records::{CloneOrigin, Cluster, ReplicaRecord, SnapshotRecord, VolumeRecord};
use crate::remains::Remains;

/// The replica that a volume is to go on from: the most recent one that is left, or the one on `from`. `found` is of all volumes.
///
/// # Errors
/// Why the volume is not to be salvaged, for people.
pub fn choose<'a>(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &'a [Remains],
    from: Option<NodeId>,
) -> Result<&'a Remains, String> {
    let (name, known): (&str, Vec<Member>) = (&volume.name, volume.salvageable());
    let left: Vec<&Remains> = found
        .iter()
        .filter(|one| known.contains(&one.member) && !one.is_discarded)
        .collect();
    if left.is_empty() {
        return Err(format!(
            "no replica of volume '{name}' is on a disk that responds. Start a node that has one, read one of its disks with `cairn disk export`, or restore a backup"
        ));
    }
    if let Some(nodes) = quorum(catalogue, &left).filter(|_| !volume.member_changes.is_salvaging()) {
        return Err(format!(
            "volume '{name}' has a quorum, on {nodes}, and needs no salvage: see `cairn volume explain {name}`"
        ));
    }
    let asked = left
        .iter()
        .filter(|one| from.is_none_or(|node| one.member.node == node));
    let (usable, apart): (Vec<&Remains>, Vec<&Remains>) =
        asked.partition(|one| stays_with_clones(catalogue, volume, one));
    usable
        .into_iter()
        .max_by_key(|one| (one.recency(), one.is_voter()))
        .ok_or_else(|| {
            let members: Vec<Member> = left.iter().map(|one| one.member).collect();
            let why: &str = if apart.is_empty() {
                "that node has no replica that responds"
            } else {
                "a clone that is not flattened must be on the same disk as its source, and the two would be apart"
            };
            format!(
                "volume '{name}' cannot be salvaged from there: {why}. Its replicas are on {}",
                nodes_of(catalogue, &members)
            )
        })
}

/// The names of the nodes on which these replicas of one group are a quorum, by the voters that the most recent of them knows.
pub fn quorum(catalogue: &Catalogue, left: &[&Remains]) -> Option<String> {
    let voters: &[Member] = &left.iter().max_by_key(|one| one.recency())?.voters;
    let is_left = |voter: &Member| left.iter().any(|one| one.member == *voter);
    let answering: Vec<Member> = voters.iter().copied().filter(is_left).collect();
    (answering.len() * 2 > voters.len()).then(|| nodes_of(catalogue, &answering))
}

/// Whether the replica's disk has the source that it reads from, and the clones that read from it.
fn stays_with_clones(catalogue: &Catalogue, volume: &VolumeRecord, replica: &Remains) -> bool {
    let is_here = |other: &VolumeRecord| other.replicas.iter().any(|own| own.disk == replica.member.disk);
    let source = volume
        .origin
        .as_ref()
        .filter(|origin| replica.has_base && !origin.base().is_backup());
    let mut clones = clones_of(catalogue, volume.group).filter(|(_, origin)| !origin.is_whole());
    source.is_none_or(|origin| catalogue.volumes.get(&origin.group).is_some_and(is_here))
        && clones.all(|(clone, _)| is_here(clone))
}

fn nodes_of(catalogue: &Catalogue, members: &[Member]) -> String {
    Vec::from_iter(members.iter().map(|member| catalogue.node_name(member.node))).join(", ")
}

/// What going on from this replica costs, in sentences.
pub fn consequences(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &[Remains],
    survivor: &Remains,
) -> Vec<String> {
    let node: String = catalogue.node_name(survivor.member.node);
    let mut others: Vec<Member> = volume.salvageable();
    others.retain(|member| *member != survivor.member);
    let mut told: Vec<String> = vec![
        format!(
            "Writes that the replica on {node} did not receive are lost, even if they were acknowledged. How many there are cannot be known."
        ),
        format!(
            "The other replicas ({}) are fenced, and deleted if their nodes return.",
            nodes_of(catalogue, &others)
        ),
        "The volume's present clients are fenced. Restart them.".to_owned(),
    ];
    if !survivor.is_voter() {
        told.push(format!(
            "The replica on {node} was still being rebuilt, and may be far behind or empty."
        ));
    }
    let newer = found
        .iter()
        .filter(|one| others.contains(&one.member) && !one.is_discarded && one.recency() > survivor.recency());
    told.extend(newer.map(|one| {
        format!(
            "The replica on {} responds, and has later writes.",
            catalogue.node_name(one.member.node)
        )
    }));
    let stopped = found
        .iter()
        .filter(|one| others.contains(&one.member) && one.is_stopped());
    told.extend(stopped.map(|one| {
        format!(
            "The replica on {} is damaged, and may have later writes. Save it first with `cairn disk export`.",
            catalogue.node_name(one.member.node)
        )
    }));
    let present: Vec<SnapshotId> = survivor.snapshots.iter().map(|(id, ..)| *id).collect();
    let lost = lost_snapshots(catalogue, volume.group, &present).filter(|snapshot| !snapshot.hidden);
    told.extend(lost.map(|snapshot| format!("Snapshot '{}' is not on {node}, and is lost.", snapshot.name)));
    told
}

/// What the survivor's core is asked for, once the catalogue has begun the salvage.
pub fn order(catalogue: &Catalogue, volume: &VolumeRecord) -> Option<Salvage> {
    let survivor: Member = volume.replicas.first()?.member();
    let removed = volume.member_changes.removed.iter().map(|member| member.replica);
    // A meta group that was lost may have given out any number of its generation.
    let before = ReplicaId(generation::first_revision(generation::of(catalogue.applied.get())).get());
    Some(Salvage {
        survivor,
        replica_last: removed.chain([survivor.replica, before]).max()?,
        generation: volume.member_changes.generation(),
    })
}

/// The catalogue that the next generation of the meta group starts with, on `founder` alone, and what was taken from the disks.
pub fn refound(best: &Catalogue, found: &[Remains], founder: Member) -> Option<(Catalogue, Vec<String>)> {
    let old: &Cluster = best.cluster.as_ref()?;
    let metas = found.iter().filter(|one| one.spec.group == GroupId::META);
    let known = metas.map(|one| generation::of_meta_group(&one.spec));
    let last: u64 = known.chain([generation::of(best.applied.get())]).max()?;
    let first: LogIndex = generation::first_revision(generation::next(last, founder.node));
    let mut next: Catalogue = best.clone();
    let mut told: Vec<String> = Vec::new();
    let mut latest: BTreeMap<GroupId, &Remains> = BTreeMap::new();
    for one in found
        .iter()
        .filter(|one| one.spec.group != GroupId::META && !one.is_stopped() && !best.is_forgotten(one.spec.group))
    {
        let known: &mut &Remains = latest.entry(one.spec.group).or_insert(one);
        *known = std::cmp::max_by_key(*known, one, |one| (one.revision, one.recency()));
    }
    for remains in latest.into_values() {
        let changes: Vec<Change> = learn(&next, old, remains, &mut told);
        carry_out(&mut next, first, &changes);
    }
    next.cluster = Some(Cluster {
        members: vec![Member {
            replica: ReplicaId(first.get() + 1),
            ..founder
        }],
        member_changes: MemberChanges::default(),
        next_group: GroupId(first.get() + 1),
        next_replica: ReplicaId(first.get() + 2),
        next_snapshot: SnapshotId(first.get() + 1),
        salvages: first.get(),
        unaccounted: old.unaccounted.iter().copied().chain([old.next_group]).collect(),
        ..old.clone()
    });
    let counted: Vec<Change> = recount(&next);
    carry_out(&mut next, first, &counted);
    Some((next, told))
}

/// What a replica knows better than the catalogue.
fn learn(catalogue: &Catalogue, old: &Cluster, remains: &Remains, told: &mut Vec<String>) -> Vec<Change> {
    let group: GroupId = remains.spec.group;
    let mut volume: VolumeRecord = catalogue.volumes.get(&group).cloned().unwrap_or_else(|| {
        told.push(format!(
            "Volume {group} is on the disks but not in the catalogue. It is named 'salvaged-{group}'. If it was encrypted, its key is lost."
        ));
        found_volume(remains)
    });
    if volume.deleting {
        return Vec::new();
    }
    let known: Vec<Member> = volume.salvageable();
    let is_new = |member: &Member| member.replica >= old.next_replica && !known.contains(member);
    let has_changed: bool = remains.recency().0 > volume.member_changes.generation()
        || remains.voters.iter().chain(&remains.learners).any(is_new);
    if has_changed && remains.revision > volume.member_changes.revision {
        volume.policy.replicas = u32::try_from(volume.replicas_wanted()).ok();
        let former = known
            .iter()
            .filter(|member| !remains.voters.contains(member) && !remains.learners.contains(member));
        volume.member_changes = MemberChanges {
            initial: remains.spec.members.clone(),
            moves: Vec::new(),
            // The group's leader confirms that they are no members before any is dropped.
            departing: former.chain(&remains.learners).copied().collect(),
            revision: remains.revision,
            ..volume.member_changes
        };
        volume.replicas = records_of(&remains.voters);
    }
    volume.size_bytes = volume.size_bytes.max(remains.size_blocks * BLOCK_BYTES);
    let is_unknown = |id: SnapshotId| id >= old.next_snapshot && !catalogue.snapshots.contains_key(&(group, id));
    let mut changes: Vec<Change> = Vec::new();
    for (id, index, size_blocks) in remains.snapshots.iter().filter(|(id, ..)| is_unknown(*id)) {
        let snapshot = SnapshotRecord {
            index: *index,
            size_bytes: size_blocks * BLOCK_BYTES,
            ..found_snapshot(group, *id)
        };
        told.push(format!(
            "A snapshot of volume '{}' is on the disks but not in the catalogue. It is named '{}'.",
            volume.name, snapshot.name
        ));
        changes.push(Change::Snapshot(snapshot));
    }
    changes.push(Change::Volume(volume));
    changes
}

fn records_of(members: &[Member]) -> Vec<ReplicaRecord> {
    let made = |member: &Member| ReplicaRecord {
        created: true,
        ..ReplicaRecord::planned(*member)
    };
    members.iter().map(made).collect()
}

/// A record for a volume that is only known from a disk.
fn found_volume(remains: &Remains) -> VolumeRecord {
    let spec = &remains.spec;
    VolumeRecord {
        group: spec.group,
        name: format!("salvaged-{}", spec.group),
        size_bytes: spec.size_blocks * BLOCK_BYTES,
        created_bytes: spec.size_blocks * BLOCK_BYTES,
        limits: VolumeLimits::default(),
        replicas: records_of(&spec.members),
        deleting: false,
        member_changes: MemberChanges::default(),
        encryption: None,
        origin: spec.base.map(|base| CloneOrigin {
            group: base.group,
            snapshot: base.snapshot,
            size_bytes: base.blocks * BLOCK_BYTES,
            name: "unknown".to_owned(),
            backup: String::new(),
            whole: Vec::new(),
            is_released: false,
        }),
        hidden: false,
        policy: VolumePolicy::default(),
    }
}

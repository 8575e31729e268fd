//! Salvage decisions: recovery from permanent quorum loss, based on the catalogue and the surviving replicas.
//!
//! [`choose`] picks the replica that a volume continues from. [`refound`] builds the catalogue of the meta group's next
//! generation. `docs/internals/salvage.md` describes the procedure.
//!
//! The best surviving catalogue may be stale: its node may have been offline for weeks. So [`refound`] trusts the disks
//! for members, sizes, and volumes and snapshots that the catalogue does not know. It cancels unfinished moves, but
//! deletes no volume or snapshot. Disks that return later also correct members and sizes ([`correction`]). Volumes that
//! neither the catalogue nor a disk reports at the salvage stay unknown, and are never dropped if their disks return
//! ([`crate::Cluster::unaccounted`]).
//!
//! Only the catalogue says whether a volume is encrypted. One that is found only on the disks gets a [lost key](WrappedKey::lost)
//! unless a person declares it to be plaintext, because its clients would read ciphertext and write plaintext without any error. That
//! the survivors know of no encryption proves nothing: one meta leader with a key service is enough to create an encrypted volume.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_core::event::{GroupStatus, Member, Salvage};

use crate::catalogue::Catalogue;
use crate::change::{Change, carry_out, preview};
use crate::commands::deletion::clones_of;
use crate::commands::salvage::found_snapshot;
pub use crate::commands::salvage::{lost_snapshots, readers};
use crate::commands::{cancellation, corrections};
use crate::donors::was_fenced;
use crate::generation;
use crate::member_changes::MemberChanges;
use crate::mutation::mutated;
use crate::policy::VolumePolicy;
use crate::records::{CloneOrigin, Cluster, ReplicaRecord, SnapshotRecord, VolumeRecord, WrappedKey};
use crate::remains::Remains;

/// Why a volume is not to be salvaged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case and its fields")]
pub enum Unsalvageable {
    #[error(
        "no replica of volume '{name}' is on a disk that responds{only}. Start a node that has one, read one of its disks with `cairn disk export`, or restore a backup"
    )]
    NoReplica { name: String, only: &'static str },
    #[error("volume '{name}' has a quorum, on {nodes}, and needs no salvage: see `cairn volume explain {name}`")]
    HasQuorum { name: String, nodes: String },
    #[error(
        "volume '{name}' has a quorum that commits nothing, but a salvage from {node} could lose acknowledged writes on {others}: see \
         `cairn volume explain {name}`. To accept that loss, first stop the engines there"
    )]
    WouldLoseWrites { name: String, node: String, others: String },
    #[error(
        "volume '{name}' cannot be salvaged: the remaining replica was being rebuilt, and has less than the backup '{backup}' that \
         the volume was restored from. Start another of its nodes, or restore a backup"
    )]
    BehindBackup { name: String, backup: String },
    #[error(
        "volume '{name}' cannot be salvaged: it is a clone that still reads from '{origin}', and no disk that responds has both. Start \
         another of its nodes, or delete it"
    )]
    ApartFromSource { name: String, origin: String },
    #[error("volume '{name}' cannot be salvaged from there: {why}. Its replicas are on {nodes}")]
    NotFromThere {
        name: String,
        why: &'static str,
        nodes: String,
    },
    #[error(
        "the replicas of volume '{name}' differ: choose the one to keep with --from NODE. `cairn runbook ReplicasDiffer` says how"
    )]
    ReplicasDiffer { name: String },
    #[error(
        "volume '{name}' cannot change to that version while its clone '{clone}' reads from the one in use: wait until the clone is \
         flattened, or delete it"
    )]
    VersionInUse { name: String, clone: String },
}

/// Chooses the replica that a volume continues from: the most recent survivor, or the one on `from`. `found` includes
/// the replicas of the volume's [`sources`]. Refuses if a quorum of equal replicas responds: see [`choose_in_stalled`].
pub fn choose<'a>(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &'a [Remains],
    from: Option<NodeId>,
) -> Result<&'a Remains, Unsalvageable> {
    let left: Vec<&Remains> = with_data(volume, found)?;
    let is_needed: bool = !volume.member_changes.set_aside.is_empty() || volume.member_changes.is_salvaging();
    match quorum(catalogue, &left).filter(|_| !is_needed) {
        Some(nodes) => Err(Unsalvageable::HasQuorum {
            name: volume.name.clone(),
            nodes,
        }),
        None => choose_survivor(catalogue, volume, found, from),
    }
}

/// As [`choose`], for a volume whose quorum responds and commits nothing. It may resume at any moment, so the survivor
/// must have every acknowledged write. As the most recent of a quorum it has all earlier ones, and it has all later ones
/// if the others are no quorum without it.
///
/// The exception is a survivor that `lacks_space` for its witness's writes, which then can never serve them.
pub fn choose_in_stalled<'a>(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &'a [Remains],
    from: Option<NodeId>,
    lacks_space: impl Fn(ReplicaId) -> bool,
) -> Result<&'a Remains, Unsalvageable> {
    let survivor: &Remains = choose_survivor(catalogue, volume, found, from)?;
    let mut others: Vec<&Remains> = with_data(volume, found)?;
    others.retain(|one| one.member != survivor.member);
    let is_spared = |one: &Remains| one.member.is_witness() && lacks_space(survivor.member.replica);
    let later: Vec<Member> = others
        .iter()
        .filter(|one| one.recency() > survivor.recency() && !is_spared(one))
        .map(|one| one.member)
        .collect();
    let ahead: Option<String> = (!later.is_empty()).then(|| nodes_of(catalogue, &later));
    match ahead.or_else(|| quorum(catalogue, &others)) {
        Some(others) => Err(Unsalvageable::WouldLoseWrites {
            name: volume.name.clone(),
            node: catalogue.node_name(survivor.member.node),
            others,
        }),
        None => Ok(survivor),
    }
}

/// The volume's replicas that have stored anything. Fails if those are only witnesses.
fn with_data<'a>(volume: &VolumeRecord, found: &'a [Remains]) -> Result<Vec<&'a Remains>, Unsalvageable> {
    let known: Vec<Member> = volume.salvageable();
    let own = found.iter().filter(|one| known.contains(&one.member));
    let left: Vec<&Remains> = own.clone().filter(|one| !one.is_discarded && !one.is_empty()).collect();
    if left.iter().any(|one| !one.member.is_witness()) {
        return Ok(left);
    }
    let only: &'static str = if own.clone().any(|one| one.is_discarded && !one.is_stopped()) {
        ", apart from one that is half rebuilt"
    } else if left.is_empty() {
        ""
    } else {
        ", apart from its witness, which does not have its data"
    };
    Err(Unsalvageable::NoReplica {
        name: volume.name.clone(),
        only,
    })
}

/// The most recent replica that the volume can continue from, or the one on `from`.
fn choose_survivor<'a>(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &'a [Remains],
    from: Option<NodeId>,
) -> Result<&'a Remains, Unsalvageable> {
    let (name, left): (&str, Vec<&Remains>) = (&volume.name, with_data(volume, found)?);
    if !volume.member_changes.set_aside.is_empty() {
        check_version(catalogue, volume, &left, from)?;
    }
    let asked = left
        .iter()
        .filter(|one| !one.member.is_witness() && from.is_none_or(|node| one.member.node == node));
    let (usable, apart): (Vec<&Remains>, Vec<&Remains>) =
        asked.partition(|one| stays_with_clones(catalogue, volume, one));
    let (usable, baseless): (Vec<&Remains>, Vec<&Remains>) = usable
        .into_iter()
        .partition(|one| !has_released_base(volume, one) && can_read_base(catalogue, found, one));
    if let Some(origin) = volume
        .origin
        .as_ref()
        .filter(|_| usable.is_empty() && !baseless.is_empty())
    {
        if origin.base().is_backup() {
            return Err(Unsalvageable::BehindBackup {
                name: name.to_owned(),
                backup: origin.name.clone(),
            });
        }
        return Err(Unsalvageable::ApartFromSource {
            name: name.to_owned(),
            origin: origin.name.clone(),
        });
    }
    usable
        .into_iter()
        .max_by_key(|one| (one.recency(), one.is_voter()))
        .ok_or_else(|| {
            let members: Vec<Member> = left.iter().map(|one| one.member).collect();
            let why: &'static str = if apart.is_empty() {
                "that node has no data replica that responds"
            } else {
                "a clone that is not flattened must be on the same disk as its source, and the two would be apart"
            };
            Unsalvageable::NotFromThere {
                name: name.to_owned(),
                why,
                nodes: nodes_of(catalogue, &members),
            }
        })
}

/// If the replicas differ, a user must name the one to keep. Choosing another version than the one in use is refused
/// while that would change the content of a clone.
fn check_version(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    left: &[&Remains],
    from: Option<NodeId>,
) -> Result<(), Unsalvageable> {
    let name: &str = &volume.name;
    let Some(from) = from else {
        return Err(Unsalvageable::ReplicasDiffer { name: name.to_owned() });
    };
    let is_set_aside = |one: &Remains| volume.member_changes.set_aside.contains(&one.member.replica);
    let changes_version: bool = left.iter().any(|one| one.member.node == from && is_set_aside(one));
    let can_flatten: bool = left.iter().any(|one| !one.member.is_witness() && !is_set_aside(one));
    match unflattened_clones(catalogue, volume).next() {
        Some(clone) if changes_version && can_flatten => Err(Unsalvageable::VersionInUse {
            name: name.to_owned(),
            clone: clone.name.clone(),
        }),
        _ => Ok(()),
    }
}

/// The names of the nodes on which these replicas of one group are a quorum, by the voters that the most recent of them
/// knows.
fn quorum(catalogue: &Catalogue, left: &[&Remains]) -> Option<String> {
    let voters: &[Member] = &left.iter().max_by_key(|one| one.recency())?.voters;
    let is_left = |voter: &Member| left.iter().any(|one| one.member == *voter);
    let answering: Vec<Member> = voters.iter().copied().filter(is_left).collect();
    (answering.len() * 2 > voters.len()).then(|| nodes_of(catalogue, &answering))
}

/// Whether the replica's disk has the source that it reads from, and the clones that read from it.
fn stays_with_clones(catalogue: &Catalogue, volume: &VolumeRecord, replica: &Remains) -> bool {
    let is_here = |other: &VolumeRecord| other.data_replicas().any(|own| own.disk == replica.member.disk);
    let source = volume
        .origin
        .as_ref()
        .filter(|origin| replica.has_base && !origin.base().is_backup());
    source.is_none_or(|origin| catalogue.volumes.get(&origin.group).is_some_and(is_here))
        && unflattened_clones(catalogue, volume).all(is_here)
}

fn unflattened_clones<'a>(catalogue: &'a Catalogue, volume: &VolumeRecord) -> impl Iterator<Item = &'a VolumeRecord> {
    let clones = clones_of(catalogue, volume.group).filter(|(_, origin)| !origin.is_whole() && !origin.is_lost);
    clones.map(|(clone, _)| clone)
}

/// The volumes that a replica of this one may still read from: its source, that one's source, and so on.
pub fn sources<'a>(catalogue: &'a Catalogue, volume: &'a VolumeRecord) -> impl Iterator<Item = &'a VolumeRecord> {
    let source = |clone: &&VolumeRecord| {
        let origin: &CloneOrigin = clone.origin.as_ref().filter(|origin| !origin.is_released)?;
        catalogue.volumes.get(&origin.group)
    };
    std::iter::successors(Some(volume), source).skip(1)
}

/// Whether the replica reads from a backup that was already released. A new replica always starts with its volume's
/// base, and nothing would restore it from there any more.
fn has_released_base(volume: &VolumeRecord, replica: &Remains) -> bool {
    replica.has_base
        && volume
            .origin
            .as_ref()
            .is_some_and(|origin| origin.is_released && origin.base().is_backup())
}

/// Whether the replica's disk has every snapshot that the replica reads through. A fenced replica does not count: it
/// will be dropped.
fn can_read_base(catalogue: &Catalogue, found: &[Remains], replica: &Remains) -> bool {
    let Some(base) = replica.spec.base.filter(|base| replica.has_base && !base.is_backup()) else {
        return true;
    };
    let members: Vec<Member> = catalogue
        .volumes
        .get(&base.group)
        .map(VolumeRecord::members)
        .unwrap_or_default();
    found.iter().any(|source| {
        members.contains(&source.member)
            && !source.member.is_witness()
            && source.member.disk == replica.member.disk
            && source.snapshots.iter().any(|(id, ..)| *id == base.snapshot)
            && can_read_base(catalogue, found, source)
    })
}

fn nodes_of(catalogue: &Catalogue, members: &[Member]) -> String {
    let mut names: Vec<String> = members.iter().map(|member| catalogue.node_name(member.node)).collect();
    names.sort_unstable();
    names.join(", ")
}

/// Describes for users what is lost by continuing from this replica.
pub fn consequences(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &[Remains],
    survivor: &Remains,
) -> Vec<String> {
    let node: String = catalogue.node_name(survivor.member.node);
    let mut others: Vec<Member> = volume.salvageable();
    others.retain(|member| *member != survivor.member);
    let mut messages: Vec<String> = vec![
        format!(
            "Writes that the replica on {node} did not receive are lost, even if they were acknowledged. How many there are cannot be known."
        ),
        format!(
            "The other replicas ({}) are fenced. If their nodes return, they supply blocks that are corrupt on {node}.",
            nodes_of(catalogue, &others)
        ),
        "They may have the only copy of the lost writes. They are deleted at once if the rebuild needs their disks, as in a cluster of three, and otherwise after the bin's retention. To export them first, run `cairn cluster rebuilds --pause` before their nodes return.".to_owned(),
        "The volume's present clients are fenced. Restart them.".to_owned(),
    ];
    if !volume.member_changes.set_aside.is_empty() {
        messages.push(format!(
            "The replicas differ. Every version but the one on {node} is deleted, so export the others first."
        ));
    }
    if volume.member_changes.set_aside.contains(&survivor.member.replica) {
        messages.extend(unflattened_clones(catalogue, volume).map(|clone| {
            format!(
                "The clone '{}' reads the rest of its content from that version, too. Stop its clients first, and check its data.",
                clone.name
            )
        }));
    }
    if !survivor.is_voter() {
        messages.push(format!(
            "The replica on {node} was still being rebuilt, and may be far behind or empty."
        ));
    }
    let restored = volume
        .origin
        .as_ref()
        .filter(|origin| survivor.has_base && origin.base().is_backup());
    messages.extend(restored.map(|origin| {
        format!(
            "The replica on {node} was still being restored, and needs the backup '{}' again.",
            origin.name
        )
    }));
    let newer = found
        .iter()
        .filter(|one| others.contains(&one.member) && !one.is_discarded && one.recency() > survivor.recency());
    messages.extend(newer.map(|one| {
        let node: String = catalogue.node_name(one.member.node);
        match one.member.is_witness() {
            true => format!("The witness on {node} responds, and knows of later writes."),
            false => format!("The replica on {node} responds, and has later writes."),
        }
    }));
    let stopped = found
        .iter()
        .filter(|one| others.contains(&one.member) && one.is_stopped());
    messages.extend(stopped.map(|one| {
        format!(
            "The replica on {} is corrupt, and may have later writes. Save it first with `cairn disk export`.",
            catalogue.node_name(one.member.node)
        )
    }));
    messages.extend(snapshot_losses(catalogue, survivor));
    messages
}

/// Describes for users the snapshots that the survivor lacks, and the clones that need them.
pub fn snapshot_losses(catalogue: &Catalogue, survivor: &Remains) -> Vec<String> {
    let node: String = catalogue.node_name(survivor.member.node);
    let present: Vec<SnapshotId> = survivor.snapshots.iter().map(|(id, ..)| *id).collect();
    let mut messages: Vec<String> = Vec::new();
    for snapshot in lost_snapshots(catalogue, survivor.spec.group, &present) {
        if !snapshot.hidden || snapshot.binned.is_some() {
            let group: &str = snapshot
                .together
                .map_or("", |_| " Its group snapshot is incomplete without it.");
            messages.push(format!(
                "Snapshot '{}' is not on {node}, and is lost.{group}",
                snapshot.name
            ));
        }
        let clones = readers(catalogue, snapshot.group, snapshot.id).into_iter();
        messages.extend(clones.filter(|clone| !clone.hidden).map(|clone| {
            format!(
                "Volume '{}' is a clone that still reads from a snapshot that is not on {node}, and is lost with it.",
                clone.name
            )
        }));
    }
    messages
}

/// The salvage request for the survivor's core, once the catalogue has begun the salvage.
pub fn order(catalogue: &Catalogue, volume: &VolumeRecord) -> Option<Salvage> {
    let survivor: Member = volume.replicas.first()?.member();
    let removed = volume.member_changes.removed.iter().map(|member| member.replica);
    // A lost meta group may have assigned any replica id of its generation.
    let before = ReplicaId(generation::first_revision(catalogue.generation()).get());
    Some(Salvage {
        survivor,
        replica_last: removed.chain([survivor.replica, before]).max()?,
        generation: volume.member_changes.generation(),
    })
}

/// The names of the nodes on which the meta group still has a quorum, in which case it needs no salvage. `found` has
/// the replicas of all groups.
pub fn meta_quorum(best: &Catalogue, found: &[Remains]) -> Option<String> {
    let is_member =
        |one: &&Remains| one.spec.group == GroupId::META && !best.fences(generation::of_meta_group(&one.spec));
    quorum(best, &Vec::from_iter(found.iter().filter(is_member)))
}

/// The catalogue that the meta group's next generation starts with, on `founder` alone, and messages about what was
/// taken from the disks. `unencrypted` lists the volumes that a user has declared to be plaintext.
pub fn refound(
    best: &Catalogue,
    found: &[Remains],
    founder: Member,
    unencrypted: &BTreeSet<GroupId>,
) -> Option<(Catalogue, Vec<String>)> {
    let old: &Cluster = best.cluster.as_ref()?;
    let metas = found.iter().filter(|one| one.spec.group == GroupId::META);
    let known = metas.map(|one| generation::of_meta_group(&one.spec));
    let last: u64 = known.chain([best.generation()]).max()?;
    let first: LogIndex = generation::first_revision(generation::next(last, founder.node));
    let (mut next, mut messages): (Catalogue, Vec<String>) = without_plans(best);
    let mut latest: BTreeMap<GroupId, &Remains> = BTreeMap::new();
    for one in found
        .iter()
        .filter(|one| one.spec.group != GroupId::META && !one.is_stopped() && !best.is_forgotten(one.spec.group))
    {
        let known: &mut &Remains = latest.entry(one.spec.group).or_insert(one);
        *known = std::cmp::max_by_key(*known, one, |one| (one.revision, one.recency()));
    }
    next.applied = first;
    // A source has a lower id than its clones, so it is adopted first.
    for (group, remains) in latest {
        if !next.volumes.contains_key(&group) {
            messages.push(adopt(&mut next, remains, !unencrypted.contains(&group)));
        }
        learn(&mut next, old, remains, &mut messages);
    }
    next.cluster = Some(Cluster {
        members: vec![Member {
            replica: ReplicaId(first.get() + 1),
            ..founder
        }],
        member_changes: MemberChanges::default(),
        next_group: if mutated!(NumbersGoOn) {
            old.next_group
        } else {
            GroupId(first.get() + 1)
        },
        next_replica: ReplicaId(first.get() + 2),
        next_snapshot: SnapshotId(first.get() + 1),
        salvages: first.get(),
        unaccounted: old.unaccounted.iter().copied().chain([old.next_group]).collect(),
        ..old.clone()
    });
    Some((next, messages))
}

/// The member with which this node must start the new meta group, while a salvage has only planned that group.
pub fn founding(view: &Catalogue, node: NodeId) -> Option<Member> {
    let is_planned: bool = view.generation() > 0 && generation::index_of(view.applied) == LogIndex(0);
    let members: &[Member] = &view.cluster.as_ref().filter(|_| is_planned)?.members;
    members.iter().copied().find(|member| member.node == node)
}

/// The replica's state for [`crate::SalvageCommand::Correct`], if that would correct a salvaged catalogue.
pub fn correction(view: &Catalogue, member: Member, status: &GroupStatus) -> Option<Remains> {
    let remains: Option<Remains> = (view.generation() > 0).then(|| Remains::of(member, status, &[]));
    remains.filter(|remains| !corrections::by_replica(view, remains).is_empty() && !mutated!(ReturnedUnheard))
}

/// The catalogue without its unfinished moves and creations. The lost meta group may have ended any of them in any way,
/// and a replica that is created twice would vote with an empty log. The planner restarts what is still needed.
fn without_plans(best: &Catalogue) -> (Catalogue, Vec<String>) {
    let replaced = best
        .replacements
        .values()
        .filter(|known| !known.is_spread() && !known.is_done());
    let disks: BTreeSet<DiskId> = replaced.clone().map(|known| known.old.whole()).collect();
    let messages = disks
        .iter()
        .map(|disk| format!("The replacement of disk {disk} is cancelled."));
    let cancelled: Vec<Change> = cancellation::of_replacements(best, replaced.map(|known| known.old));
    let mut next: Catalogue = preview(best, &cancelled);
    next.volumes.update_all(|volume| {
        if volume.deleting {
            return;
        }
        let members: Vec<Member> = volume.members();
        let changes: &mut MemberChanges = &mut volume.member_changes;
        let moving = changes
            .moves
            .drain(..)
            .flat_map(|own| own.leaving.into_iter().chain([own.joining]));
        changes
            .departing
            .extend(moving.filter(|member| !members.contains(member)));
        volume.replicas = members.into_iter().map(ReplicaRecord::made).collect();
    });
    (next, messages.collect())
}

/// Adds a volume that is only on the disks, and returns a message about it. It gets a lost key if it may be encrypted
/// (`is_doubtful`) or, for a clone, if its source is encrypted.
fn adopt(catalogue: &mut Catalogue, remains: &Remains, is_doubtful: bool) -> String {
    let mut volume: VolumeRecord = found_volume(remains);
    let group: GroupId = volume.group;
    let base = remains.spec.base.filter(|base| !base.is_backup());
    let source: Option<&VolumeRecord> = base.and_then(|base| catalogue.volumes.get(&base.group));
    let is_locked: bool = source.map_or(is_doubtful, |source| source.encryption.is_some());
    volume.encryption = is_locked.then(WrappedKey::lost);
    let warning: String = match source {
        _ if !is_locked => String::new(),
        Some(source) => format!(
            " It is a clone of '{}' whose key is lost, so it cannot be used.",
            source.name
        ),
        None => format!(
            " It may be encrypted with a key that is lost, so it cannot be used. If you know that it is not, add `--unencrypted {group}` \
             before you confirm. Afterwards, its data has to be copied into a new volume: see `cairn runbook VolumesLocked`."
        ),
    };
    catalogue.volumes.insert(group, volume);
    let size = ByteSize(remains.size_blocks * BLOCK_BYTES);
    format!(
        "Volume {group} ({size}) is on the disks but not in the catalogue. It is named 'salvaged-{group}'.{warning}"
    )
}

/// Updates the catalogue with the members, size and snapshots that a replica reports.
fn learn(catalogue: &mut Catalogue, old: &Cluster, remains: &Remains, messages: &mut Vec<String>) {
    let group: GroupId = remains.spec.group;
    let volume: &VolumeRecord = &catalogue.volumes[&group];
    if volume.deleting {
        return;
    }
    let name: String = volume.name.clone();
    let is_unknown = |id: SnapshotId| id >= old.next_snapshot && !catalogue.snapshots.contains_key(&(group, id));
    let mut changes: Vec<Change> = corrections::by_replica(catalogue, remains);
    for (id, index, size_blocks) in remains.snapshots.iter().filter(|(id, ..)| is_unknown(*id)) {
        let snapshot = SnapshotRecord {
            index: *index,
            size_bytes: size_blocks * BLOCK_BYTES,
            ..found_snapshot(group, *id)
        };
        messages.push(format!(
            "A snapshot of volume '{name}' is on the disks but not in the catalogue. It is named '{}'.",
            snapshot.name
        ));
        changes.push(Change::Snapshot(snapshot));
    }
    carry_out(catalogue, catalogue.applied, &changes);
}

/// A record for a volume that is only known from a disk.
fn found_volume(remains: &Remains) -> VolumeRecord {
    let spec = &remains.spec;
    let policy = VolumePolicy {
        replicas: remains.voters.iter().any(Member::is_witness).then_some(2),
        ..VolumePolicy::default()
    };
    VolumeRecord {
        group: spec.group,
        name: format!("salvaged-{}", spec.group),
        size_bytes: spec.size_blocks * BLOCK_BYTES,
        created_bytes: spec.size_blocks * BLOCK_BYTES,
        replicas: spec.members.iter().copied().map(ReplicaRecord::made).collect(),
        origin: spec.base.map(|base| CloneOrigin {
            group: base.group,
            snapshot: base.snapshot,
            size_bytes: base.blocks * BLOCK_BYTES,
            name: "unknown".to_owned(),
            ..CloneOrigin::default()
        }),
        policy,
        ..VolumeRecord::default()
    }
}

/// Whether the volume has a fenced replica that is retained for the writes that its salvage may have lost.
/// `retention_s` is the volume's retention in the bin. Only the replica's engine knows when that ends, so the replica
/// counts until it is dropped.
pub fn retains_fenced(view: &Catalogue, volume: &VolumeRecord, retention_s: u64) -> bool {
    let mut former = volume.member_changes.removed.iter();
    retention_s > 0
        && former.any(|own| !own.is_witness() && !view.is_lost_or_replaced(own.disk) && was_fenced(volume, own.replica))
}

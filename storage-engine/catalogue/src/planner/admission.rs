//! Admission control: refuses a clone, restore, move or removal that could not finish.
//!
//! The work must find destinations and free space after all work that was already admitted (`forecast`). The caller
//! serializes admissions until it has committed the work.
//!
//! Free space counts only as far as the core would let the work write it ([`writable_bytes`]).

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::spec::VolumeSpec;
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_core::capacity::{BACKGROUND_WITNESS_PART, background_reserve_blocks, unusable_blocks, witness_share_blocks};
use cairn_core::event::{Member, MemberKind};

pub use super::errors::{Blocked, Rejection, Unmet};
use super::needs::{self, Need};
use super::targets::Targets;
use super::{counts, forecast, space};
use crate::catalogue::Catalogue;
use crate::command::{Command, MaintenanceCommand, PlacementCommand, Source};
use crate::group::Group;
use crate::layout::Candidate;
use crate::member_changes::MemberChanges;
use crate::observation::{Observation, ReplicaReport};
use crate::policy::{DrainRequest, PolicyChange};
use crate::records::{ReplicaRecord, SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::shape::{Shape, WITNESS_COUNT, WITNESS_POOL};
use crate::undo::SnapshotKind;

/// Work that writes to the disks that a volume has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// A revert, which may use all that a client could.
    Revert,
    /// Flattening or a restore, which leave clients a reserve.
    Copy,
}

/// What `work` can write to a disk after all unfinished work, if it writes to these `volumes` there.
fn writable_bytes(targets: &Targets<'_>, own: &Candidate<'_>, work: Work, volumes: &[&VolumeRecord]) -> u64 {
    let (mut writers, mut reverting): (u64, u64) = (volumes.len().max(1) as u64, 0);
    for (other, replica) in targets.catalogue.replicas_on(own.disk.id) {
        let Some(report) = targets.seen.replicas.get(&replica.id) else {
            continue;
        };
        if volumes.iter().any(|volume| is_admitted_with(volume, other)) {
            continue;
        }
        let is_reverting: bool = is_reverting(targets.catalogue, other, report);
        writers += u64::from(is_reverting || report.holder.is_some());
        if is_reverting {
            // No replica knows what a revert has left to write. It is among the blocks that only snapshots have.
            let in_snapshots: u64 = report.stored_bytes.saturating_sub(report.allocated_bytes);
            reverting += in_snapshots.min(other.size_bytes);
        }
    }
    let capacity_bytes: u64 = targets.seen.capacities.get(&own.disk.id).copied().unwrap_or(0);
    let reserve: u64 = match work {
        Work::Revert => 0,
        Work::Copy => background_reserve_blocks(capacity_bytes / BLOCK_BYTES, writers + 1),
    };
    let unusable: u64 = unusable_blocks(own.disk.size_bytes / BLOCK_BYTES, writers, reserve) * BLOCK_BYTES;
    targets.free_bytes(own.disk.id).saturating_sub(unusable + reverting)
}

/// Whether a revert of the volume is running, or was admitted after its replica made this report.
fn is_reverting(catalogue: &Catalogue, volume: &VolumeRecord, report: &ReplicaReport) -> bool {
    let is_unseen = |undo: &SnapshotRecord| {
        matches!(undo.kind, SnapshotKind::BeforeRevert(_))
            && (undo.phase == SnapshotPhase::Creating
                || ReplicaReport::progress(undo.index.get(), None) > report.progress)
    };
    report.holder.is_some_and(|holder| holder.revert().is_some()) || catalogue.snapshots_of(volume.group).any(is_unseen)
}

/// Whether two volumes are the same, or are reserved for one request, which was admitted as a whole.
fn is_admitted_with(volume: &VolumeRecord, other: &VolumeRecord) -> bool {
    let [own, others] = [volume, other].map(|one| one.policy.protection.reservation().map(|record| &record.uid));
    volume.group == other.group || (own.is_some() && own == others)
}

/// What a new clone or restore may take of a disk.
fn spare_bytes(targets: &Targets<'_>, own: &Candidate<'_>) -> u64 {
    let spare: u64 = targets.spare_bytes(own, targets.owed.all(own.disk.id));
    spare.min(writable_bytes(targets, own, Work::Copy, &[]))
}

/// The volume's witness, if it would have to store what is written now because a data replica does not.
fn needed_witness<'a>(seen: &Observation, volume: &'a VolumeRecord) -> Option<&'a ReplicaRecord> {
    let stores = |replica: &&ReplicaRecord| {
        seen.serves(replica.disk) && seen.replicas.get(&replica.id).is_some_and(|own| !own.lacks_room)
    };
    let mut witnesses = volume.replicas.iter().filter(|own| own.kind == MemberKind::Witness);
    let witness: &ReplicaRecord = witnesses.find(|own| seen.serves(own.disk))?;
    (volume.data_replicas().filter(stores).count() < WITNESS_COUNT).then_some(witness)
}

/// Checks that a witness can take `bytes`, of the part of its disk that is left after `taken_bytes`.
fn check_witness(
    targets: &Targets<'_>,
    (volume, witness): (&VolumeRecord, &ReplicaRecord),
    work: Work,
    (bytes, taken_bytes): (u64, u64),
    is_new: bool,
) -> Result<(), Rejection> {
    let Some(own) = targets.layout.disks.get(&witness.disk) else {
        return Ok(());
    };
    let volumes: usize = targets.catalogue.replicas_on(witness.disk).count() + usize::from(is_new);
    let report: Option<&ReplicaReport> = targets.seen.replicas.get(&witness.id).filter(|_| !is_new);
    let held: u64 = report.map_or(0, |own| own.stored_bytes) / BLOCK_BYTES;
    let free: u64 = writable_bytes(targets, own, Work::Revert, &[volume]).saturating_sub(taken_bytes) / BLOCK_BYTES;
    let share: u64 = witness_share_blocks(free, held, volumes) * BLOCK_BYTES;
    let usable: u64 = match work {
        Work::Revert => share,
        Work::Copy => share / BACKGROUND_WITNESS_PART,
    };
    if usable < bytes {
        return Err(Rejection::NoSpaceOnWitness {
            needed: ByteSize(bytes),
            node: own.node.name.clone(),
            usable: ByteSize(usable),
        });
    }
    Ok(())
}

/// Admits a clone that may not go on alone if its witness, which is beside its source's, is not needed or can take the
/// data. That is overestimated unless it was `measured`.
pub fn witness_of_clone(
    catalogue: &Catalogue,
    seen: &Observation,
    source: &Source,
    measured: Option<u64>,
) -> Result<(), Rejection> {
    let volume: Option<&VolumeRecord> = catalogue.volumes.get(&source.group);
    let Some(needed) = volume.and_then(|volume| Some((volume, needed_witness(seen, volume)?))) else {
        return Ok(());
    };
    let bytes: u64 = measured.unwrap_or_else(|| clone_bytes_max(catalogue, seen, needed.0, source));
    let targets: Targets<'_> = forecast::promised(catalogue, seen, |_| false);
    check_witness(&targets, needed, Work::Copy, (bytes, 0), true)
}

fn clone_bytes_max(catalogue: &Catalogue, seen: &Observation, volume: &VolumeRecord, source: &Source) -> u64 {
    let snapshot = source
        .snapshot
        .and_then(|id| catalogue.snapshots.get(&(source.group, id)));
    let size_bytes: u64 = snapshot.map_or(volume.size_bytes, |snapshot| snapshot.size_bytes);
    space::inherited_bytes(catalogue, seen, volume, snapshot.is_some()).min(size_bytes)
}

/// Admits a clone if each disk of its source has the free space to flatten it. Unreachable disks are not checked. The
/// snapshot's data is overestimated unless it was `measured`.
pub fn clone(
    catalogue: &Catalogue,
    seen: &Observation,
    source: &Source,
    measured: Option<u64>,
) -> Result<(), Rejection> {
    let Some(volume) = catalogue.volumes.get(&source.group) else {
        return Ok(());
    };
    let bytes: u64 = measured.unwrap_or_else(|| clone_bytes_max(catalogue, seen, volume, source));
    let targets: Targets<'_> = forecast::promised(catalogue, seen, |_| false);
    let disks: Vec<DiskId> = volume
        .data_replicas()
        .map(|replica| replica.disk)
        .filter(|disk| seen.serves(*disk))
        .collect();
    for own in targets
        .layout
        .get(&disks)
        .into_iter()
        .filter(|own| !catalogue.is_lost_or_replaced(own.disk.id))
    {
        refuse_failing(seen, own)?;
        let owed: u64 = targets.owed.all(own.disk.id);
        if spare_bytes(&targets, own) < bytes {
            return Err(Rejection::NoSpaceForClone {
                volume: volume.name.clone(),
                needed: ByteSize(bytes),
                disk: own.disk.path.clone(),
                node: own.node.name.clone(),
                free: ByteSize(own.free_bytes),
                owed: ByteSize(owed),
            });
        }
    }
    Ok(())
}

/// Admits a revert that writes `bytes`. The data that they replace stays in a snapshot.
pub fn revert(catalogue: &Catalogue, seen: &Observation, volume: &VolumeRecord, bytes: u64) -> Result<(), Rejection> {
    reverts(catalogue, seen, &[(volume, bytes)])
}

/// Admits the reverts of several volumes, which must all fit at once.
pub fn reverts(catalogue: &Catalogue, seen: &Observation, writes: &[(&VolumeRecord, u64)]) -> Result<(), Rejection> {
    // A revert is a recovery, and writes only where the volume's clients do. So a failing disk is no reason to refuse
    // it.
    let as_if_sound = Observation {
        failing: [].into(),
        ..seen.clone()
    };
    check_space_for_writes(catalogue, &as_if_sound, Work::Revert, writes)
}

/// Checks that `bytes` can be restored to the disks that the volume has.
pub fn space_on_own_disks(
    catalogue: &Catalogue,
    seen: &Observation,
    volume: &VolumeRecord,
    bytes: u64,
) -> Result<(), Rejection> {
    check_space_for_writes(catalogue, seen, Work::Copy, &[(volume, bytes)])
}

fn check_space_for_writes(
    catalogue: &Catalogue,
    seen: &Observation,
    work: Work,
    writes: &[(&VolumeRecord, u64)],
) -> Result<(), Rejection> {
    let targets: Targets<'_> = forecast::promised(catalogue, seen, |_| false);
    let mut sums: BTreeMap<DiskId, (u64, Vec<&VolumeRecord>)> = BTreeMap::new();
    let mut on_witnesses: BTreeMap<DiskId, u64> = BTreeMap::new();
    for &(volume, bytes) in writes {
        for replica in volume.data_replicas().filter(|replica| seen.serves(replica.disk)) {
            let (sum, volumes) = sums.entry(replica.disk).or_default();
            *sum = sum.saturating_add(bytes);
            volumes.push(volume);
        }
        let may_go_alone: bool = VolumeSpec::from_labels(&volume.policy.labels).witness_full == Some(true);
        if let Some(witness) = needed_witness(seen, volume).filter(|_| !may_go_alone) {
            let taken: &mut u64 = on_witnesses.entry(witness.disk).or_default();
            check_witness(&targets, (volume, witness), work, (bytes, *taken), false)?;
            *taken += bytes;
        }
    }
    let disks: Vec<DiskId> = sums.keys().copied().collect();
    for own in targets.layout.get(&disks) {
        let (bytes, ref volumes) = sums[&own.disk.id];
        let free: u64 = writable_bytes(&targets, own, work, volumes);
        if free < bytes {
            refuse_failing(seen, own)?;
            return Err(Rejection::NoSpaceForWrites {
                needed: ByteSize(bytes),
                disk: own.disk.path.clone(),
                node: own.node.name.clone(),
                free: ByteSize(free),
            });
        }
    }
    Ok(())
}

/// The disks that lack the free space for `bytes` of data, and so can take only the witness of a restore.
pub fn lacking_space_for(catalogue: &Catalogue, seen: &Observation, bytes: u64) -> Vec<DiskId> {
    let targets: Targets<'_> = forecast::promised(catalogue, seen, |_| false);
    let is_full = |own: &&Candidate<'_>| spare_bytes(&targets, own) < bytes;
    Vec::from_iter(targets.layout.disks.values().filter(is_full).map(|own| own.disk.id))
}

/// Admits a move to a pool if every replica finds a place there.
pub fn pool_move(catalogue: &Catalogue, seen: &Observation, id: GroupId, pool: &str) -> Result<(), Rejection> {
    let change = PolicyChange {
        pool: Some(pool.to_owned()),
        ..PolicyChange::default()
    };
    can_arrive(
        catalogue,
        seen,
        id,
        pool,
        &MaintenanceCommand::SetPolicy { group: id, change }.into(),
    )
}

/// Admits a command that sends a volume to `pool`, if every replica finds a disk there.
pub fn can_arrive(
    catalogue: &Catalogue,
    seen: &Observation,
    id: GroupId,
    pool: &str,
    command: &Command,
) -> Result<(), Rejection> {
    let sent: Catalogue = forecast::after(catalogue, command)?;
    let group: Group<'_> = sent.group(id).ok_or(Rejection::BeingDeleted)?;
    let mut targets: Targets<'_> = forecast::promised(&sent, seen, |other| other.id == id);
    let mut fates = forecast::play(&mut targets, &group, |_| true).into_iter();
    let refusal: Option<Blocked> = fates.find_map(|fate| fate.successor.err().filter(|_| fate.need <= Need::Pool));
    refusal.map_or(Ok(()), |why| {
        Err(Rejection::NoPlaceInPool {
            group: sent.group_name(id),
            pool: pool.to_owned(),
            why: Box::new(why),
        })
    })
}

/// A failing disk counts as having no free space, which must not be given as the reason.
fn refuse_failing(seen: &Observation, own: &Candidate<'_>) -> Result<(), Rejection> {
    if seen.failing.contains(&own.disk.id) {
        return Err(Rejection::FailingDisk {
            disk: own.disk.path.clone(),
            node: own.node.name.clone(),
        });
    }
    Ok(())
}

/// The catalogue as it would be with one more request to drain a node.
pub(super) fn with_drain(catalogue: &Catalogue, node: NodeId, retires: bool) -> Result<Catalogue, Rejection> {
    let mut drained: Catalogue = catalogue.clone();
    drained
        .nodes
        .update(node, |record| {
            _ = record
                .drain
                .requests
                .insert(String::new(), DrainRequest { retires, valid_s: 1 });
        })
        .ok_or(Rejection::NoSuchNode)?;
    Ok(drained)
}

/// Whether the group is a volume in the bin with several replicas, so that one can be dropped instead of moved.
fn can_shed(catalogue: &Catalogue, group: &Group<'_>) -> bool {
    catalogue.is_only_binned(group.id) && Shape::of(&group.members).data > 1
}

/// The destination of each replica that must move before the node is drained, or why it has none.
pub(super) fn evacuation(
    drained: &Catalogue,
    seen: &Observation,
    node: NodeId,
) -> Vec<(GroupId, Result<Option<NodeId>, Unmet>)> {
    let mut targets: Targets<'_> = forecast::promised(drained, seen, |group| group.is_on(node));
    let mut results: Vec<(GroupId, Result<Option<NodeId>, Unmet>)> = Vec::new();
    for group in drained
        .groups()
        .filter(|group| group.is_on(node) && !can_shed(drained, group))
    {
        let fates = forecast::play(&mut targets, &group, |_| true).into_iter();
        for fate in fates.filter(|fate| fate.member.node == node && fate.need <= Need::Drain) {
            let told = |why: Blocked| needs::unmet(drained, group.id, fate.need, &fate.member, why);
            results.push((group.id, fate.successor.map_err(told)));
        }
    }
    results
}

/// For a node that was declared lost: how many of its replicas get a successor, and why the others get none yet.
pub fn rebuilds(catalogue: &Catalogue, seen: &Observation, node: NodeId) -> (usize, Vec<(GroupId, String)>) {
    let begun = catalogue
        .moves()
        .filter(|(_, own)| own.leaving.iter().any(|member| member.node == node));
    // These have left together with a witness, whose node takes their successor.
    let yielded = catalogue.departing().filter(|(id, own)| {
        let is_yielding = |group: Group<'_>| {
            group.volume.is_some_and(VolumeRecord::relies_on_witness)
                && group.changes.departing.iter().any(Member::is_witness)
        };
        own.node == node && !own.is_witness() && catalogue.group(*id).is_some_and(is_yielding)
    });
    let (mut placed, mut waiting): (usize, Vec<(GroupId, String)>) = (begun.count() + yielded.count(), Vec::new());
    for (group, successor) in evacuation(catalogue, seen, node) {
        match successor {
            Ok(successor) => placed += usize::from(successor.is_some()),
            Err(why) => waiting.push((group, why.to_string())),
        }
    }
    (placed, waiting)
}

/// Admits a retirement if every replica of the node finds another place.
pub fn retirement(catalogue: &Catalogue, seen: &Observation, node: NodeId) -> Result<(), Rejection> {
    let mut results = evacuation(&with_drain(catalogue, node, true)?, seen, node).into_iter();
    Ok(results.try_for_each(|(_, successor)| successor.map(drop))?)
}

/// Checks that each replica that must leave the disk, in any of its regions, finds another disk.
fn can_leave(changed: &Catalogue, seen: &Observation, disk: DiskId) -> Result<(), Rejection> {
    let is_there = |member: &Member| member.disk.whole() == disk.whole();
    let mut targets: Targets<'_> = forecast::promised(changed, seen, |group| group.all().any(is_there));
    for group in changed
        .groups()
        .filter(|group| group.all().any(is_there) && !can_shed(changed, group))
    {
        let least: Need = if changed.is_only_binned(group.id) {
            Need::Remove
        } else {
            Need::Pool
        };
        for fate in forecast::play(&mut targets, &group, |_| true) {
            if let (true, Err(why)) = (is_there(&fate.member) && fate.need <= least, fate.successor) {
                return Err(needs::unmet(changed, group.id, fate.need, &fate.member, why).into());
            }
        }
    }
    Ok(())
}

/// Admits the removal of a disk, which has these regions, if every replica on it finds another place.
pub fn disk_removal(catalogue: &Catalogue, seen: &Observation, regions: &[DiskId]) -> Result<(), Rejection> {
    let mut leaving: Catalogue = catalogue.clone();
    for region in regions {
        leaving = forecast::after(&leaving, &PlacementCommand::EmptyDisk(*region).into())?;
    }
    regions.first().map_or(Ok(()), |disk| can_leave(&leaving, seen, *disk))
}

/// Admits moving a disk to another pool if every replica on it finds another disk in its own pool.
pub fn pool_change(catalogue: &Catalogue, seen: &Observation, disk: DiskId, pool: &str) -> Result<(), Rejection> {
    let mut changed: Catalogue = catalogue.clone();
    changed.nodes.update_all(|node| {
        for own in node.disks.iter_mut().filter(|own| own.id.whole() == disk.whole()) {
            pool.clone_into(&mut own.pool);
        }
    });
    can_leave(&changed, seen, disk)
}

/// The first step of a change of the replica count. It is empty if it only waits for removed replicas to be dropped;
/// the planner then takes the step later.
fn first_step<Step: Default>(
    catalogue: &Catalogue,
    seen: &Observation,
    group: &Group<'_>,
    step: impl Fn(&mut Targets<'_>, &Group<'_>) -> Result<Step, Blocked>,
) -> Result<Step, Blocked> {
    let attempt = |group: &Group<'_>| {
        step(
            &mut forecast::promised(catalogue, seen, |other| other.id == group.id),
            group,
        )
    };
    attempt(group).or_else(|_| {
        let changes = MemberChanges {
            removed: Vec::new(),
            ..group.changes.clone()
        };
        let later = Group {
            changes: &changes,
            ..group.clone()
        };
        attempt(&later).map(|_| Step::default())
    })
}

/// Disks for `more` replicas beyond those that the group has once its moves are done. Empty while those disks still
/// have removed replicas.
pub fn more_replicas(
    catalogue: &Catalogue,
    seen: &Observation,
    group: &Group<'_>,
    more: usize,
) -> Result<Vec<(NodeId, DiskId)>, Blocked> {
    let changes = MemberChanges {
        removed: group.changes.removed.clone(),
        ..MemberChanges::default()
    };
    let settled = Group {
        members: group.planned().copied().collect(),
        changes: &changes,
        ..group.clone()
    };
    first_step(catalogue, seen, &settled, |targets, group| {
        targets.add(group, &vec![MemberKind::Data; more])
    })
}

/// Admits a replica count that involves a witness, and gives the command that stores it with its first step.
pub fn count_with_witness(
    catalogue: &Catalogue,
    seen: &Observation,
    group: &Group<'_>,
    to: u32,
) -> Result<Command, Blocked> {
    let is_due: bool = !group.changes.is_under_way() && Shape::of(&group.members) != Shape::wanted(to as usize);
    let (coming, going): counts::Step = match is_due {
        true => first_step(catalogue, seen, group, |targets, group| {
            counts::step(targets, group, to)
        })?,
        false => Default::default(),
    };
    Ok(PlacementCommand::SetCount {
        group: group.id,
        from: None,
        to,
        coming,
        going,
    }
    .into())
}

/// Checks a disk replacement against pools, zones and spread. Returns the bytes that the new disk needs beyond the old
/// disk's used space.
pub fn replacement(catalogue: &Catalogue, seen: &Observation, old: DiskId, new: DiskId) -> Result<u64, Rejection> {
    let is_concerned = |group: &Group<'_>| group.changes.is_on(&group.members, old);
    let targets: Targets<'_> = forecast::promised(catalogue, seen, is_concerned);
    let (Some(from), Some(to)) = (targets.layout.disks.get(&old), targets.layout.disks.get(&new)) else {
        return Ok(0);
    };
    if to.node.drain.retires() {
        return Err(Rejection::NodeRetiring {
            node: to.node.name.clone(),
        });
    }
    if catalogue.is_leaving(new) {
        return Err(Rejection::DiskLeaving { disk: new.whole() });
    }
    let mut bytes: u64 = targets.owed.all(new);
    for group in catalogue.groups().filter(is_concerned) {
        let (Some(volume), Some(member)) = (group.volume, group.planned().find(|member| member.disk == old)) else {
            continue;
        };
        if !(member.is_witness() && to.disk.pool == WITNESS_POOL) {
            check_pool(catalogue, volume, from, to)?;
        }
        if !volume.policy.allows_zone(to.node.zone()) {
            return Err(Rejection::OutsideZones {
                node: to.node.name.clone(),
                volume: volume.name.clone(),
                zones: volume.policy.terms.zones.join(" or "),
            });
        }
        let (beside, replicas) = (targets.beside(&group, member), group.planned().count());
        let is_spread = |own: &Candidate<'_>| targets.layout.is_spread(own, &beside, replicas);
        if volume.policy.is_strict && is_spread(from) && !is_spread(to) {
            return Err(Rejection::StrictSpread {
                volume: volume.name.clone(),
                domain: targets.layout.domain_kind().to_owned(),
                node: to.node.name.clone(),
            });
        }
        if member.is_witness() {
            continue;
        }
        bytes += space::unfilled_bytes(catalogue, seen, &group);
        // The old disk reports the space of volumes in the bin as free.
        bytes += seen.stored_bytes(&group) * u64::from(catalogue.is_only_binned(group.id));
    }
    Ok(bytes)
}

/// If the new disk's node already has a meta group member, removes the member on the old disk without a successor,
/// provided that the group can spare it. Returns the command for that, and the catalogue after it.
pub fn meta_departure(
    catalogue: &Catalogue,
    seen: &Observation,
    old: DiskId,
    new: DiskId,
) -> Option<(Command, Catalogue)> {
    let (group, node): (Group<'_>, NodeId) = (catalogue.group(GroupId::META)?, catalogue.node_of(new)?.id);
    let member: &Member = group.members.iter().find(|member| member.disk.whole() == old.whole())?;
    if member.node == node || !group.is_on(node) || !needs::can_shrink(&Targets::new(catalogue, seen), &group, member) {
        return None;
    }
    let command = Command::from(MaintenanceCommand::SetMetaMembers {
        coming: Vec::new(),
        going: vec![member.replica],
    });
    let after: Catalogue = forecast::after(catalogue, &command).ok()?;
    Some((command, after))
}

fn check_pool(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    from: &Candidate<'_>,
    to: &Candidate<'_>,
) -> Result<(), Rejection> {
    let pool: &str = catalogue.pool_of(volume);
    if to.disk.pool == pool || to.disk.pool == from.disk.pool {
        return Ok(());
    }
    Err(Rejection::WrongPool {
        disk: to.disk.id.whole(),
        pool: to.disk.pool.clone(),
        volume: volume.name.clone(),
        wanted: pool.to_owned(),
    })
}

/// The command for a user's move of the group's replica on `from`, to the node `to` or to the best other one.
pub fn requested_move(
    catalogue: &Catalogue,
    seen: &Observation,
    id: GroupId,
    from: NodeId,
    to: Option<NodeId>,
) -> Result<Command, Rejection> {
    let group: Group<'_> = catalogue.group(id).ok_or(Rejection::BeingDeleted)?;
    let Some(member) = group.members.iter().find(|member| member.node == from) else {
        let name = |member: &Member| catalogue.node_name(member.node);
        return Err(Rejection::NoReplicaThere {
            nodes: Vec::from_iter(group.members.iter().map(name)).join(", "),
        });
    };
    if let Some(to) = to.filter(|to| *to != from && group.is_on(*to)) {
        let node: String = catalogue.node_name(to);
        return Err(match group.all().any(|own| own.node == to && own.is_witness()) {
            true => Rejection::HasWitness { node },
            false => Rejection::HasReplica { node },
        });
    }
    if !seen.has_quorum(&group) {
        return Err(Blocked::NoQuorum.into());
    }
    let is_current = |own: &&Member| !own.is_witness() && seen.trouble(&group, own).is_none();
    if member.is_witness() && group.members.iter().filter(is_current).count() < WITNESS_COUNT {
        return Err(Blocked::SingleReplica.into());
    }
    let targets: Targets<'_> = forecast::promised(catalogue, seen, |other| other.id == id);
    let is_meant = |node: NodeId| to.map_or(node != from, |to| node == to);
    match targets.best(&group, member, targets.pool(&group), |own| is_meant(own.node.id)) {
        Ok(target) => Ok(Command::MoveReplica {
            group: id,
            replica: member.replica,
            place: target.place(),
        }),
        Err(_) if to == Some(from) => Err(Rejection::NoOtherDisk {
            node: catalogue.node_name(from),
        }),
        Err(why) => Err(why.into()),
    }
}

/// Whether every replica has a place in the zones that this command gives a volume.
pub fn zone_change(catalogue: &Catalogue, seen: &Observation, id: GroupId, command: &Command) -> Result<(), Rejection> {
    let changed: Catalogue = forecast::after(catalogue, command)?;
    let group: Group<'_> = changed.group(id).ok_or(Rejection::BeingDeleted)?;
    if let Some(warm) = changed
        .volumes
        .get(&id)
        .and_then(|volume| volume.policy.tier.warm_pool.as_ref())
    {
        can_arrive(
            &changed,
            seen,
            id,
            warm,
            &crate::TenancyCommand::SetCold(id, false).into(),
        )?;
    }
    let mut targets: Targets<'_> = forecast::promised(&changed, seen, |other| other.id == id);
    forecast::play(&mut targets, &group, |_| true)
        .into_iter()
        .filter(|fate| fate.need == Need::Zone)
        .try_for_each(|fate| {
            fate.successor
                .map(drop)
                .map_err(|why| needs::unmet(&changed, id, fate.need, &fate.member, why).into())
        })
}

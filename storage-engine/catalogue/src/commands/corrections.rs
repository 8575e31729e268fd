//! Correcting a volume's record from the state that one of its replicas reports: [`crate::SalvageCommand::Correct`].
//! [`crate::divergence`] explains why that is safe.

use std::collections::BTreeSet;

use cairn_api::ids::DiskId;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::Change;
use crate::commands::cancellation;
use crate::divergence::{differs, is_credible, is_known};
use crate::generation;
use crate::member_changes::MemberChanges;
use crate::records::{Cluster, ReplicaRecord, VolumeRecord};
use crate::remains::Remains;
use crate::shape::{Shape, WITNESS_COUNT};

/// The changes that bring a volume's record in line with a replica's newer state; none for an unknown volume.
pub(crate) fn by_replica(catalogue: &Catalogue, remains: &Remains) -> Vec<Change> {
    let known: Option<&VolumeRecord> = catalogue.volumes.get(&remains.spec.group);
    let (Some(cluster), Some(known)) = (
        &catalogue.cluster,
        known.filter(|volume| !volume.deleting && catalogue.generation() > 0),
    ) else {
        return Vec::new();
    };
    let (mut volume, mut changes): (VolumeRecord, Vec<Change>) = (known.clone(), Vec::new());
    if is_credible(known, remains) {
        volume.size_bytes = known.size_bytes.max(remains.size_blocks * BLOCK_BYTES);
        if differs(known, &remains.voters, &remains.learners, remains.revision) {
            // Disk replacements count the moves that end here, so those replacements are cancelled.
            let moves = known.member_changes.moves.iter();
            let replaced: BTreeSet<DiskId> = moves.filter_map(|own| catalogue.replaced_disk(own)).collect();
            changes = cancellation::of_replacements(catalogue, replaced);
            take_members(&mut volume, remains);
        }
    }
    if volume.member_changes.generation() > known.member_changes.generation() {
        let meta: Option<&Cluster> = changes.iter().rev().find_map(|change| match change {
            Change::Cluster(changed) => Some(changed),
            _ => None,
        });
        let mut cluster: Cluster = meta.unwrap_or(cluster).clone();
        cluster.salvages += 1;
        changes.push(Change::Cluster(cluster));
    }
    // A stray replica would keep its disk from ever getting another one of this volume.
    let own: Member = remains.member;
    if generation::of(own.replica.get()) < catalogue.generation() && !is_known(&volume, &own) {
        let members: Vec<Member> = volume.members();
        if own.replica <= volume.member_changes.fenced {
            volume.member_changes.removed.push(own);
        } else {
            volume.member_changes.dismiss(&members, own);
        }
    }
    changes.extend((volume != *known).then_some(Change::Volume(volume)));
    changes
}

/// Makes the voters that the replica reports the volume's members, and removes all others.
fn take_members(volume: &mut VolumeRecord, remains: &Remains) {
    let before: &MemberChanges = &volume.member_changes;
    let is_member = |member: &Member| remains.voters.contains(member) || remains.learners.contains(member);
    let mut removed: Vec<Member> = before.removed.clone();
    removed.retain(|member| !is_member(member));
    let mut departing: Vec<Member> = volume.salvageable();
    departing.retain(|member| !is_member(member) && !removed.contains(member));
    if remains.recency().0 > before.generation() {
        removed.append(&mut departing);
    }
    departing.extend(&remains.learners);
    // Keep a replica count that was raised without this catalogue's knowledge. A move in progress adds one voter.
    let found: usize = match Shape::of(&remains.voters).witnesses {
        0 if volume.replicas_wanted() == WITNESS_COUNT && remains.voters.len() <= 3 => WITNESS_COUNT,
        0 => remains.voters.len().saturating_sub(1) | 1,
        _ => WITNESS_COUNT,
    };
    volume.policy.replicas = u32::try_from(volume.replicas_wanted().max(found.min(5))).ok();
    // A volume salvage that the catalogue has missed has resolved any difference between the replicas.
    let is_settled: bool = cairn_core::membership::generation_of(remains.revision.get()) != before.generation();
    volume.member_changes = MemberChanges {
        initial: remains.spec.members.clone(),
        moves: Vec::new(),
        removed,
        revision: remains.revision,
        departing,
        fenced: before.fenced,
        set_aside: if is_settled {
            Vec::new()
        } else {
            before.set_aside.clone()
        },
        versions_snapshot: before.versions_snapshot.filter(|_| !is_settled),
    };
    volume.replicas = remains.voters.iter().copied().map(ReplicaRecord::made).collect();
}

//! Keeps each volume at its stored replica count, and backfills the stored pool of volumes from earlier releases.
//!
//! A volume with too few replicas grows to the next odd number, so that it does not wait for five destinations when
//! there are three. One with too many drops its least useful replicas, but only if a quorum remains at every step.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, NodeId, ReplicaId};
use cairn_core::event::Member;

use super::Proposal;
use super::targets::Targets;
use crate::catalogue::Catalogue;
use crate::command::{Command, PlacementCommand};
use crate::decide::decide;
use crate::group::Group;
use crate::member_changes::MemberChanges;
use crate::quorum;
use crate::records::VolumeRecord;

/// Records that one plan completes: each costs a commit, behind which rebuilds wait.
const RECORDS_MAX: usize = 64;

/// Why no member of a group can change.
pub(super) const NO_QUORUM: &str =
    "the volume has no quorum, which is needed to build a new replica: bring its nodes back";

/// Stores where the volumes of earlier releases are, as where they belong.
pub(super) fn complete_records(catalogue: &Catalogue) -> Vec<Proposal> {
    let volumes = catalogue
        .volumes
        .values()
        .filter(|volume| !volume.deleting && volume.policy.settled_pool.is_none());
    let proposal = |volume: &VolumeRecord| (record_of(catalogue, volume), "a volume's pool and count are stored");
    volumes.take(RECORDS_MAX).map(proposal).collect()
}

/// The command that stores a volume's present pool and count.
pub fn record_of(catalogue: &Catalogue, volume: &VolumeRecord) -> Command {
    let pool: &str = catalogue.main_pool(volume).unwrap_or_else(|| catalogue.pool_of(volume));
    PlacementCommand::Record {
        group: volume.group,
        pool: pool.to_owned(),
        replicas: None,
        restore_bytes: 0,
    }
    .into()
}

/// The stored count, if the group has another number of members.
pub(super) fn unmet(group: &Group<'_>) -> Option<u32> {
    group
        .volume?
        .policy
        .replicas
        .filter(|count| *count as usize != group.members.len())
}

/// How many members a group needs for the next odd number, or for three.
pub(super) const fn next_step(members: usize) -> usize {
    if members < 3 {
        3 - members
    } else {
        5_usize.saturating_sub(members)
    }
}

/// The next step towards `count`; `None` while it waits for its turn.
pub(super) fn plan(targets: &mut Targets<'_>, group: &Group<'_>, count: u32) -> Result<Option<Command>, String> {
    if targets.seen.leader(group).is_none() {
        return Err(NO_QUORUM.to_owned());
    }
    let members: usize = group.members.len();
    let (coming, going): (Vec<(NodeId, DiskId)>, Vec<ReplicaId>) = if members > count as usize {
        (Vec::new(), surplus(targets, group, members - count as usize)?)
    } else if targets.can_send(group) {
        (targets.add(group, next_step(members))?, Vec::new())
    } else {
        return Ok(None);
    };
    command(targets, group, count, coming, going).map(Some)
}

/// Whether the group has too few members, and the next ones could be added.
pub(super) fn can_grow(targets: &Targets<'_>, group: &Group<'_>) -> bool {
    let members: usize = group.members.len();
    unmet(group)
        .filter(|count| *count as usize > members)
        .is_some_and(|count| {
            let places = targets.places(group, next_step(members));
            places.is_ok_and(|larger| {
                let coming = larger.members[members..]
                    .iter()
                    .map(|member| (member.node, member.disk));
                command(targets, group, count, coming.collect(), Vec::new()).is_ok()
            })
        })
}

/// The command for a step, if the catalogue takes it. A salvaged volume does not wait for its clones, which may never be flattened.
fn command(
    targets: &Targets<'_>,
    group: &Group<'_>,
    count: u32,
    coming: Vec<(NodeId, DiskId)>,
    going: Vec<ReplicaId>,
) -> Result<Command, String> {
    let taken = |command: Command| match decide(targets.catalogue, &command) {
        Ok(_) => Ok(command),
        Err(refusal) => Err(refusal.to_string()),
    };
    let may_regrow: bool =
        going.is_empty() && group.changes.generation() > 0 && targets.seen.without_regrowth.is_empty();
    let usual: PlacementCommand = PlacementCommand::SetCount {
        group: group.id,
        from: Some(count),
        to: count,
        coming: coming.clone(),
        going,
    };
    match taken(usual.into()) {
        Err(_) if may_regrow => taken(
            PlacementCommand::Regrow {
                group: group.id,
                coming,
            }
            .into(),
        ),
        verdict => verdict,
    }
}

/// Removes a member whose disk serves but has lost the replica, so that a new one can be made there: a disk holds one replica of a group.
pub(super) fn vacate(targets: &Targets<'_>, group: &Group<'_>, member: &Member) -> Option<Command> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let count: u32 = group.volume?.policy.replicas?;
    let is_usable: bool = seen.serves(member.disk) && !catalogue.is_given_up(member.disk);
    let mut others = group.members.iter().filter(|other| *other != member);
    let are_others_well: bool = others.all(|other| seen.trouble(group, other).is_none());
    let command = Command::from(PlacementCommand::SetCount {
        group: group.id,
        from: Some(count),
        to: count,
        coming: Vec::new(),
        going: vec![member.replica],
    });
    let is_due: bool = seen.is_void(member) && is_usable && are_others_well && seen.without_placement.is_empty();
    (is_due && decide(catalogue, &command).is_ok()).then_some(command)
}

/// So many members that can go: first those that are in trouble or drained, then those that share a zone, last the leader.
pub(super) fn surplus(targets: &Targets<'_>, group: &Group<'_>, count: usize) -> Result<Vec<ReplicaId>, String> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let leader: Option<Member> = seen.leader(group).map(|(leader, _)| leader);
    let mut departing: Vec<Member> = group.members.clone();
    departing.sort_by_cached_key(|member| {
        let shared = targets
            .layout
            .disks
            .get(&member.disk)
            .map(|own| own.shared(&targets.beside(group, member)));
        let is_useful: bool = seen.trouble(group, member).is_none() && !catalogue.is_permitted(member.node);
        (is_useful, std::cmp::Reverse(shared), leader == Some(*member))
    });
    departing.truncate(count);
    let going: Vec<ReplicaId> = departing.iter().map(|member| member.replica).collect();
    let (settled, mut smaller): (MemberChanges, Vec<Member>) = (MemberChanges::default(), group.members.clone());
    for member in departing {
        smaller.retain(|other| *other != member);
        let after = Group {
            members: smaller.clone(),
            changes: &settled,
            ..group.clone()
        };
        // The leader may be among those that go: the others are judged in the group as it is.
        let lacking = after
            .members
            .iter()
            .filter(|own| seen.trouble(group, own).is_some() || catalogue.is_permitted(own.node));
        if lacking.count() * 2 >= after.members.len() {
            let loss: Option<String> = quorum::loss(catalogue, seen, &after, &BTreeSet::new());
            return Err(loss.unwrap_or_else(|| "too few of the other replicas are up to date".to_owned()));
        }
    }
    Ok(going)
}

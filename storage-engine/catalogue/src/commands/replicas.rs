//! Changing the number of replicas: [`crate::Command::SetReplicas`], and the removal of a replica that has no successor.
//!
//! Replicas are added as in a disk replacement, by moves in which no replica leaves. A replica that is being removed stays in
//! `member_changes` until a quorum of the group knows that it is no longer a member. The leader chooses where replicas are added, and
//! which are removed, before it proposes the command (the engine's `control::replicas`).

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid};
use crate::commands::settings::living;
use crate::commands::volumes::planned_replicas;
use crate::commands::{clones, deletion, drains};
use crate::limits::{META_MEMBERS, check_members, check_replicas};
use crate::records::{Cluster, VolumeRecord};
use crate::shape::{Shape, WITNESS_COUNT};

/// The most members during a change between two and three replicas: three data replicas and a witness.
const WITNESS_STEP_MEMBERS_MAX: usize = 4;

/// Decides on [`crate::Command::SetReplicas`].
pub(crate) fn set(catalogue: &Catalogue, group: GroupId, coming: &[(NodeId, DiskId)], going: &[ReplicaId]) -> Decision {
    change(catalogue, group, (coming, going), None, |catalogue, volume| {
        // No clone reads from a witness or a lost replica, so neither is pinned when they make way for a rebuild.
        let (leaving, staying): (Vec<Member>, Vec<Member>) = volume
            .members()
            .into_iter()
            .partition(|own| going.contains(&own.replica));
        let is_unread = |own: &Member| own.is_witness() || catalogue.is_lost(own.disk);
        if staying.len() == 1 && leaving.iter().any(Member::is_witness) && leaving.iter().all(is_unread) {
            return Ok(());
        }
        clones::refuse_to_move(catalogue, volume)
    })
}

/// Decides on [`crate::PlacementCommand::Regrow`]. Adding replicas does not affect the clones that read from the
/// existing ones.
pub(crate) fn regrow(catalogue: &Catalogue, group: GroupId, coming: &[(NodeId, DiskId)]) -> Decision {
    let count: usize = living(catalogue, group)?.replicas_wanted();
    change(catalogue, group, (coming, &[]), Some(count), |catalogue, volume| {
        if volume.replicas.len() + coming.len() > Shape::wanted(count).members() {
            return Err(invalid("coming", coming.len(), "a volume regrows only to its count"));
        }
        match volume.reads_from() {
            Some(_) => clones::refuse_to_move(catalogue, volume),
            None => Ok(()),
        }
    })
}

/// Checks the membership that results from one step towards the replica count `to`.
fn check_step(before: &[Member], (coming, going): (usize, &[ReplicaId]), to: Option<usize>) -> Result<(), Refusal> {
    let count: usize = (before.len() + coming).saturating_sub(going.len());
    let shape: Shape = Shape::of(before);
    let data_left: usize = before
        .iter()
        .filter(|member| !member.is_witness() && !going.contains(&member.replica))
        .count();
    match to {
        // A delayed duplicate of an earlier command must not remove the second data replica.
        Some(to) if shape.involves_witness(to) => {
            if count > WITNESS_STEP_MEMBERS_MAX || data_left < shape.data.min(to).min(WITNESS_COUNT) {
                let rule: &str =
                    "a step beside a witness keeps the data replicas that it needs, and leaves at most four members";
                return Err(invalid("replicas", count, rule));
            }
            Ok(())
        }
        // A member is removed like this only to free its place: one that has lost its data, or a witness that yields.
        None if shape.witnesses > 0 && (coming, going.len()) == (0, 1) && data_left > 0 => Ok(()),
        // A replica that is rebuilt on its own disk is removed before its successor is added.
        Some(to) if to > 1 && going.len() == 1 && count == to - 1 => Ok(()),
        _ => check_members(count),
    }
}

/// Adds or removes replicas. `to` is the stored replica count that this step leads towards, if there is one.
fn change(
    catalogue: &Catalogue,
    group: GroupId,
    (coming, going): (&[(NodeId, DiskId)], &[ReplicaId]),
    to: Option<usize>,
    check: impl Fn(&Catalogue, &VolumeRecord) -> Result<(), Refusal>,
) -> Decision {
    let volume = living(catalogue, group)?;
    let name = &volume.name;
    let cluster: &Cluster = founded(catalogue)?;
    // A lost replica that leaves with its witness may never have been created. Release 0.1.0 refuses that, and never proposes it.
    let yields: bool = to.is_none() && going.len() > 1 && volume.shape().witnesses > 0 && volume.has_majority();
    let mut staying = volume
        .replicas
        .iter()
        .filter(|own| !(yields && going.contains(&own.id)));
    if let Some(missing) = staying.find(|own| !own.created) {
        return Err(Refusal::Precondition(format!(
            "the replica of volume '{name}' on node {} is not created yet: retry when it is, or has been rebuilt elsewhere",
            catalogue.node_name(missing.node)
        )));
    }
    if volume.member_changes.is_under_way() {
        return Err(Refusal::Precondition(format!(
            "replicas of volume '{name}' are already being added or removed: retry when `cairn volume show {name}` names none"
        )));
    }
    if !coming.is_empty() && !going.is_empty() {
        return Err(invalid(
            "going",
            going.len(),
            "replicas cannot be added and removed at the same time",
        ));
    }
    check(catalogue, volume)?;
    let members = volume.members();
    if let Some(stranger) = going
        .iter()
        .find(|id| members.iter().all(|member| member.replica != **id))
    {
        return Err(Refusal::NotFound(format!("volume '{name}' has no replica {stranger}")));
    }
    check_step(&members, (coming.len(), going), to)?;
    if let Some((node, _)) = coming
        .iter()
        .find(|(node, _)| members.iter().any(|member| member.node == *node))
    {
        return Err(invalid("coming", node, "two replicas of a volume never share a node"));
    }
    drains::check_places(catalogue, coming)?;
    let mut cluster = cluster.clone();
    let mut volume = volume.clone();
    let kinds = Shape::of(&members).next_kinds(to.unwrap_or(0), coming.len());
    for (new_replica, kind) in planned_replicas(catalogue, &mut cluster, coming)?.iter().zip(kinds) {
        volume.member_changes.add(
            &members,
            Member {
                kind,
                ..new_replica.member()
            },
        );
    }
    for member in members.iter().filter(|member| going.contains(&member.replica)) {
        volume.member_changes.dismiss(&members, *member);
    }
    Ok((
        Outcome::Volume(group),
        vec![Change::Cluster(cluster), Change::Volume(volume)],
    ))
}

/// Decides on [`crate::PlacementCommand::SetCount`]. Count and step are one entry, so that the planner never sees one
/// without the other.
pub(crate) fn set_count(
    catalogue: &Catalogue,
    group: GroupId,
    (from, to): (Option<u32>, u32),
    coming: &[(NodeId, DiskId)],
    going: &[ReplicaId],
) -> Decision {
    let volume: &VolumeRecord = living(catalogue, group)?;
    check_replicas(to as usize)?;
    // `from` is `None` if no count was stored. One that was only recorded since is no conflicting request.
    if from.is_some() && volume.policy.replicas != from {
        return Err(Refusal::Precondition(format!(
            "the replica count of volume '{}' was changed meanwhile: ask again",
            volume.name
        )));
    }
    let mut changes: Vec<Change> = if coming.is_empty() && going.is_empty() {
        vec![Change::Volume(volume.clone())]
    } else {
        change(
            catalogue,
            group,
            (coming, going),
            Some(to as usize),
            clones::refuse_to_move,
        )?
        .1
    };
    for change in &mut changes {
        if let Change::Volume(volume) = change {
            volume.policy.replicas = Some(to);
        }
    }
    Ok((Outcome::Volume(group), changes))
}

/// Ends a replica's departure, once a quorum knows that it has left. `None` if the replica was not departing.
pub(crate) fn depart(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    replica: ReplicaId,
    revision: LogIndex,
) -> Option<Decision> {
    let mut volume = volume.clone();
    if !volume.member_changes.depart(replica, revision) {
        // Accept a duplicate report.
        let mut removed = volume.member_changes.removed.iter();
        return removed
            .any(|member| member.replica == replica)
            .then(|| Ok((Outcome::Done, Vec::new())));
    }
    volume.replicas.retain(|record| record.id != replica);
    Some(Ok((Outcome::Done, deletion::with_fewer_replicas(catalogue, volume))))
}

/// Decides on [`crate::MaintenanceCommand::SetMetaMembers`].
pub(crate) fn set_meta(catalogue: &Catalogue, coming: &[(NodeId, DiskId)], going: &[ReplicaId]) -> Decision {
    let Some(mut cluster) = catalogue
        .cluster
        .clone()
        .filter(|cluster| !cluster.member_changes.is_under_way())
    else {
        return Err(Refusal::Precondition(
            "members of the meta group are already being added or removed".to_owned(),
        ));
    };
    let members = cluster.members.clone();
    let count: usize = (members.len() + coming.len()).saturating_sub(going.len());
    if !META_MEMBERS.contains(&count) || coming.is_empty() == going.is_empty() {
        return Err(invalid(
            "members",
            count,
            "members are either added or removed, and the meta group must end up with 3 to 5",
        ));
    }
    if let Some((node, _)) = coming.iter().find(|(node, _)| catalogue.is_meta_member(*node)) {
        return Err(invalid("coming", node, "two members never share a node"));
    }
    drains::check_places(catalogue, coming)?;
    for new_replica in planned_replicas(catalogue, &mut cluster, coming)? {
        cluster.member_changes.add(&members, new_replica.member());
    }
    for member in members.iter().filter(|member| going.contains(&member.replica)) {
        cluster.member_changes.dismiss(&members, *member);
    }
    Ok((Outcome::Done, vec![Change::Cluster(cluster)]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::member_changes::MoveStep;
    use crate::samples::{add_volume, disk, node, run, sample};
    use crate::tests::fixtures::{
        add_snapshot, advance_move, assert_refused, create_volume, delete_snapshot, replace_disk, replica_created,
    };
    use crate::tests::replacement::check_counts;

    fn come(group: GroupId, numbers: &[u8]) -> Command {
        Command::SetReplicas {
            group,
            coming: numbers.iter().map(|number| (node(*number), disk(*number))).collect(),
            going: Vec::new(),
        }
    }

    fn go(group: GroupId, going: &[ReplicaId]) -> Command {
        Command::SetReplicas {
            group,
            coming: Vec::new(),
            going: going.to_vec(),
        }
    }

    /// A volume whose replicas are made.
    fn volume(catalogue: &mut Catalogue, places: &[u8]) -> GroupId {
        let group = add_volume(catalogue, "v", 8192, places);
        for replica in catalogue.volumes[&group].replicas.clone() {
            run(catalogue, &replica_created(group, replica.id)).unwrap();
        }
        group
    }

    fn settled(group: GroupId, joining: ReplicaId) -> Command {
        advance_move(group, joining, MoveStep::Settled, LogIndex(7))
    }

    #[test]
    fn a_volume_gets_replicas_and_loses_them_and_its_log_begins_as_it_did() {
        let mut catalogue = sample(3);
        let group = volume(&mut catalogue, &[1]);
        let before = catalogue.volumes[&group].spec();
        run(&mut catalogue, &come(group, &[2, 3])).unwrap();
        let volume = &catalogue.volumes[&group];
        assert_eq!((volume.replicas.len(), volume.replicas_planned()), (1, 3));
        assert!(
            run(&mut catalogue, &come(group, &[2, 3])).is_err(),
            "they are coming already"
        );
        let coming: Vec<ReplicaId> = catalogue
            .moves()
            .map(|(_, replica_move)| replica_move.joining.replica)
            .collect();
        for replica in &coming {
            for _ in 0..2 {
                run(&mut catalogue, &settled(group, *replica)).unwrap();
            }
        }
        let volume = &catalogue.volumes[&group];
        assert_eq!((volume.replicas.len(), volume.replicas_planned()), (3, 3));
        assert_eq!(volume.spec(), before);

        run(&mut catalogue, &go(group, &coming)).unwrap();
        assert_eq!(catalogue.volumes[&group].replicas_planned(), 1);
        for replica in &coming {
            for _ in 0..2 {
                run(&mut catalogue, &settled(group, *replica)).unwrap();
            }
        }
        let volume = &catalogue.volumes[&group];
        assert_eq!((volume.replicas.len(), volume.spec()), (1, before));
        let removed: Vec<ReplicaId> = catalogue.removed().map(|(_, member)| member.replica).collect();
        assert_eq!(removed, coming);
    }

    #[test]
    fn a_late_report_that_a_replica_has_joined_does_not_end_its_departure() {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = volume(&mut catalogue, &[1]);
        run(&mut catalogue, &come(group, &[2, 3])).unwrap();
        let coming: Vec<ReplicaId> = catalogue.moves().map(|(_, own)| own.joining.replica).collect();
        let report = |catalogue: &mut Catalogue| {
            for &joining in &coming {
                run(catalogue, &advance_move(group, joining, MoveStep::Joined, LogIndex(7))).unwrap();
            }
        };
        report(&mut catalogue);
        run(&mut catalogue, &go(group, &coming)).unwrap();
        report(&mut catalogue);
        assert_eq!((catalogue.departing().count(), catalogue.removed().count()), (2, 0));
    }

    #[test]
    fn what_cannot_be_is_refused_and_says_why() {
        let mut catalogue = sample(4);
        let group = volume(&mut catalogue, &[1]);
        let first = catalogue.volumes[&group].replicas[0].id;
        for (command, said) in [
            (come(group, &[2]), "two replicas need a witness"),
            (come(group, &[1, 2]), "never share a node"),
            (go(group, &[first]), "a volume has 1, 2, 3 or 5 replicas"),
            (go(group, &[ReplicaId(99)]), "no replica 99"),
            (come(GroupId(99), &[2, 3]), "there is no volume 99"),
        ] {
            assert_refused(run(&mut catalogue, &command), said);
        }
        run(&mut catalogue, &come(group, &[2, 3])).unwrap();
        let replace = replace_disk(1, 4);
        run(&mut catalogue, &replace).unwrap();
        check_counts(&catalogue);
        assert_eq!(
            catalogue.volumes[&group].replicas_planned(),
            3,
            "one takes the first one's place"
        );
    }

    #[test]
    fn snapshots_stay_and_take_their_volume_along() {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let snapshots = ["one", "two"].map(|name| add_snapshot(&mut catalogue, group, name));
        let delete = Command::DeleteVolume {
            group,
            snapshots: false,
            keep_snapshots: true,
        };
        run(&mut catalogue, &delete).unwrap();
        assert!(catalogue.volume_by_name("v").is_none());
        let kept = catalogue.volume_or_kept("v").unwrap();
        assert!(catalogue.snapshot_by_name(kept.group, "two").is_some());
        let again = create_volume("v", 8192, &[1], None);
        assert_refused(run(&mut catalogue, &again), "snapshots");
        for snapshot in snapshots {
            assert!(!catalogue.volumes[&group].deleting);
            run(&mut catalogue, &delete_snapshot(group, snapshot)).unwrap();
        }
        assert!(catalogue.volumes[&group].deleting, "nothing is left to keep it for");
    }
}

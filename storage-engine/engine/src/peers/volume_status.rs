//! A volume's status as the control API shows it: its health, leader, attachment and rebuilds, from a survey of its replicas.

use cairn_api::control as api;
use cairn_api::holder::{AttachedTo, Holder};
use cairn_api::ids::{NodeId, ReplicaId};
use cairn_api::status::{MemberRole, VolumeHealth};
use cairn_catalogue::observation::ReplicaReport;
use cairn_catalogue::redundancy::{self, Presence};
use cairn_catalogue::shape::Shape;
use cairn_catalogue::{Catalogue, CloneOrigin, RebuildProgress, VolumePhase, VolumeRecord};

use super::survey::{Survey, is_alive, is_used_elsewhere, leader_of};
use super::{convert, lost};

/// Whether the volume's requests are stalled on some node. A partitioned node from which the volume has failed over
/// does not count.
fn is_stalled(catalogue: &Catalogue, volume: &VolumeRecord, survey: &Survey, holder: &str) -> bool {
    let id: u64 = volume.group.get();
    survey
        .stalled
        .range((id, NodeId::NIL)..(id + 1, NodeId::NIL))
        .any(|(_, node)| !is_used_elsewhere(catalogue, volume, holder, *node))
}

/// A volume's status as the API shows it: its record in the catalogue, with the live state from the survey.
pub(crate) fn describe(catalogue: &Catalogue, volume: &VolumeRecord, survey: &Survey) -> api::Volume {
    let mut message = convert::volume(catalogue, volume);
    let hidden = catalogue.hidden_snapshots(volume.group);
    for replica in message.replicas.iter_mut().chain(&mut message.joining) {
        replica.status = survey.replicas.get(&ReplicaId(replica.replica_id)).cloned();
        if let Some(status) = &mut replica.status {
            status.snapshots = status.snapshots.saturating_sub(hidden);
            // The ranges are listed once, for the volume, from its leader.
            status.lost.iter_mut().for_each(|own| own.ranges.clear());
        }
    }
    let leader = leader_of(volume, survey);
    if let Some((member, status)) = &leader {
        message.leader = catalogue.node_name(member.node);
        message.served_bytes = status.size_bytes;
        message.rebuilds = rebuilds(&message, status);
        message.writes_slowed = status.slowing_writes;
        message.losing_points = status.losing_points && message.recovery_points && !volume.hidden;
        (message.witness_full, message.one_copy) = (status.witness_full, status.one_copy && volume.relies_on_witness());
        message.lost = status
            .lost
            .as_ref()
            .map(|own| lost::with_snapshots(catalogue, volume.group, own));
        if let Some(origin) = message.origin.as_mut().filter(|origin| !origin.whole) {
            origin.filled_bytes = status.filled_bytes.min(origin.size_bytes);
        }
        message.attached_to = match (&volume.sharing.iscsi, &volume.sharing.writer) {
            _ if Holder::from_api(&status.holder).is_fence() => AttachedTo::Fence.as_str().to_owned(),
            (Some(_), Some(serving)) => format!("iSCSI on {}", serving.name),
            (Some(_), None) => "iSCSI".to_owned(),
            (None, Some(writer)) => writer.name.clone(),
            (None, None) => match volume.sharing.readers.first() {
                Some(reader) => reader.name.clone(),
                None => holder_name(catalogue, survey, &status.holder),
            },
        };
    }
    if volume.phase() != VolumePhase::Deleting && volume.has_majority() {
        message.health = leader
            .filter(|(member, _)| !volume.member_changes.set_aside.contains(&member.replica))
            .filter(|(_, status)| !is_stalled(catalogue, volume, survey, &status.holder))
            .filter(|_| !volume.origin.as_ref().is_some_and(CloneOrigin::lacks_base))
            .map_or(VolumeHealth::Unavailable, |(_, status)| {
                health_under(status, &message, volume.policy.replicas.unwrap_or(0))
            })
            .name()
            .to_owned();
    }
    // This comes after the health, which may rely only on the leader's own report that it needs no other vote.
    message.one_copy |= redundancy::has_one_copy(catalogue, volume, |replica| match survey.replicas.get(&replica) {
        Some(status) if status.role == MemberRole::Damaged => Presence::Destroyed,
        status if is_alive(status) => Presence::Present,
        _ => Presence::Absent,
    });
    message
}

/// The health of a volume whose leader serves. A replica that catches up from the log is not up to date, but is part of a quorum
/// if it is about to be.
fn health_under(leader: &api::ReplicaStatus, volume: &api::Volume, replicas_wanted: u32) -> VolumeHealth {
    let needs_no_laggard: bool = volume.one_copy && leader.behind_replica_ids.is_empty();
    let leader: ReplicaReport = convert::replica_report(leader);
    let (mut all, mut serving, mut up_to_date): (u32, u32, u32) = (0, 0, 0);
    for replica in volume
        .replicas
        .iter()
        .filter(|replica| !volume.departing_replica_ids.contains(&replica.replica_id))
    {
        all += 1;
        let Some(status) = replica.status.as_ref().filter(|status| is_alive(Some(status))) else {
            continue;
        };
        let is_current: bool = convert::replica_report(status)
            .trouble(ReplicaId(replica.replica_id), Some(&leader))
            .is_none();
        // A replica that is cut off from the replication network still answers the survey, but remains a candidate.
        let takes_entries: bool =
            status.role != MemberRole::Candidate && status.lacking_bytes == 0 && status.catch_up.is_none();
        up_to_date += u32::from(is_current);
        serving += u32::from(is_current || (takes_entries && !leader.finds_far_behind(ReplicaId(replica.replica_id))));
    }
    if up_to_date == all
        && volume.set_aside_nodes.is_empty()
        && all as usize >= Shape::wanted(replicas_wanted as usize).members()
    {
        match volume.lost {
            Some(_) => VolumeHealth::Corrupt,
            None => VolumeHealth::Healthy,
        }
    } else if (serving * 2 > all || needs_no_laggard) && !volume.witness_full {
        VolumeHealth::Degraded
    } else {
        VolumeHealth::Unavailable
    }
}

/// The replicas that the leader is bringing up to date.
fn rebuilds(volume: &api::Volume, leader: &api::ReplicaStatus) -> Vec<api::Rebuild> {
    let rebuild = |replica: &api::Replica| {
        let progress: RebuildProgress = convert::replica_report(replica.status.as_ref()?)
            .rebuild(ReplicaId(replica.replica_id), &convert::replica_report(leader))?;
        Some(api::Rebuild {
            replica_id: replica.replica_id,
            node: replica.node.clone(),
            bytes_per_s: progress.bytes_per_s,
            left_bytes: progress.left_bytes,
            left_s: progress.left_s(),
        })
    };
    if leader.backlogs.is_empty() {
        return Vec::new();
    }
    volume
        .replicas
        .iter()
        .chain(&volume.joining)
        .filter_map(rebuild)
        .collect()
}

/// The name of the node or client that the volume is attached to. A client that no surveyed engine knows is shown by
/// its id.
fn holder_name(catalogue: &Catalogue, survey: &Survey, holder: &str) -> String {
    match (holder.parse(), survey.holders.get(holder)) {
        (Err(_), _) => String::new(),
        (Ok(_), Some(name)) => name.clone(),
        (Ok(holder), None) => catalogue.holder_name(holder),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, sample};

    fn status(role: &str, term: u64) -> api::ReplicaStatus {
        api::ReplicaStatus {
            role: role.to_owned(),
            term,
            ..api::ReplicaStatus::default()
        }
    }

    fn health(made: usize, roles: [Option<(&str, u64)>; 3]) -> (String, String) {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
        volume
            .replicas
            .iter_mut()
            .take(made)
            .for_each(|replica| replica.created = true);
        catalogue.volumes.insert(group, volume.clone());
        let mut survey = Survey::default();
        for (replica, role) in volume.replicas.iter().zip(roles) {
            if let Some((role, term)) = role {
                survey.replicas.insert(replica.id, status(role, term));
            }
        }
        let message = describe(&catalogue, &volume, &survey);
        (message.health, message.leader)
    }

    #[test]
    fn whoever_has_a_volume_is_called_by_name() {
        let catalogue = sample(3);
        let client = Holder::from(cairn_api::client::ClientId::new("db-1", 5).unwrap()).to_api();
        let mut survey = Survey::default();
        let tell = |holder_name: &str| api::ReplicaStatus {
            holder: client.clone(),
            holder_name: holder_name.to_owned(),
            ..status("follower", 1)
        };
        survey.add(ReplicaId(1), tell(""));
        assert_eq!(holder_name(&catalogue, &survey, &client), client, "nobody knows it");
        survey.add(ReplicaId(2), tell("db-1"));
        assert_eq!(holder_name(&catalogue, &survey, &client), "db-1");
        let node = cairn_catalogue::samples::node(2).to_string();
        assert_eq!(holder_name(&catalogue, &survey, &node), "n2");
        assert_eq!(holder_name(&catalogue, &survey, ""), "");
    }

    #[test]
    fn health_follows_the_replicas_that_answer_and_the_leader_of_the_highest_term() {
        let follower = Some(("follower", 2));
        let leader = Some(("leader", 2));
        assert_eq!(health(3, [leader, follower, follower]), ("healthy".into(), "n1".into()));
        assert_eq!(health(3, [None, leader, follower]), ("degraded".into(), "n2".into()));
        assert_eq!(health(3, [Some(("damaged", 0)), leader, follower]).0, "degraded");
        assert_eq!(health(3, [None, None, leader]).0, "unavailable");
        assert_eq!(
            health(3, [follower, follower, follower]),
            ("unavailable".into(), String::new())
        );
        assert_eq!(health(3, [Some(("leader", 1)), leader, follower]).1, "n2");
        assert_eq!(health(1, [leader, follower, follower]).0, "creating");
        assert_eq!(
            health(2, [leader, follower, None]).0,
            "degraded",
            "the third comes later"
        );
    }

    #[test]
    fn the_leader_says_who_is_up_to_date_whatever_the_count_of_entries() {
        let replica = |replica_id: u64| api::Replica {
            replica_id,
            status: Some(status("follower", 2)),
            ..Default::default()
        };
        let volume = api::Volume {
            replicas: [1, 2, 3].map(replica).into(),
            ..Default::default()
        };
        for (committed, lagging_replica_ids, expected) in [
            (9000, vec![], "healthy"),
            (1, vec![3], "degraded"),
            (1, vec![2, 3], "degraded"),
        ] {
            let leader = api::ReplicaStatus {
                committed,
                lagging_replica_ids,
                ..status("leader", 2)
            };
            assert_eq!(health_under(&leader, &volume, 3).name(), expected);
        }
        for (log_bytes, expected) in [(20 << 20, "degraded"), (300 << 20, "unavailable")] {
            let backlog = |replica_id: u64| api::Backlog {
                replica_id,
                bytes_per_s: 8 << 20,
                log_bytes,
            };
            let leader = api::ReplicaStatus {
                lagging_replica_ids: vec![2, 3],
                backlogs: [2, 3].map(backlog).into(),
                ..status("leader", 2)
            };
            assert_eq!(health_under(&leader, &volume, 3).name(), expected);
        }
    }
}

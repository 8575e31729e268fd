//! Computes a `Volume`'s status, without I/O. It contains nothing that changes with every write or leader election.

use cairn_api::control::{Health, Replica, Volume};
use cairn_api::notes::ORPHANED;
use cairn_api::status::{MemberRole, VolumeHealth};
use cairn_api::units::ByteSize;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::conditions::{Finding, conditions};
use crate::crds::{ReplicaStatus, VolumeStatus};
use crate::hash::hash;

/// The volume's name if Kubernetes allows it, else one that is derived from it.
pub(crate) fn object_name(volume: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_label = |part: &str| {
        part.starts_with(is_plain)
            && part.ends_with(is_plain)
            && part.chars().all(|letter| is_plain(letter) || letter == '-')
    };
    if volume.len() <= 253 && volume.split('.').all(is_label) {
        return volume.to_owned();
    }
    let plain: String = volume.chars().filter(|letter| is_plain(*letter)).take(64).collect();
    format!("volume-{plain}-{}", hash(volume))
}

/// The condition `Placed`: whether the volume's replicas are where they should be, or the engines' reason why not.
pub(super) fn placed(volume: &Volume, health: &Health) -> Finding {
    let about: &str = "Placed";
    if let Some(found) = health.waiting.iter().find(|found| found.volume == volume.name) {
        return Finding::bad(about, "VolumeWaiting", found.text.clone());
    }
    if !volume.moving_to_pool.is_empty() {
        return Finding::underway(about, "Moving", format!("it moves to pool {}", volume.moving_to_pool));
    }
    match volume.joining.first() {
        Some(new) => Finding::underway(about, "Moving", format!("a replica is being created on {}", new.node)),
        None => Finding::good(about, "InPlace", ""),
    }
}

/// Computes the status. Fields that only the volume's leader knows keep their old values while there is none.
pub(super) fn status(
    old: &VolumeStatus,
    volume: &Volume,
    claim: Option<String>,
    findings: &[Finding],
    generation: i64,
) -> VolumeStatus {
    let limits = volume.limits.unwrap_or_default();
    let orphaned = || Timestamp::from_second(ORPHANED.read(&volume.labels)?).ok();
    let shown = |replica: &Replica, state: &str| ReplicaStatus {
        node: replica.node.clone(),
        disk: replica.disk_id.clone(),
        state: state.to_owned(),
    };
    let members = volume
        .replicas
        .iter()
        .map(|replica| shown(replica, state(volume, replica)));
    let mut new = VolumeStatus {
        observed_generation: generation,
        name: volume.name.clone(),
        id: volume.volume_id.to_string(),
        health: volume.health.clone(),
        size: ByteSize(volume.size_bytes).to_string(),
        pool: volume.pool.clone(),
        claim: claim.unwrap_or_default(),
        orphaned_since: orphaned().map(Time),
        iops: (limits.iops > 0).then_some(limits.iops),
        bandwidth: (limits.bytes_per_s > 0).then(|| ByteSize(limits.bytes_per_s).to_string()),
        replicas: members
            .chain(volume.joining.iter().map(|replica| shown(replica, "joining")))
            .collect(),
        conditions: conditions(&old.conditions, findings, generation),
        ..old.clone()
    };
    let mut answers = volume.replicas.iter().filter_map(|replica| replica.status.as_ref());
    if let Some(leader) = answers.find(|status| status.role == MemberRole::Leader) {
        // Sizes are rounded up to steps of 3 to 6 % of the volume, so that few writes change the status.
        let step: u64 = (volume.size_bytes / 32).next_power_of_two();
        let about = |bytes: u64| bytes.div_ceil(step).saturating_mul(step);
        new.allocated = ByteSize(about(leader.allocated_bytes).min(volume.size_bytes)).to_string();
        new.kept_by_snapshots = ByteSize(about(leader.snapshot_bytes)).to_string();
        new.snapshots = leader.snapshots;
        new.used_by.clone_from(&volume.attached_to);
    }
    new
}

/// The condition `Healthy`. Each change of its reason becomes an event on the PVC.
pub(super) fn healthy(volume: &Volume) -> Finding {
    let backup: &str = volume.origin.as_ref().map_or("", |origin| &origin.name);
    match VolumeHealth::parse(&volume.health) {
        _ if !volume.set_aside_nodes.is_empty() => Finding::bad(
            "Healthy",
            "ReplicasDiffer",
            "the replicas of its volume have different content: an administrator has to choose one",
        ),
        _ if volume.witness_full => Finding::bad(
            "Healthy",
            "WitnessFull",
            "a replica of its volume is missing, and the witness is full: writes wait",
        ),
        Some(VolumeHealth::Unavailable) => Finding::bad(
            "Healthy",
            "VolumesUnavailable",
            "its volume has no quorum, or does not answer: I/O waits",
        ),
        _ if volume.lost.is_some() => Finding::bad(
            "Healthy",
            "BlocksLost",
            "its volume or a snapshot has blocks that are corrupt on every replica: reads of them fail",
        ),
        _ if volume.one_copy => Finding::bad("Healthy", "OneCopy", "only one replica of its volume has all its data"),
        Some(VolumeHealth::Degraded) => Finding::bad(
            "Healthy",
            "VolumesDegraded",
            "a replica of its volume is missing or behind",
        ),
        _ if volume.asleep => Finding::good(
            "Healthy",
            "Asleep",
            format!("its data is in the backup {backup}; the next pod wakes it"),
        ),
        _ => Finding::good("Healthy", "Healthy", "its volume has all replicas"),
    }
}

fn state(volume: &Volume, replica: &Replica) -> &'static str {
    let Some(status) = &replica.status else { return "silent" };
    match MemberRole::parse(&status.role) {
        _ if volume.departing_replica_ids.contains(&replica.replica_id) => "leaving",
        Some(MemberRole::Removed) => "leaving",
        Some(MemberRole::Damaged) => "damaged",
        Some(role) if role.is_voter() && status.catch_up.is_none() => match replica.witness {
            true => "witness",
            false => "voting",
        },
        _ => "catching up",
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control as api;

    use super::*;

    #[test]
    fn a_witness_is_not_among_the_voting_replicas_that_pods_are_scheduled_beside() {
        let replica = |witness: bool| Replica {
            witness,
            status: Some(api::ReplicaStatus {
                role: "follower".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let states: [&str; 2] = [false, true].map(|witness| state(&Volume::default(), &replica(witness)));
        assert_eq!(states, ["voting", "witness"]);
    }

    #[test]
    fn names_that_kubernetes_refuses_get_others_of_their_own() {
        assert_eq!(object_name("pvc-1.a"), "pvc-1.a");
        let names = ["a_b", "a..b", "ab-", "_"].map(object_name);
        assert!(
            names
                .iter()
                .all(|name| name.starts_with("volume-") && object_name(name) == *name)
        );
        assert_eq!(std::collections::BTreeSet::from(names).len(), 4);
    }

    #[test]
    fn lost_blocks_are_told_before_a_missing_replica() {
        let reason = |health: &str, lost: Option<api::LostBlocks>| {
            let volume = Volume {
                health: health.to_owned(),
                lost,
                ..Volume::default()
            };
            healthy(&volume).reason
        };
        for health in ["healthy", "degraded"] {
            assert_eq!(reason(health, Some(api::LostBlocks::default())), "BlocksLost");
        }
        assert_eq!(reason("healthy", None), "Healthy");
    }

    #[test]
    fn neither_a_few_writes_nor_an_election_change_the_status() {
        let after = |old: &VolumeStatus, role: &str, allocated_bytes: u64| {
            let said = api::ReplicaStatus {
                role: role.to_owned(),
                allocated_bytes,
                ..api::ReplicaStatus::default()
            };
            let volume = Volume {
                size_bytes: 1 << 30,
                replicas: vec![Replica {
                    status: Some(said),
                    ..Replica::default()
                }],
                ..Volume::default()
            };
            status(old, &volume, None, &[placed(&volume, &Health::default())], 1)
        };
        let first = after(&VolumeStatus::default(), "leader", 100 << 20);
        assert_eq!(first.allocated, "128 MiB");
        assert_eq!(after(&first, "leader", 110 << 20), first);
        assert_eq!(after(&first, "candidate", 0), first);
        assert_ne!(after(&first, "leader", 200 << 20), first);
    }
}

//! One fault at a time in a healthy cluster, and the tie between alerts and problems.

use std::collections::BTreeSet;

use cairn_api::client::STANDBY;
use cairn_api::control::{self as api, DiskActivity, DiskCondition, EngineActivity};
use cairn_api::features::RULES;
use cairn_api::notes::{
    COPY, COPY_LEASE, COPY_LEFT, COPY_REPORT, CopyRole, ORIGIN_CONFIRMED, ORIGIN_DAMAGED, RESTORE_DUE,
};

use super::{Observation, Problem, diagnose};
use crate::problems;
use crate::reports::Replication;

const DAY_S: u64 = 86_400;

/// Alerts on rates over a history, which only Prometheus has.
const OF_HISTORY: [&str; 4] = [
    "AvailabilityBudgetBurn",
    "CsiAttachFailing",
    "CsiCreationSlow",
    "LatencyBudgetBurn",
];
/// Alerts on Kubernetes' pods, nodes and schedules, which the operator reports.
const OF_KUBERNETES: [&str; 10] = [
    "BackupOverdue",
    "BackupTargetNotReady",
    "BackupUnverified",
    "BackupWorkerDown",
    "CsiDriverDown",
    "EvacuationTooSlow",
    "GuardNotRunning",
    "NodesExpire",
    "SnapshotsOverdue",
    "VolumesAtRisk",
];

type Change = fn(&mut Observation);

#[rustfmt::skip]
const FAULTS: &[(&str, Change)] = &[
    ("VolumesUnavailable", |it| volume(it).health = "unavailable".to_owned()),
    ("VolumesDegraded", |it| volume(it).health = "degraded".to_owned()),
    ("NoMajority", |it| it.cluster.meta_leader.clear()),
    ("EngineTooOld", |it| info(it).rules = cairn_api::features::OLDEST_RULES - 1),
    ("BlocksLost", |it| volume(it).lost = Some(api::LostBlocks::default())),
    ("BlocksLost", |it| measured(it).pinned_bytes = 4096),
    ("DiskFailed", |it| { disk(it).set_reported_condition(DiskCondition::Failed); disk(it).state = "failed: gone".to_owned(); }),
    ("DiskFailed", |it| info(it).disks.clear()),
    ("WitnessFull", |it| { volume(it).health = "unavailable".to_owned(); volume(it).witness_full = true; }),
    ("ReplicasDiffer", |it| volume(it).set_aside_nodes.push("a".to_owned())),
    ("OneCopy", |it| volume(it).one_copy = true),
    ("RecoveryPointsLost", |it| volume(it).losing_points = true),
    ("WitnessFilling", |it| witness(it, 300_001)),
    ("DiskFailing", |it| disk(it).health.get_or_insert_default().symptoms.push(1)),
    ("DiskNearlyFull", |it| disk(it).set_reported_condition(DiskCondition::NearlyFull)),
    ("DiskFullSoon", |it| measured(it).growth_bytes_per_s = Some(1.0)),
    ("NoRoomForReplica", |it| measured(it).replicas_without_room = 1),
    ("BlocksDamaged", |it| measured(it).damaged_s_ago = Some(1)),
    ("MapMemoryLow", |it| measured(it).map_shortfall_bytes = 1),
    ("KeysOutOfReach", |it| it.engines[0].key_requests_fail = true),
    ("CertificateEnds", |it| it.engines[0].certificate_ends_in_s = Some(-1)),
    ("CertificateEnds", |it| it.engines[0].nbd_certificate_ends_in_s = Some(1)),
    ("LoginEnds", |it| it.login_ends_in_s = Some(1)),
    ("KeyTokenEnds", |it| it.engines[0].key_token_ends_in_s = Some(1)),
    ("WritesSlow", |it| it.engines[0].writes_slow = true),
    ("CatalogueUnwritten", |it| it.engines[0].catalogue_unwritten = true),
    ("EngineSilent", |it| it.cluster.nodes[0].reachable = false),
    ("RebuildsPaused", |it| it.health.rebuilds.get_or_insert_default().paused = true),
    ("FencedReplicasKept", |it| it.health.fenced.push(api::FencedReplicas { disk_id: "d1".to_owned(), volumes: vec!["v".to_owned()] })),
    ("VolumesLocked", |it| cairn_api::reserved::LOST_KEY.clone_into(&mut volume(it).encryption.get_or_insert_default().key_name)),
    ("SalvageUnfinished", |it| it.health.salvaging.push("v".to_owned())),
    ("IscsiPortalDead", |it| portal(it, Some(""))),
    ("IscsiPortalDead", |it| { info(it).iscsi_address = Some(String::new()); volume(it).iscsi_target = "iqn".to_owned(); }),
    ("IscsiPortalDead", |it| { portal(it, None); volume(it).iscsi_portals[0].node = "gone".to_owned(); }),
    ("QuotaNearlyUsed", |it| quota(it, 8, 10)),
    ("QuotaNearlyUsed", |it| quota(it, 1, 0)),
    ("BackupFailed", |it| label(it, "cairn.storage/failed-backup-1", "snapshot")),
    ("CopyOverdue", |it| copy(it, "Primary 1 1 999 0 1")),
    ("CopyOverdue", |it| copy(it, "Standby 1 1 999 900 1 later words")),
    ("CopyOverdue", |it| label(it, COPY.key(), "shop@1")),
    ("BackupFailed", |it| label(it, "cairn.storage/backup-due-1", "999")),
    ("NeededBackupDamaged", |it| { volume(it).asleep = true; label(it, ORIGIN_DAMAGED.key(), "0"); }),
    ("VolumeLeftFenced", |it| { label(it, COPY_LEFT.key(), "shop@1"); volume(it).attached_to = STANDBY.to_owned(); }),
    ("VolumeLeftFenced", |it| {
        volume(it).attached_to = STANDBY.to_owned();
        copy(it, "Standby 1 1 2 1 2"); it.cluster.volumes.extend_from_within(..); copy(it, "Standby 1 900 1000 900 1");
    }),
    ("VolumeLeftFenced", |it| {
        volume(it).attached_to = STANDBY.to_owned();
        copy(it, "Primary 1 1 2 1 2"); it.cluster.volumes.extend_from_within(..); copy(it, "Standby 1 900 1000 900 1");
    }),
    ("CopyIncomplete", |it| copy(it, "Primary 1 1 1000 900 2")),
    ("CopyFenced", |it| { label(it, COPY_LEASE.key(), "30,1"); volume(it).attached_to = STANDBY.to_owned(); }),
    ("CopyFenced", |it| { copy(it, "Primary 1 1 1000 900 1"); volume(it).attached_to = STANDBY.to_owned(); }),
    ("CopyIncomplete", |it| {
        label(it, COPY.key(), "shop@1"); it.cluster.volumes.extend_from_within(..); copy(it, "Primary 1 1 1000 900 1");
    }),
    ("FailoverUnfinished", |it| copy(it, "Demoting 1 1 999 900 1")),
    ("FailoverUnfinished", |it| copy(it, "Demoted 1 1 999 900 1")),
    ("FailoverUnfinished", |it| copy(it, "Promoting 1 1 999 900 1")),
    ("SleepUnwatched", |it| volume(it).asleep = true),
    ("SleepUnwatched", |it| { sleep(it); it.unix_s += 3 * DAY_S + 1; }),
    ("VerificationOverdue", |it| { label(it, "cairn.storage/backups-scrubbed-1", "999"); it.unix_s += 35 * DAY_S; }),
    ("RestoreStalled", restore),
    ("RestoreStalled", |it| { restore(it); label(it, RESTORE_DUE.key(), "999"); }),
    ("RevertStalled", obstruct_revert),
    ("WorkStalled", |it| it.health.stalled.push(finding("v"))),
    ("WorkStalled", |it| it.health.stalled.push(finding(""))),
    ("VolumesWaiting", |it| it.health.waiting.push(finding("v"))),
    ("CopyOverdue", |it| report(it, "CopyOverdue")),
    ("OperatorDown", |it| report(it, "OperatorDown")),
    ("DiagnosisIncomplete", |it| report(it, "OfALaterRelease")),
    ("DiagnosisIncomplete", |it| it.is_partial = true),
];

#[rustfmt::skip]
const HARMLESS: &[Change] = &[
    |it| disk(it).set_reported_condition(DiskCondition::FillingUp),
    |it| measured(it).growth_bytes_per_s = Some(0.5),
    |it| measured(it).damaged_s_ago = Some(DAY_S),
    |it| measured(it).lost_s_ago = Some(1),
    |it| it.engines[0].certificate_ends_in_s = Some(7 * 86_400),
    |it| label(it, "cairn.storage/backup-due-1", "1000"),
    |it| label(it, ORIGIN_DAMAGED.key(), "0"),
    |it| { sleep(it); label(it, ORIGIN_DAMAGED.key(), "7"); label(it, "cairn.storage/failed-backup-1", "snapshot"); },
    |it| portal(it, Some("10.0.0.1:3260")),
    |it| portal(it, None),
    |it| witness(it, 300_000),
    |it| quota(it, 7, 9),
    |it| quota(it, 0, 0),
    |it| { report(it, "CopyOverdue"); copy(it, "Primary 1 1 1000 900 1"); },
    |it| copy(it, "Demoted 1 1 1000 900 1"),
    |it| copy(it, "Standby 1 1 1000 900 2"),
    |it| copy(it, "Primary soon"),
    |it| { copy(it, "Primary 1 1 999 0 1"); label(it, COPY_LEFT.key(), "shop@1"); },
    |it| { copy(it, "Standby 1 1 2 1 2"); it.cluster.volumes.extend_from_within(..); copy(it, "Standby 1 900 1000 900 1"); },
    |it| { restore(it); label(it, RESTORE_DUE.key(), "1000"); },
    |it| { restore(it); sleep(it); it.unix_s += 3 * DAY_S; },
    |it| { label(it, ORIGIN_CONFIRMED.key(), "1"); label(it, "cairn.storage/backups-scrubbed-1", "1000"); it.unix_s += 35 * DAY_S; },
];

/// The cluster at the Unix time 1000.
fn healthy() -> Observation {
    let disks: Vec<api::Disk> = vec![api::Disk {
        disk_id: "d1".to_owned(),
        reported_condition: DiskCondition::Ok.into(),
        size_bytes: 1_100_000,
        capacity_bytes: 1_000_000,
        used_bytes: 700_000,
        free_bytes: 300_000,
        ..Default::default()
    }];
    let node = api::NodeStatus {
        reachable: true,
        spec: Some(api::NodeSpec {
            disks: disks.clone(),
            ..Default::default()
        }),
        info: Some(api::NodeInfo {
            disks,
            rules: RULES,
            ..Default::default()
        }),
        ..Default::default()
    };
    Observation {
        cluster: api::ClusterStatus {
            meta_leader: "a".to_owned(),
            nodes: vec![node],
            volumes: vec![api::Volume {
                name: "v".to_owned(),
                leader: "a".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        },
        engines: vec![EngineActivity {
            node: "a".to_owned(),
            disks: vec![DiskActivity {
                disk_id: "d1".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        }],
        unix_s: 1000,
        ..Default::default()
    }
}

fn volume(seen: &mut Observation) -> &mut api::Volume {
    &mut seen.cluster.volumes[0]
}

/// Gives the volume a witness that stores so much on the node's disk.
fn witness(seen: &mut Observation, allocated_bytes: u64) {
    volume(seen).replicas.push(api::Replica {
        witness: true,
        disk_id: "d1".to_owned(),
        status: Some(api::ReplicaStatus {
            allocated_bytes,
            ..Default::default()
        }),
        ..Default::default()
    });
}

/// Makes the node a portal of the volume.
fn portal(seen: &mut Observation, listener: Option<&str>) {
    info(seen).iscsi_address = listener.map(str::to_owned);
    let node: String = seen.cluster.nodes[0].spec.clone().unwrap().name;
    volume(seen).iscsi_portals.push(api::IscsiPortal {
        node,
        ..Default::default()
    });
}

fn info(seen: &mut Observation) -> &mut api::NodeInfo {
    seen.cluster.nodes[0].info.as_mut().unwrap()
}

fn disk(seen: &mut Observation) -> &mut api::Disk {
    &mut info(seen).disks[0]
}

fn measured(seen: &mut Observation) -> &mut DiskActivity {
    &mut seen.engines[0].disks[0]
}

fn label(seen: &mut Observation, key: &str, value: &str) {
    volume(seen).labels.insert(key.to_owned(), value.to_owned());
}

fn copy(seen: &mut Observation, report: &str) {
    label(seen, COPY.key(), "shop@1");
    label(seen, COPY_REPORT.key(), report);
}

fn report(seen: &mut Observation, id: &str) {
    seen.health.reported.push(api::ReportProblemsRequest {
        source: "shop@1".to_owned(),
        problems: [(id.to_owned(), "It is so".to_owned())].into(),
        valid_s: 1,
    });
}

fn sleep(seen: &mut Observation) {
    volume(seen).asleep = true;
    label(seen, ORIGIN_CONFIRMED.key(), "1000");
}

fn restore(seen: &mut Observation) {
    volume(seen).origin.get_or_insert_default().backup = "hold".to_owned();
}

fn obstruct_revert(seen: &mut Observation) {
    volume(seen).replicas.push(api::Replica {
        status: Some(api::ReplicaStatus {
            role: "leader".to_owned(),
            revert_obstacle: "a disk is full".to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    });
}

fn finding(volume: &str) -> api::Finding {
    api::Finding {
        volume: volume.to_owned(),
        text: format!("{volume} waits"),
    }
}

fn quota(seen: &mut Observation, used: u64, limit: u64) {
    seen.tenants.push(api::Tenant {
        name: "shop".to_owned(),
        quota: Some(api::Quota {
            limits: [("volumes".to_owned(), limit)].into(),
            ..Default::default()
        }),
        used: [("volumes".to_owned(), used)].into(),
    });
}

fn after(change: Change) -> Vec<Problem> {
    let mut seen: Observation = healthy();
    change(&mut seen);
    diagnose(&seen)
}

#[test]
fn each_fault_is_exactly_its_problem() {
    for (id, fault) in FAULTS {
        assert_eq!(Vec::from_iter(after(*fault).iter().map(|problem| problem.id)), [*id]);
    }
    for (number, change) in HARMLESS.iter().enumerate() {
        assert_eq!(after(*change), [], "{number}");
    }
}

#[test]
fn each_alert_is_diagnosed_unless_engines_cannot_know_of_it() {
    let alerts = problems::all().iter().filter(|one| one.alert.is_some());
    let mut open: BTreeSet<&str> = alerts.map(|one| one.id.as_str()).collect();
    open.retain(|alert| FAULTS.iter().all(|(id, _)| id != alert));
    assert_eq!(open, OF_HISTORY.into_iter().chain(OF_KUBERNETES).collect());
}

#[test]
fn commands_name_what_has_the_problem() {
    for (id, words) in [
        ("SalvageUnfinished", "cairn volume salvage v"),
        ("BlocksLost", "cairn volume show v"),
        ("BlocksDamaged", "cairn disk scrub d1 --wait"),
        ("CertificateEnds", " engine/a "),
        ("FailoverUnfinished", "cairn copy promote TARGET/shop"),
        ("RevertStalled", "cairn volume revert v --cancel"),
        ("WorkStalled", "cairn volume explain v"),
    ] {
        let found: Vec<Problem> = after(FAULTS.iter().find(|fault| fault.0 == id).unwrap().1);
        assert!(found[0].command.contains(words), "{found:?}");
    }
}

#[test]
fn a_broken_link_and_the_replica_that_a_restore_waits_for_are_named() {
    fn add_replica(seen: &mut Observation, role: Option<&str>) {
        witness(seen, 0);
        volume(seen).leader = "a".to_owned();
        volume(seen).replicas.push(api::Replica {
            node: "b".to_owned(),
            status: role.map(|role| api::ReplicaStatus {
                role: role.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        });
    }
    let cut_off: Vec<Problem> = after(|it| {
        volume(it).health = "degraded".to_owned();
        add_replica(it, Some("candidate"));
    });
    assert_eq!(
        cut_off[0].sentence,
        "1 volume is degraded: v (no link from its leader on a to b)"
    );
    let paused: Vec<Problem> = after(|it| {
        restore(it);
        add_replica(it, None);
    });
    assert!(
        paused[0]
            .sentence
            .contains("without the replica on b, a restore pauses"),
        "{paused:?}"
    );
}

#[test]
fn a_volume_that_has_a_leader_and_a_quorum_and_does_not_serve_says_what_it_waits_for() {
    let found: Vec<Problem> = after(|it| {
        volume(it).health = "unavailable".to_owned();
        for (node, disk_id, lacking_bytes) in [("a", "d0", Some(0)), ("b", "d1", Some(4096)), ("c", "d2", None)] {
            volume(it).replicas.push(api::Replica {
                node: node.to_owned(),
                disk_id: disk_id.to_owned(),
                witness: lacking_bytes.is_none(),
                status: lacking_bytes.map(|lacking_bytes| api::ReplicaStatus {
                    lacking_bytes,
                    ..Default::default()
                }),
                ..Default::default()
            });
        }
        disk(it).set_reported_condition(DiskCondition::Full);
    });
    for words in [
        "v (the replica on b needs 4 KiB of free space",
        "the witness on c does not answer",
        "its disk on b is short of space",
    ] {
        assert!(found[0].sentence.contains(words), "{found:?}");
    }
}

#[test]
fn the_meta_group_hides_no_volume_that_waits() {
    let found: Vec<Problem> = after(|it| it.health.waiting = ["", "v", "w", "x"].map(finding).into());
    assert!(found[0].sentence.ends_with("v waits; w waits; and 1 more"), "{found:?}");
}

#[test]
fn the_critical_comes_first() {
    let found: Vec<Problem> = after(|it| {
        it.engines[0].writes_slow = true;
        restore(it);
    });
    assert_eq!([found[0].id, found[1].id], ["RestoreStalled", "WritesSlow"]);
}

#[test]
fn a_full_region_is_named_with_its_volume_and_not_by_the_percentage_of_the_disk() {
    let found: Vec<Problem> = after(|it| {
        disk(it).set_reported_condition(DiskCondition::NearlyFull);
        disk(it).regions = 4;
        disk(it).crowded_volumes.push("v".to_owned());
    });
    assert!(
        found[0]
            .sentence
            .contains("is nearly full in 1 of 4 regions, with volume v;"),
        "{found:?}"
    );
}

#[test]
fn without_a_report_the_fence_tells_the_role() {
    let mut seen: Observation = healthy();
    let role = |seen: &Observation| Replication::of(&seen.cluster.volumes[0]).map(|own| own.role);
    assert_eq!(role(&seen), None);
    label(&mut seen, COPY.key(), "shop@1");
    assert_eq!(role(&seen), Some(CopyRole::Primary));
    volume(&mut seen).attached_to = STANDBY.to_owned();
    assert_eq!(role(&seen), Some(CopyRole::Standby));
    label(&mut seen, COPY_LEASE.key(), "30,1");
    assert_eq!(role(&seen), Some(CopyRole::Primary));
}

#[test]
fn only_a_reachable_engine_is_expected_to_have_measurements() {
    let mut seen: Observation = healthy();
    seen.cluster.nodes[0].spec.get_or_insert_default().name = "a".to_owned();
    assert!(!seen.lacks_activity());
    seen.engines.clear();
    assert!(seen.lacks_activity());
    seen.cluster.nodes[0].reachable = false;
    assert!(!seen.lacks_activity());
}

#[test]
fn a_certificate_for_nbd_is_renewed_in_its_own_folder() {
    let found: Vec<Problem> = after(|it| it.engines[0].nbd_certificate_ends_in_s = Some(1));
    assert!(found[0].command.contains("--to /etc/cairn/nbd --host"), "{found:?}");
}

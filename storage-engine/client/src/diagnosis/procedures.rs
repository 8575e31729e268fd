//! Backups, copies, restores and reverts that have failed or do not go on.

use cairn_api::control::{Volume, VolumeOrigin, VolumeState};
use cairn_api::features::Feature;

use super::found::{Found, argument};
use super::observation::Observation;
use crate::reports::{self, CopyReport, CopyRole, FAILED_BACKUP, RESTORE_DUE, Replication};
use crate::words::span;

pub(super) fn all(found: &mut Found, seen: &Observation) {
    let volumes = || {
        seen.cluster
            .volumes
            .iter()
            .filter(|volume| volume.state() != VolumeState::Deleting)
    };
    let failed = volumes().filter(|volume| volume.labels.keys().any(|key| key.starts_with(FAILED_BACKUP)));
    found.add_volumes("BackupFailed", ["has a failed backup", "have failed backups"], failed);
    volumes().for_each(|volume| revert(found, volume));
    // Otherwise workers cannot renew their reports, and their silence means nothing.
    if !seen.cluster.meta_leader.is_empty() && seen.cluster.engine_without(Feature::Spec).is_none() {
        let verb: [&str; 2] = ["waits for a worker to restore it", "wait for a worker to restore them"];
        let stalled = volumes().filter(|volume| is_restore_stalled(volume, seen.unix_s));
        found.add_volumes("RestoreStalled", verb, stalled);
        reports::copies(&seen.cluster.volumes).for_each(|members| copy(found, &members, seen.unix_s));
    }
}

fn is_restore_stalled(volume: &Volume, now_s: u64) -> bool {
    let is_unfinished = |origin: &VolumeOrigin| !origin.backup.is_empty() && !origin.whole;
    let due_s: Option<u64> = volume.labels.get(RESTORE_DUE).and_then(|due| due.parse().ok());
    volume.origin.as_ref().is_some_and(is_unfinished)
        && !volume.asleep
        && !volume.leader.is_empty()
        && due_s.is_none_or(|due_s| now_s > due_s)
}

/// A volume's leader carries its revert out, so only an obstacle or the loss of the quorum stops one.
fn revert(found: &mut Found, volume: &Volume) {
    let mut replicas = volume
        .replicas
        .iter()
        .chain(&volume.joining)
        .flat_map(|own| &own.status);
    if let Some(leader) = replicas.find(|own| own.role == "leader" && !own.revert_obstacle.is_empty()) {
        let word: &str = argument(volume);
        let sentence: String = format!("The revert of volume {word} cannot go on: {}", leader.revert_obstacle);
        found.add("RevertStalled", sentence, &[("VOLUME", word)]);
    }
}

fn copy(found: &mut Found, members: &[&Volume], now_s: u64) {
    let newest: Option<CopyReport> = CopyReport::newest(members.iter().copied());
    let Some((Replication { copy, .. }, report)) = Replication::of(members[0]).zip(newest) else {
        return;
    };
    let mut add = |id: &str, what: String| found.add(id, format!("Copy {copy} {what}"), &[("COPY", &copy)]);
    let age = |unix_s: u64| span(now_s.saturating_sub(unix_s));
    let CopyReport { role, volumes, .. } = report;
    if role == CopyRole::Primary && (members.len() as u64) < volumes {
        add(
            "CopyIncomplete",
            format!(
                "has only {} of its {volumes} volumes, and sends no rounds",
                members.len()
            ),
        );
    }
    match report.standby_unix_s {
        _ if now_s <= report.due_unix_s => {}
        _ if role.is_transitional() => add(
            "FailoverUnfinished",
            format!("has had the role {role:?} here for {}", age(report.since_unix_s)),
        ),
        Some(at) => add(
            "CopyOverdue",
            format!("is overdue: the standby's last known round is {} old", age(at)),
        ),
        None => add(
            "CopyOverdue",
            "is overdue: no standby is known to have a complete round".to_owned(),
        ),
    }
}

//! Problems of backups, copies, restores and reverts that have failed or stalled.

use cairn_api::control::{Volume, VolumeState};
use cairn_api::notes::{
    COPY_LEFT, COPY_REPORT, CopyReport, CopyRole, ORIGIN_CONFIRMED, ORIGIN_DAMAGED, RESTORE_DUE, SCRUBBED,
};
use cairn_api::state::{Access, Content, State};
use cairn_api::status::MemberRole;

use super::found::{Found, argument};
use super::observation::Observation;
use super::obstacles::FullDisks;
use crate::reports::{self, Replication, newest_report};
use crate::words::span;

/// How long a sleeping volume's backup may stay unconfirmed. Workers confirm it daily, and may miss a day or two.
const UNCONFIRMED_S_MAX: u64 = 3 * 86_400;
/// How long a volume's backups may stay unscrubbed. A backup at the start of every month stays within this.
const UNSCRUBBED_S_MAX: u64 = 35 * 86_400;

pub(super) fn all(found: &mut Found, seen: &Observation, full: &FullDisks<'_>) {
    let volumes = || {
        seen.cluster
            .volumes
            .iter()
            .filter(|volume| volume.state() != VolumeState::Deleting)
    };
    let failed = volumes().filter(|volume| !volume.asleep && reports::has_failed_backup(&volume.labels, seen.unix_s));
    found.add_volumes("BackupFailed", ["has a failed backup", "have failed backups"], failed);
    let verb: [&str; 2] = [
        "needs a backup that is corrupt or missing",
        "need backups that are corrupt or missing",
    ];
    found.add_volumes(
        "NeededBackupDamaged",
        verb,
        volumes().filter(|volume| is_origin_damaged(volume)),
    );
    let mut left: Vec<&Volume> = volumes().filter(|volume| COPY_LEFT.is_set(&volume.labels)).collect();
    volumes().for_each(|volume| revert(found, volume));
    // Without a meta leader, workers cannot renew their reports, so a late report means nothing.
    if !seen.cluster.meta_leader.is_empty() {
        let verb: [&str; 2] = ["waits for a worker to restore it", "wait for a worker to restore them"];
        let stalled = volumes().filter(|volume| is_restore_stalled(volume, seen.unix_s));
        found.add_volumes_with("RestoreStalled", verb, stalled, |volume| full.of_restore(volume));
        unwatched(found, volumes(), seen.unix_s);
        for members in reports::copies(&seen.cluster.volumes) {
            copy(found, &members, seen.unix_s);
            // The worker no longer reports on a volume that the primary has dropped.
            let is_late = |report: CopyReport| seen.unix_s > report.due_unix_s;
            if !newest_report(members.iter().copied()).is_some_and(is_late) {
                let is_dropped = |own: &&Volume| COPY_REPORT.read(&own.labels).is_some_and(is_late);
                left.extend(members.iter().copied().filter(is_dropped));
            }
        }
    }
    let verb: [&str; 2] = [
        "has left its copy, and is still fenced",
        "have left their copies, and are still fenced",
    ];
    let fenced = left
        .into_iter()
        .filter(|volume| State::from(*volume).access == Access::Fenced);
    found.add_volumes("VolumeLeftFenced", verb, fenced);
}

/// Finds backups that no worker has confirmed or scrubbed in time.
fn unwatched<'a>(found: &mut Found, volumes: impl Iterator<Item = &'a Volume> + Clone, now_s: u64) {
    let is_older = |time: u64, age_s: u64| now_s.saturating_sub(time) > age_s;
    let unconfirmed = volumes.clone().filter(|volume| {
        let confirmed: Option<u64> = ORIGIN_CONFIRMED.read(&volume.labels);
        let is_late: bool = confirmed.is_some_and(|time| is_older(time, UNCONFIRMED_S_MAX));
        volume.asleep && !is_origin_damaged(volume) && (is_late || !ORIGIN_CONFIRMED.is_set(&volume.labels))
    });
    let verb: [&str; 2] = [
        "sleeps in a backup that no worker has checked lately",
        "sleep in backups that no worker has checked lately",
    ];
    found.add_volumes("SleepUnwatched", verb, unconfirmed);
    let overdue = volumes.filter(|own| {
        SCRUBBED
            .values(&own.labels)
            .any(|time| is_older(time, UNSCRUBBED_S_MAX))
    });
    let verb: [&str; 2] = [
        "has backups that nothing has read for 35 days",
        "have backups that nothing has read for 35 days",
    ];
    found.add_volumes("VerificationOverdue", verb, overdue);
}

fn is_origin_damaged(volume: &Volume) -> bool {
    ORIGIN_DAMAGED.read(&volume.labels) == Some(volume.volume_id)
        && matches!(
            State::from(volume).content,
            Content::Asleep | Content::Waking | Content::Restoring
        )
}

fn is_restore_stalled(volume: &Volume, now_s: u64) -> bool {
    matches!(State::from(volume).content, Content::Waking | Content::Restoring)
        && !volume.leader.is_empty()
        && RESTORE_DUE.read(&volume.labels).is_none_or(|due_s| now_s > due_s)
}

/// A volume's leader carries its revert out, so only an obstacle or the loss of the quorum stops one.
fn revert(found: &mut Found, volume: &Volume) {
    let mut replicas = volume
        .replicas
        .iter()
        .chain(&volume.joining)
        .flat_map(|own| &own.status);
    if let Some(leader) = replicas.find(|own| own.role == MemberRole::Leader && !own.revert_obstacle.is_empty()) {
        let word: &str = argument(volume);
        let sentence = format!("The revert of volume {word} cannot go on: {}", leader.revert_obstacle);
        found.add("RevertStalled", sentence, &[("VOLUME", word)]);
    }
}

fn copy(found: &mut Found, members: &[&Volume], now_s: u64) {
    let Some(Replication { copy, .. }) = Replication::of(members[0]) else {
        return;
    };
    let mut add = |id: &str, what: String| found.add(id, format!("Copy {copy} {what}"), &[("COPY", &copy)]);
    let Some(report) = newest_report(members.iter().copied()) else {
        if members.iter().all(|own| !COPY_REPORT.is_set(&own.labels)) {
            add("CopyOverdue", "may be overdue: no worker has reported on it".to_owned());
        }
        return;
    };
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
    let is_stray = |own: &&Volume| !COPY_REPORT.is_set(&own.labels) && State::from(*own).access != Access::Fenced;
    let stray: Option<&Volume> = members.iter().copied().find(is_stray);
    if let Some(stray) = stray.filter(|_| role == CopyRole::Primary && members.len() as u64 > volumes) {
        add(
            "CopyIncomplete",
            format!("does not send volume {}, which has begun to join it", argument(stray)),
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

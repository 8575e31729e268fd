//! Tells the cluster a copy's state, and by when to expect the next round.

use std::collections::BTreeSet;

use cairn_api::control::{ReportProblemsRequest, Volume};
use cairn_api::notes::{COPY_REPORT, CopyReport, CopyRole, copy_id};
use cairn_backup_core::Result;
use cairn_backup_store::now_unix_s;
use cairn_client::reports::newest_report;

use super::status::{GRACE_S, Status};
use super::{CopyWorker, Role};

/// The deadline of a failover. Clients are stopped meanwhile, so a long sync interval must not extend it.
const FAILOVER_S_MAX: u64 = 300;

impl CopyWorker {
    /// Returns the copy's state, and records it on its volumes if it has changed.
    pub fn report(&self) -> Result<Status> {
        let status: Status = self.status()?;
        let names = status
            .settings
            .volumes
            .iter()
            .filter(|name| !status.missing.contains(name));
        let mut members: Vec<Volume> = names.filter_map(|name| self.cluster.volume_once(name).ok()).collect();
        // Tell the primary about a deleted standby volume now, since nothing else would notice before the next round.
        let was_here = |name: &&String| {
            status
                .round
                .as_ref()
                .is_some_and(|round| round.members.contains_key(*name))
        };
        if let Some(name) = status.missing.iter().find(was_here) {
            drop(
                self.replicator()
                    .note_obstacle(&format!("volume '{name}' was deleted or released")),
            );
        }
        drop(self.note_difference(&status, &members));
        if status.missing.len() == status.settings.volumes.len() {
            let name: &str = &status.name;
            let problem: (&str, String) = match status.role {
                CopyRole::Primary => (
                    "CopyIncomplete",
                    format!("Copy {name} has none of its volumes, and sends no rounds"),
                ),
                _ => ("CopyOverdue", format!("Copy {name} has no volume in this cluster yet")),
            };
            self.report_problem(Some(problem), status.settings.interval_s + GRACE_S);
        }
        let report: CopyReport = next(&status, newest_report(&members), now_unix_s());
        members.retain(|volume| COPY_REPORT.read(&volume.labels) != Some(report));
        for volume in members {
            self.cluster.report(&volume.name, COPY_REPORT.set(&report));
        }
        Ok(status)
    }

    /// Updates a former primary's report before its download, which can take hours. Under the old report, its fenced
    /// volumes would count as a fault.
    pub(super) fn report_lost_role(&self) -> Result<()> {
        let role: Role = self.journal.role()?;
        let names = role.settings.volumes.iter().filter(|_| role.site != self.cluster.id());
        let members: Vec<Volume> = names.filter_map(|name| self.cluster.volume_once(name).ok()).collect();
        if newest_report(&members).is_some_and(|report| report.role == CopyRole::Primary) {
            self.report()?;
        }
        Ok(())
    }

    /// Ends the copy, and withdraws its problem. See [`super::Replicator::delete`].
    pub fn delete(&self, force: bool) -> Result<BTreeSet<String>> {
        self.replicator()
            .delete(force)
            .inspect(|_| self.report_problem(None, 0))
    }

    /// Reports a problem to the cluster directly, for a copy that has no volume whose labels could carry its report.
    fn report_problem(&self, problem: Option<(&str, String)>, valid_s: u64) {
        let request = ReportProblemsRequest {
            source: copy_id(&self.journal.name, self.journal.repository.key().id()),
            problems: problem.into_iter().map(|(id, text)| (id.to_owned(), text)).collect(),
            valid_s: valid_s.try_into().unwrap_or(u32::MAX),
        };
        if let Err(error) = self.cluster.call_once("cannot write a report", async |client| {
            client.report_problems(request.clone()).await
        }) {
            tracing::warn!(%error, "`cairn status` may show an earlier state");
        }
    }
}

fn next(status: &Status, last: Option<CopyReport>, now_s: u64) -> CopyReport {
    let role: CopyRole = status.role;
    let since_unix_s: u64 = last
        .filter(|last| last.role == role)
        .map_or(now_s, |last| last.since_unix_s);
    let after = |round_unix_s: u64| round_unix_s + status.settings.interval_s + GRACE_S;
    let due_unix_s: u64 = match status.standby_unix_s {
        None => since_unix_s + GRACE_S,
        Some(at) if role.is_transitional() => after(at).min(since_unix_s + FAILOVER_S_MAX),
        // A worker that sends one round and exits does not see the standby apply it. Its next run judges that.
        Some(at) if role == CopyRole::Primary && !status.is_overdue(now_s) => after(status.sent_unix_s.unwrap_or(at)),
        Some(at) => after(at),
    };
    let at = |changed_unix_s: u64| CopyReport {
        role,
        since_unix_s,
        changed_unix_s,
        due_unix_s,
        standby_unix_s: status.standby_unix_s,
        volumes: status.settings.volumes.len() as u64,
    };
    last.filter(|last| *last == at(last.changed_unix_s))
        .unwrap_or_else(|| at(now_s))
}

#[cfg(test)]
mod tests {
    use cairn_backup_core::replication::{Phase, Settings};

    use super::*;

    /// An hourly copy whose last round was sent at 10,000.
    fn status(role: CopyRole, standby_unix_s: Option<u64>) -> Status {
        Status {
            name: "shop".to_owned(),
            role,
            primary: String::new(),
            phase: Phase::Primary,
            settings: Settings {
                volumes: [].into(),
                interval_s: 3600,
                fence_after_s: 0,
            },
            sent_unix_s: Some(10_000),
            changed_bytes: 0,
            stored_bytes: 0,
            lost_bytes: [].into(),
            standby_unix_s,
            diverged: Vec::new(),
            fenced: Vec::new(),
            missing: Vec::new(),
            unmet_placement: [].into(),
            round: None,
        }
    }

    #[test]
    fn every_role_has_a_deadline_that_only_progress_postpones() {
        for (role, standby, due) in [
            (CopyRole::Primary, None, 10_060),
            (CopyRole::Primary, Some(6400), 13_660),
            (CopyRole::Primary, Some(2800), 6460),
            (CopyRole::Standby, Some(6400), 10_060),
            (CopyRole::Demoting, Some(9000), 10_300),
            (CopyRole::Demoted, Some(9000), 10_300),
            (CopyRole::Promoting, Some(6400), 10_060),
        ] {
            let first: CopyReport = next(&status(role, standby), None, 10_000);
            assert_eq!(first.due_unix_s, due, "{role:?} {standby:?}");
            assert_eq!(next(&status(role, standby), Some(first), 10_030), first);
        }
    }

    #[test]
    fn a_new_role_has_its_own_time() {
        let primary: CopyReport = next(&status(CopyRole::Primary, Some(10_000)), None, 10_000);
        let demoting: CopyReport = next(&status(CopyRole::Demoting, Some(10_000)), Some(primary), 11_000);
        assert_eq!((demoting.since_unix_s, demoting.due_unix_s), (11_000, 11_300));
    }
}

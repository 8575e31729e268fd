//! What backup workers report in volumes' labels, so that the diagnosis needs no access to a backup target.
//!
//! Reports are advisory: no backup, restore or failover reads them. Work in progress reports a deadline, so a dead worker is noticed.

use std::collections::BTreeMap;
use std::fmt;

use cairn_api::control::Volume;
use cairn_api::holder::AttachedTo;
use cairn_api::notes::{
    BACKUP_DUE, COPY_LEASE, COPY_LEASE_OVER, COPY_REPORT, CopyReport, CopyRole, FAILED_BACKUPS, LabelMap, copy_name,
    copy_of,
};
use serde::Serialize;

use crate::words::printable;

/// How far ahead [`cairn_api::notes::RESTORE_DUE`] is set.
pub const RESTORE_STALLED_AFTER_S: u64 = 120;

/// The newest report among a copy's volumes. One that the primary has dropped keeps its last report on the standby.
pub fn newest_report<'a>(members: impl IntoIterator<Item = &'a Volume>) -> Option<CopyReport> {
    let reports = members.into_iter().filter_map(|own| COPY_REPORT.read(&own.labels));
    reports.max_by_key(|report| report.changed_unix_s)
}

/// Whether a volume's labels name a backup that has failed or died, and that no later one has made up for.
pub fn has_failed_backup<'a>(labels: impl LabelMap<'a>, now_s: u64) -> bool {
    FAILED_BACKUPS.members(labels).next().is_some() || BACKUP_DUE.values(labels).any(|due_s| now_s > due_s)
}

/// Groups the volumes by the copy that they are in.
pub(crate) fn copies(volumes: &[Volume]) -> impl Iterator<Item = Vec<&Volume>> {
    let mut all: BTreeMap<&str, Vec<&Volume>> = BTreeMap::new();
    for (copy, volume) in volumes.iter().filter_map(|own| Some((copy_of(&own.labels)?, own))) {
        all.entry(copy).or_default().push(volume);
    }
    all.into_values()
}

/// Whether the engines have fenced a primary. A standby has no lease, or one that is known to be over.
fn has_lost_lease(volume: &Volume) -> bool {
    let lease: Option<&str> = COPY_LEASE.text(&volume.labels);
    volume.attachment() == AttachedTo::Fence && lease.is_some() && lease != COPY_LEASE_OVER.text(&volume.labels)
}

/// The volumes that are fenced although their cluster was last known to be the primary. One that a failover has left behind keeps an
/// older report.
pub(crate) fn fenced_primaries(volumes: &[Volume]) -> impl Iterator<Item = &Volume> {
    let by_report = copies(volumes).flat_map(|members| {
        let newest: Option<CopyReport> =
            newest_report(members.iter().copied()).filter(|report| report.role == CopyRole::Primary);
        let is_current = move |own: &&Volume| newest.is_some() && COPY_REPORT.read(&own.labels) == newest;
        members.into_iter().filter(is_current)
    });
    let by_lease = volumes.iter().filter(|own| has_lost_lease(own));
    by_lease.chain(by_report.filter(|own| own.attachment() == AttachedTo::Fence && !has_lost_lease(own)))
}

/// A volume's part in a copy.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Replication {
    /// The copy's name.
    pub copy: String,
    /// This cluster's role. Without a report, it is inferred from the volume's fence.
    pub role: CopyRole,
    /// Absent until a worker has reported.
    #[serde(skip)]
    pub report: Option<CopyReport>,
}

impl Replication {
    /// `None` if the volume is in no copy.
    pub fn of(volume: &Volume) -> Option<Self> {
        let report: Option<CopyReport> = COPY_REPORT.read(&volume.labels);
        Some(Self {
            copy: printable(copy_name(&volume.labels)?),
            role: match report {
                Some(report) => report.role,
                None if volume.attachment() == AttachedTo::Fence && !has_lost_lease(volume) => CopyRole::Standby,
                None => CopyRole::Primary,
            },
            report,
        })
    }
}

impl fmt::Display for Replication {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} in copy {}", self.role, self.copy)
    }
}

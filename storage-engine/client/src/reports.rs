//! What backup workers report in volumes' labels, so that the diagnosis needs no access to a backup target.
//!
//! Reports are advisory: no backup, restore or failover reads them. Work in progress reports a deadline, so a dead worker is noticed.

use std::collections::BTreeMap;
use std::fmt;

use cairn_api::control::Volume;
use cairn_api::holder::AttachedTo;
use cairn_api::labels::{COPY, COPY_LEASE, COPY_LEASE_OVER, COPY_LEFT};
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::words::printable;

/// The start of the labels that name a failed backup.
pub const FAILED_BACKUP: &str = "cairn.storage/failed-";
/// The Unix time after which a restore counts as stalled. The meta leader sets it when a restore or wake begins, and workers postpone it.
pub const RESTORE_DUE: &str = "cairn.storage/restore-due";
/// How far ahead [`RESTORE_DUE`] is set.
pub const RESTORE_STALLED_AFTER_S: u64 = 120;
/// The start of the labels of running backups, one for each repository. After the Unix time in the value, the backup has died.
pub const BACKUP_DUE: &str = "cairn.storage/backup-due-";
/// The ID that the volume had when the backup that it reads from was found to be corrupt or missing. Each sleep gives it another.
pub const ORIGIN_DAMAGED: &str = "cairn.storage/origin-damaged";
/// The Unix time at which a worker last found all of the backup that a volume sleeps in.
pub const ORIGIN_CONFIRMED: &str = "cairn.storage/origin-confirmed";
/// The start of the labels, one for each repository, with the Unix time up to which the scrub of a volume's backups has done its work.
pub const SCRUBBED: &str = "cairn.storage/backups-scrubbed-";
/// A [`CopyReport`].
pub const COPY_REPORT: &str = "cairn.storage/copy-report";

/// A cluster's role in a copy.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyRole {
    /// Its clients write, and it sends rounds.
    Primary,
    /// It fences its clients, and sends the last round.
    Demoting,
    /// It waits for the other cluster's promotion.
    Demoted,
    /// It applies rounds.
    Standby,
    /// It applies the last round before it lets clients in.
    Promoting,
}

impl CopyRole {
    /// Reads the name that `cairn copy status` prints.
    fn named(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    /// Whether no cluster serves the volumes meanwhile.
    pub const fn is_transitional(self) -> bool {
        match self {
            Self::Primary | Self::Standby => false,
            Self::Demoting | Self::Demoted | Self::Promoting => true,
        }
    }
}

/// A copy's state, as this cluster's worker last saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyReport {
    /// This cluster's role.
    pub role: CopyRole,
    /// When that role was first reported.
    pub since_unix_s: u64,
    /// When the report last changed.
    pub changed_unix_s: u64,
    /// The copy is overdue after this time.
    pub due_unix_s: u64,
    /// The instant of the standby's last complete round.
    pub standby_unix_s: Option<u64>,
    /// How many volumes the copy should have.
    pub volumes: u64,
}

impl CopyReport {
    /// The label's value. Later releases may append words.
    pub fn to_label(self) -> String {
        let Self {
            role,
            since_unix_s,
            changed_unix_s,
            due_unix_s,
            standby_unix_s,
            volumes,
        } = self;
        let standby_unix_s: u64 = standby_unix_s.unwrap_or(0);
        format!("{role:?} {since_unix_s} {changed_unix_s} {due_unix_s} {standby_unix_s} {volumes}")
    }

    /// Reads a volume's label.
    pub fn of(volume: &Volume) -> Option<Self> {
        let (role, rest): (&str, &str) = volume.labels.get(COPY_REPORT)?.split_once(' ')?;
        let mut numbers = rest.split(' ').map_while(|word| word.parse::<u64>().ok());
        Some(Self {
            role: CopyRole::named(role)?,
            since_unix_s: numbers.next()?,
            changed_unix_s: numbers.next()?,
            due_unix_s: numbers.next()?,
            standby_unix_s: Some(numbers.next()?).filter(|time| *time > 0),
            volumes: numbers.next()?,
        })
    }

    /// The newest report among a copy's volumes. One that the primary has dropped keeps its last report on the standby.
    pub fn newest<'a>(members: impl IntoIterator<Item = &'a Volume>) -> Option<Self> {
        members
            .into_iter()
            .filter_map(Self::of)
            .max_by_key(|report| report.changed_unix_s)
    }
}

/// Whether a volume's labels name a backup that has failed or died, and that no later one has made up for.
pub fn has_failed_backup<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>, now_s: u64) -> bool {
    labels.into_iter().any(|(key, value)| {
        key.starts_with(FAILED_BACKUP)
            || (key.starts_with(BACKUP_DUE) && value.parse().is_ok_and(|due_s: u64| now_s > due_s))
    })
}

/// `NAME@REPOSITORY` of the copy that a volume is in.
pub fn copy_of(volume: &Volume) -> Option<&str> {
    let label: &str = volume.labels.get(COPY)?;
    (!volume.labels.contains_key(COPY_LEFT)).then_some(label)
}

/// The volumes of each copy.
pub(crate) fn copies(volumes: &[Volume]) -> impl Iterator<Item = Vec<&Volume>> {
    let mut all: BTreeMap<&str, Vec<&Volume>> = BTreeMap::new();
    for (copy, volume) in volumes.iter().filter_map(|volume| Some((copy_of(volume)?, volume))) {
        all.entry(copy).or_default().push(volume);
    }
    all.into_values()
}

/// Whether the engines have fenced a primary. A standby has no lease, or one that is known to be over.
fn has_lost_lease(volume: &Volume) -> bool {
    let lease: Option<&String> = volume.labels.get(COPY_LEASE);
    volume.attachment() == AttachedTo::Fence && lease.is_some() && lease != volume.labels.get(COPY_LEASE_OVER)
}

/// The volumes that are fenced although their cluster was last known to be the primary. One that a failover has left behind keeps an
/// older report.
pub(crate) fn fenced_primaries(volumes: &[Volume]) -> impl Iterator<Item = &Volume> {
    let by_report = copies(volumes).flat_map(|members| {
        let newest: Option<CopyReport> =
            CopyReport::newest(members.iter().copied()).filter(|report| report.role == CopyRole::Primary);
        let is_current = move |own: &&Volume| newest.is_some() && CopyReport::of(own) == newest;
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
        let report: Option<CopyReport> = CopyReport::of(volume);
        Some(Self {
            copy: printable(copy_of(volume)?.split('@').next()?),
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

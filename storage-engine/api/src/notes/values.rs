//! The values of notes that have several fields, and their encodings.

use std::fmt::{self, Display, Formatter};

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::{Decode, LAST_BACKUP, LabelMap};
use crate::ids::SnapshotId;

/// Which recovery point lies between two revisions of a workload.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rollout {
    /// The last recovery point before a pod's start that has been considered.
    pub seen: SnapshotId,
    /// When a pod without a revision, such as a Job's, last started; 0 if none has since `point`.
    pub job_unix_s: u64,
    /// The point before the first pod of `revision`.
    pub point: SnapshotId,
    /// The revision of the latest pod.
    pub revision: String,
    /// The revision of the pods before the point; empty if there were none, or it is unknown.
    pub previous: String,
}

impl Display for Rollout {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { revision, previous, .. } = self;
        write!(
            f,
            "{},{},{},{revision},{previous}",
            self.seen, self.job_unix_s, self.point
        )
    }
}

impl Decode for Rollout {
    fn decode(text: &str) -> Option<Self> {
        let [seen, job, point, revision, previous]: [&str; 5] = Vec::from_iter(text.split(',')).try_into().ok()?;
        Some(Self {
            seen: SnapshotId(seen.parse().ok()?),
            job_unix_s: job.parse().ok()?,
            point: SnapshotId(point.parse().ok()?),
            revision: revision.to_owned(),
            previous: previous.to_owned(),
        })
    }
}

/// The newest backup that was committed for a volume, to any target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastBackup {
    /// The volume that was backed up. A note that was copied to another volume does not count there.
    pub volume_id: u64,
    /// The snapshot's position in the volume's log, which orders backups without a clock.
    pub index: u64,
    /// When its snapshot was taken.
    pub created_unix_s: u64,
    /// Its snapshot's name.
    pub snapshot: String,
    /// The part of the backup's handle after the `@`.
    pub name: String,
    /// The snapshot's id. Unlike the index, it also rises across a salvage. Notes of earlier releases lack it.
    pub snapshot_id: Option<u64>,
}

impl LastBackup {
    /// `None` if a volume's labels record no backup of this very volume.
    pub fn of<'a>(volume_id: u64, labels: impl LabelMap<'a>) -> Option<Self> {
        LAST_BACKUP.read(labels).filter(|last| last.volume_id == volume_id)
    }
}

impl Display for LastBackup {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} ", self.volume_id, self.index, self.created_unix_s)?;
        write!(f, "{} {}", self.snapshot, self.name)?;
        self.snapshot_id.map_or(Ok(()), |id| write!(f, " {id}"))
    }
}

impl Decode for LastBackup {
    fn decode(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            volume_id: words.next()?.parse().ok()?,
            index: words.next()?.parse().ok()?,
            created_unix_s: words.next()?.parse().ok()?,
            snapshot: words.next()?.to_owned(),
            name: words.next()?.to_owned(),
            snapshot_id: words.next().and_then(u64::decode),
        })
    }
}

/// What has failed. A volume has one note for each of these and each repository.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedAt {
    /// The backup of this volume alone.
    Backup,
    /// The backup of a group.
    Group,
    /// A backup that has no snapshot to resume from.
    Target,
}

/// The lease of a copy's primary. The engines fence the primary unless the lease is renewed in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyLease {
    /// The lease's duration.
    pub seconds: u64,
    /// When the lease was written, or `None` if that is malformed. Only an engine that has not seen the previous lease
    /// needs it.
    pub written_unix_s: Option<u64>,
}

impl Display for CopyLease {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{},", self.seconds)?;
        self.written_unix_s.map_or(Ok(()), |time| write!(f, "{time}"))
    }
}

impl Decode for CopyLease {
    fn decode(text: &str) -> Option<Self> {
        let (seconds, written): (&str, &str) = text.split_once(',')?;
        Some(Self {
            seconds: seconds.parse().ok()?,
            written_unix_s: written.parse().ok(),
        })
    }
}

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

impl Display for CopyReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} {} ", self.role, self.since_unix_s, self.changed_unix_s)?;
        let standby_unix_s: u64 = self.standby_unix_s.unwrap_or(0);
        write!(f, "{} {standby_unix_s} {}", self.due_unix_s, self.volumes)
    }
}

/// Later releases may append words.
impl Decode for CopyReport {
    fn decode(text: &str) -> Option<Self> {
        let (role, rest): (&str, &str) = text.split_once(' ')?;
        let mut numbers = rest.split(' ').map_while(u64::decode);
        Some(Self {
            role: CopyRole::deserialize(StrDeserializer::<Error>::new(role)).ok()?,
            since_unix_s: numbers.next()?,
            changed_unix_s: numbers.next()?,
            due_unix_s: numbers.next()?,
            standby_unix_s: Some(numbers.next()?).filter(|time| *time > 0),
            volumes: numbers.next()?,
        })
    }
}

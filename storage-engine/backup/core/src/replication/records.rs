//! A copy's records in the repository, and the names of its snapshots.

use std::collections::{BTreeMap, BTreeSet};

pub use cairn_api::reserved::DIVERGED_PREFIX;
pub(super) use cairn_api::reserved::PARTIAL;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::format::{BackupId, Digest, Id};

const VOLUMES_MAX: usize = 64;
const DAY_S: u64 = 86_400;

/// The state of the cluster that a role names. All other clusters are standbys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// The cluster is bringing its volumes to the role's round, to become the primary.
    Promoting,
    /// The cluster serves clients' writes, and sends sync rounds.
    Primary,
    /// The cluster is fencing its clients and sending its last round.
    Demoting,
    /// The cluster has handed over: the role's round contains all of its writes.
    Demoted,
    /// The copy was deleted.
    Deleted,
}

/// The user's configuration of a copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The names of the replicated volumes.
    pub volumes: BTreeSet<String>,
    /// The time between the starts of two rounds.
    pub interval_s: u64,
    /// A primary that cannot confirm its role for this long is fenced; 0 for never.
    pub fence_after_s: u64,
}

impl Settings {
    pub(super) fn check(&self) -> Result<()> {
        Err(Error::Invalid(if !(1..=VOLUMES_MAX).contains(&self.volumes.len()) {
            format!(
                "a copy cannot have {} volumes: choose 1 to {VOLUMES_MAX}",
                self.volumes.len()
            )
        } else if !(1..=DAY_S).contains(&self.interval_s) {
            format!("the interval cannot be {}s: choose 1s to 24h", self.interval_s)
        } else if self.fence_after_s != 0 && !(30..=3600).contains(&self.fence_after_s) {
            format!(
                "a primary cannot be fenced after {}s: choose 30s to 1h, or 0 for never",
                self.fence_after_s
            )
        } else {
            return Ok(());
        }))
    }
}

/// A cluster's last period as the primary: its final epoch, and the volumes that its clients could write.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tenure {
    pub(super) epoch: u64,
    pub(super) volumes: BTreeSet<String>,
    /// The number of the round that the next primary started from.
    pub(super) handed_over: Option<(u64, u64)>,
}

/// The record that says which cluster is a copy's primary. The one with the highest epoch is in force.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// The role's number, one higher than its predecessor's.
    pub epoch: u64,
    /// The id of the cluster that is, was or is becoming the primary.
    pub site: String,
    /// The state of the cluster in `site`.
    pub phase: Phase,
    /// The copy's configuration.
    pub settings: Settings,
    /// The sync round that the last failover handed over.
    pub round: Option<Round>,
    /// The epoch of the last promotion. Earlier rounds, except for `round`, may be of an abandoned history.
    pub(crate) since: u64,
    /// How long a promotion must wait, because the former primary may still be writing.
    pub wait_s: u64,
    pub(super) tenures: BTreeMap<String, Tenure>,
}

impl Role {
    /// The phase of the cluster `site`, or `None` if the role names another cluster.
    pub fn phase_of(&self, site: &str) -> Option<Phase> {
        (self.site == site).then_some(self.phase)
    }

    /// Whether a round belongs to the current primary's history, not to one that a failover abandoned.
    pub fn admits(&self, round: &Round) -> bool {
        let is_sending: bool = matches!(self.phase, Phase::Primary | Phase::Demoting);
        self.round.as_ref() == Some(round) || (is_sending && (self.since..=self.epoch).contains(&round.number.0))
    }

    /// The round's volumes that are still in the group, or all if none is.
    pub(super) fn members_of(&self, round: &Round) -> BTreeSet<String> {
        let sent: BTreeSet<String> = round.members.keys().cloned().collect();
        Some(&sent & &self.settings.volumes)
            .filter(|still| !still.is_empty())
            .unwrap_or(sent)
    }
}

/// The properties that a standby volume takes from its primary.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Shape {
    /// The volume's replica count.
    pub replicas: u32,
    /// Whether the volume is encrypted.
    pub encrypted: bool,
    /// Further metadata of the volume, such as its PVC and its settings.
    pub notes: BTreeMap<String, String>,
}

/// One volume's part of a sync round.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The key of the manifest of the volume's backup.
    pub(crate) backup: String,
    /// The number of the volume's first round, which distinguishes it from other volumes that have had its name.
    pub(super) lineage: (u64, u64),
    /// The volume's properties.
    pub shape: Shape,
    /// The size of the lost blocks that the volume's backup lacks.
    #[serde(default)]
    pub lost_bytes: u64,
}

impl Member {
    /// The id of the backup that has the volume's content.
    pub fn id(&self) -> Result<BackupId> {
        BackupId::parse(&self.backup).ok_or_else(|| Error::altered(&self.backup))
    }
}

/// One sync cycle: crash-consistent backups of all volumes of a copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The epoch, and the sequence number of the primary's record.
    pub(crate) number: (u64, u64),
    /// When the round's snapshots were taken, by the primary's clock.
    pub unix_s: u64,
    /// Bytes written or trimmed since the previous round.
    pub changed_bytes: u64,
    /// Bytes of data and index that the round added to the repository.
    pub stored_bytes: u64,
    /// The round's volumes, by name.
    pub members: BTreeMap<String, Member>,
}

/// A download's checkpoint: `snapshot` has the new backup's content before `chunk`, and the base's from there on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// The snapshot to resume from. `None`, here and in `base`, stands for an all-zero volume.
    pub(super) snapshot: Option<String>,
    pub(super) base: Option<String>,
    pub(super) chunk: u64,
    /// What the chunks before `chunk` have added to the base backup's digest.
    pub(super) added: Digest,
}

/// The round that a cluster is working on.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Work {
    /// An upload, with the name of the round's snapshots and backups.
    Upload(String),
    Download(Round, BTreeMap<String, Position>),
}

/// One cluster's progress. It only states what immutable snapshots contain, so an outdated record is never wrong.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) sequence: u64,
    /// A random id, which distinguishes otherwise identical records of two workers.
    pub(super) writer: Id,
    /// The cluster's last complete round, and the name of the snapshots that contain it.
    pub(super) complete: Option<(Round, String)>,
    pub(super) work: Option<Work>,
    /// For each volume, an epoch at which it had no unsaved client writes, and its lineage (`Member::lineage`).
    pub(super) preserved: BTreeMap<String, (u64, (u64, u64))>,
    /// Why a standby's last attempt at a round failed. It is only read to refuse a demotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) obstacle: Option<String>,
}

impl Record {
    pub(super) fn round(&self) -> Option<&Round> {
        self.complete.as_ref().map(|(round, _)| round)
    }

    pub(super) fn rounds(&self) -> impl Iterator<Item = &Round> {
        self.round().into_iter().chain(match &self.work {
            Some(Work::Download(round, _)) => Some(round),
            _ => None,
        })
    }

    /// Whether the record refers to the snapshots or backups of this name.
    pub(super) fn names(&self, name: &str) -> bool {
        self.complete.as_ref().is_some_and(|(_, own)| own == name)
            || match &self.work {
                Some(Work::Upload(own)) => own == name,
                Some(Work::Download(_, positions)) => {
                    positions.values().any(|own| own.snapshot.as_deref() == Some(name))
                }
                None => false,
            }
    }
}

/// A name for snapshots and backups that is never used again.
pub(super) fn name_of((epoch, sequence): (u64, u64), id: Id) -> String {
    format!("copy-{epoch}-{sequence}-{:.16}", id.to_string())
}

pub(super) fn number_of(name: &str) -> Option<(u64, u64)> {
    let parts: Vec<&str> = name.trim_end_matches(PARTIAL).split('-').collect();
    let ["copy", epoch, sequence, id] = parts[..] else {
        return None;
    };
    u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16)?;
    epoch.parse().ok().zip(sequence.parse().ok())
}

/// Whether a copy has taken this snapshot, and will delete it.
pub fn is_for_copy(snapshot: &str) -> bool {
    number_of(snapshot).is_some()
}

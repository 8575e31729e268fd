//! A copy's records in the repository, and the names of its snapshots.

use std::collections::{BTreeMap, BTreeSet};

pub use cairn_api::reserved::DIVERGED_PREFIX;
pub(super) use cairn_api::reserved::PARTIAL;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::format::{BackupId, Digest, Id};

const VOLUMES_MAX: usize = 64;
const DAY_S: u64 = 86_400;

/// What the cluster named in a role is doing. All others are standbys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// It brings its volumes to the role's round.
    Promoting,
    /// Its clients write, and it sends rounds.
    Primary,
    /// It fences its clients, and sends the last round.
    Demoting,
    /// The role's round has all its writes.
    Demoted,
    /// The copy has ended.
    Deleted,
}

/// What a user has asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The group.
    pub volumes: BTreeSet<String>,
    /// The time between the starts of two rounds.
    pub interval_s: u64,
    /// A primary that cannot confirm its role for so long is fenced; 0 for never.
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

/// The volumes that a cluster's clients could last write, and the last epoch whose role named that cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tenure {
    pub(super) epoch: u64,
    pub(super) volumes: BTreeSet<String>,
    /// The number of the round that its successor has started from.
    pub(super) handed_over: Option<(u64, u64)>,
}

/// Which cluster is the primary. The role with the highest epoch counts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// One more than that of the role before.
    pub epoch: u64,
    /// A cluster's id.
    pub site: String,
    /// What that cluster is doing.
    pub phase: Phase,
    /// The settings.
    pub settings: Settings,
    /// The round that was handed over last.
    pub round: Option<Round>,
    /// The epoch of the last promotion. Earlier rounds, except for `round`, may be of an abandoned history.
    pub(crate) since: u64,
    /// How long the former primary may still be writing.
    pub wait_s: u64,
    pub(super) tenures: BTreeMap<String, Tenure>,
}

impl Role {
    /// `None` if the role names another cluster.
    pub fn phase_of(&self, site: &str) -> Option<Phase> {
        (self.site == site).then_some(self.phase)
    }

    /// Whether a round is of the current history.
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

/// A volume's properties.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Shape {
    /// Its replica count.
    pub replicas: u32,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// What else the worker has noted, such as its PVC.
    pub notes: BTreeMap<String, String>,
}

/// A volume in a round.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The key of its backup's manifest.
    pub(crate) backup: String,
    /// The first round that it descends from. Another volume of the same name has another.
    pub(super) lineage: (u64, u64),
    /// Its properties.
    pub shape: Shape,
    /// What its backup lacks.
    #[serde(default)]
    pub lost_bytes: u64,
}

impl Member {
    /// The backup with its content.
    pub fn id(&self) -> Result<BackupId> {
        BackupId::parse(&self.backup).ok_or_else(|| Error::altered(&self.backup))
    }
}

/// Backups of all volumes of the group, of one instant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The epoch, and the sequence number of the primary's record.
    pub(crate) number: (u64, u64),
    /// That instant, by the primary's clock.
    pub unix_s: u64,
    /// What was written or trimmed since the round before.
    pub changed_bytes: u64,
    /// The data and index that it has added to the repository.
    pub stored_bytes: u64,
    /// By volume name.
    pub members: BTreeMap<String, Member>,
}

/// How far a download is: the snapshot has the new backup's content before the chunk, and the base's from there on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// `None` for zeros, as is the base.
    pub(super) snapshot: Option<String>,
    pub(super) base: Option<String>,
    pub(super) chunk: u64,
    /// What the chunks before have added to the base's digest.
    pub(super) added: Digest,
}

/// The round that a cluster is working on.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Work {
    /// The name of its snapshots and backups.
    Upload(String),
    Download(Round, BTreeMap<String, Position>),
}

/// What one cluster has. It says only what snapshots contain, so an outdated record is never wrong.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) sequence: u64,
    /// Tells apart two workers that write the same.
    pub(super) writer: Id,
    /// Its last complete round, and the name of the snapshots that hold it.
    pub(super) complete: Option<(Round, String)>,
    pub(super) work: Option<Work>,
    /// For each volume, an epoch in which it held no client's writes that exist nowhere else, and its lineage.
    pub(super) preserved: BTreeMap<String, (u64, (u64, u64))>,
    /// Why a standby's last attempt at a round has failed. Only the admission of a demotion reads it.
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

    /// Whether it refers to the snapshots or backups of this name.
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

//! The state of a copy, as one of its clusters sees it.

use std::collections::BTreeMap;

use cairn_api::notes::CopyRole;
use cairn_backup_core::Result;
use cairn_backup_core::replication::{
    DIVERGED_PREFIX, Holding, Mark, Phase, Replicator, Role, Round, Settings, Site, VolumeState,
};
use serde::Serialize;

/// The metric for [`Status::standby_unix_s`], and its help text.
pub const STANDBY_METRIC: [&str; 2] = [
    "cairn_copy_standby_timestamp_seconds",
    "The standby has the volumes as of this Unix time; 0 before its first round",
];
/// The metric for the copy's interval, and its help text.
pub const INTERVAL_METRIC: [&str; 2] = ["cairn_copy_interval_seconds", "The time between two rounds"];

/// How late a round may be before the copy counts as overdue.
pub(super) const GRACE_S: u64 = 60;

/// The state of a copy, as one of its clusters sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// The copy's name.
    pub name: String,
    /// This cluster's role.
    pub role: CopyRole,
    /// The id of the cluster that is the primary, or was last.
    pub primary: String,
    /// The state of the cluster in `primary`.
    pub phase: Phase,
    /// The copy's configuration.
    #[serde(flatten)]
    pub settings: Settings,
    /// The snapshot time of the newest round in the repository.
    pub sent_unix_s: Option<u64>,
    /// The bytes that clients wrote or trimmed for the newest round.
    pub changed_bytes: u64,
    /// The bytes that the newest round added to the repository.
    pub stored_bytes: u64,
    /// By volume, the bytes that the round lacks, because the primary has lost them.
    pub lost_bytes: BTreeMap<String, u64>,
    /// The snapshot time of the standby's last complete round.
    pub standby_unix_s: Option<u64>,
    /// This cluster's snapshots with writes that a forced promotion has left behind.
    pub diverged: Vec<String>,
    /// The volumes that clients cannot use here.
    pub fenced: Vec<String>,
    /// The volumes that this cluster does not have yet, or has deleted or released.
    pub missing: Vec<String>,
    /// By standby volume, the placement of its primary that this cluster has not provided.
    pub unmet_placement: BTreeMap<String, String>,
    /// This cluster's last complete round.
    #[serde(skip)]
    pub round: Option<Round>,
}

/// Whether a standby volume lacks the snapshot of the round that its mark names, as after a salvage.
fn lacks_marked_round(site: &dyn Site, volume: &str) -> Result<bool> {
    if site.state(volume)? == VolumeState::Outside {
        return Ok(false);
    }
    let mark: Mark = site.mark(volume)?;
    let Holding::Standby(Some(name)) = &mark.holding else {
        return Ok(false);
    };
    // Reread the mark: a worker deletes a round's snapshot after it has marked the next round.
    Ok(!site.snapshots(volume)?.contains_key(name) && site.mark(volume)? == mark)
}

pub(super) fn diverged(site: &dyn Site, volume: &str) -> Result<Vec<String>> {
    let names = site.snapshots(volume)?.into_keys();
    let own = names.filter(|name| name.starts_with(DIVERGED_PREFIX));
    Ok(own.map(|name| format!("{volume}@{name}")).collect())
}

impl Status {
    pub(super) fn of(Replicator { journal, site }: Replicator<'_>) -> Result<Self> {
        let (role, mut rounds): (Role, BTreeMap<String, Round>) = (journal.role()?, journal.rounds()?);
        let sent: Option<&Round> = rounds
            .get(&role.site)
            .filter(|round| role.admits(round))
            .or(role.round.as_ref());
        let is_standby = |other: &str| {
            if role.site == site.id() {
                other != site.id()
            } else {
                other == site.id()
            }
        };
        let [mut diverged, mut fenced, mut missing]: [Vec<String>; 3] = Default::default();
        let mut has_lost_round: bool = false;
        for volume in &role.settings.volumes {
            has_lost_round |= lacks_marked_round(site, volume)?;
            match site.state(volume)? {
                VolumeState::Outside => missing.push(volume.clone()),
                VolumeState::Fenced => fenced.push(volume.clone()),
                VolumeState::Open => {}
            }
            diverged.extend(self::diverged(site, volume)?);
        }
        Ok(Self {
            name: journal.name.clone(),
            role: match role.phase_of(site.id()) {
                Some(Phase::Primary) => CopyRole::Primary,
                Some(Phase::Demoting) => CopyRole::Demoting,
                Some(Phase::Demoted) => CopyRole::Demoted,
                Some(Phase::Promoting) => CopyRole::Promoting,
                Some(Phase::Deleted) | None => CopyRole::Standby,
            },
            sent_unix_s: sent.map(|round| round.unix_s),
            changed_bytes: sent.map_or(0, |round| round.changed_bytes),
            stored_bytes: sent.map_or(0, |round| round.stored_bytes),
            lost_bytes: (sent.into_iter().flat_map(|round| &round.members))
                .filter(|(_, member)| member.lost_bytes > 0)
                .map(|(volume, member)| (volume.clone(), member.lost_bytes))
                .collect(),
            standby_unix_s: rounds
                .iter()
                .filter(|(other, _)| is_standby(other) && !has_lost_round)
                .map(|(_, round)| round.unix_s)
                .max(),
            round: rounds.remove(site.id()),
            diverged,
            fenced,
            missing,
            unmet_placement: BTreeMap::new(),
            primary: role.site,
            phase: role.phase,
            settings: role.settings,
        })
    }

    /// Whether the standby has missed a round by more than a minute. The alert has the same rule.
    pub fn is_overdue(&self, now_unix_s: u64) -> bool {
        now_unix_s.saturating_sub(self.standby_unix_s.unwrap_or(0)) > self.settings.interval_s + GRACE_S
    }
}

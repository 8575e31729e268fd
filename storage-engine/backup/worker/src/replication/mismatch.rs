//! Finds standby volumes that do not match their primaries: larger ones, and those with another sector size.
//!
//! A volume never shrinks and keeps its sector size, so that happens when a standby is expanded or a primary is replaced. Rounds still
//! apply, since such a standby is better than none. But only a forced failover may hand it to clients.

use std::collections::BTreeMap;

use cairn_api::control::Volume;
use cairn_api::units::ByteSize;
use cairn_backup_core::Result;
use cairn_backup_core::replication::{Member, Round};

use super::CopyWorker;
use super::standby::{self, sector_size};
use super::status::Status;

/// Describes how a standby volume's size or sector size differs from its primary's in a round.
fn difference(volume: &Volume, round: &Round) -> Option<String> {
    let member: &Member = round.members.get(&volume.name)?;
    let size_bytes: u64 = member.id().ok()?.size_bytes;
    let [own, primary]: [&str; 2] = [sector_size(&volume.labels), sector_size(&member.shape.notes)];
    let (own, primary): (String, String) = if volume.size_bytes > size_bytes {
        (
            ByteSize(volume.size_bytes).to_string(),
            ByteSize(size_bytes).to_string(),
        )
    } else if own == primary {
        return None;
    } else {
        (format!("sectors of {own} bytes"), primary.to_owned())
    };
    Some(format!(
        "standby volume '{}' has {own}, and its primary {primary}",
        volume.name
    ))
}

impl CopyWorker {
    /// How this cluster's volumes differ from those of a round, as sentences.
    pub fn differences(&self, round: &Round) -> Result<Vec<String>> {
        let mut found: Vec<String> = Vec::new();
        for name in round.members.keys() {
            let member: Option<Volume> = self.site.member(name)?;
            found.extend(member.and_then(|volume| difference(&volume, round)));
        }
        Ok(found)
    }

    /// By volume, the primary's placement settings that this cluster has not met. They block no round or failover.
    pub fn unmet_placement(&self, round: &Round) -> Result<BTreeMap<String, String>> {
        let mut found: BTreeMap<String, String> = BTreeMap::new();
        for (name, member) in &round.members {
            let unmet: Option<String> = self
                .site
                .member(name)?
                .and_then(|volume| standby::unmet(&volume, &member.shape));
            found.extend(unmet.map(|what| (name.clone(), what)));
        }
        Ok(found)
    }

    /// Records a mismatch in the repository, so that the primary is not demoted for a promotion that would be refused.
    pub(super) fn note_difference(&self, status: &Status, members: &[Volume]) -> Result<()> {
        let first = |round: &Round| members.iter().find_map(|volume| difference(volume, round));
        if status.primary == self.cluster.id() || status.round.as_ref().and_then(first).is_none() {
            return Ok(());
        }
        // The volume may have been expanded for a round that is not complete yet.
        let rounds: BTreeMap<String, Round> = self.journal.rounds()?;
        rounds.get(&status.primary).and_then(first).map_or(Ok(()), |what| {
            self.replicator()
                .note_obstacle(&format!("{what}: delete the standby to get a matching one"))
        })
    }
}
